"""Runs `dds`, and dies without any cleanup when one function has returned: python -m ... DOTTED.NAME WORDS."""

import inspect
import os
import pkgutil
import sys

from dds.apps.cli import main

KILLED = 137

if __name__ == "__main__":
    where, _, name = sys.argv[1].rpartition(".")
    owner = pkgutil.resolve_name(where)
    function = getattr(owner, name)

    def dying(*arguments, **named):
        function(*arguments, **named)
        os._exit(KILLED)

    async def dying_later(*arguments, **named):
        await function(*arguments, **named)
        os._exit(KILLED)

    setattr(owner, name, dying_later if inspect.iscoroutinefunction(function) else dying)
    sys.exit(main.run(sys.argv[2:]))
