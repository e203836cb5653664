"""`python -m lab [STORY ...]`: run scenarios, each on new hosts."""

from __future__ import annotations

import argparse
import importlib
import pkgutil
import shutil
import sys
import tempfile
import traceback
from pathlib import Path

from lab import stories
from lab.namespace import missing
from lab.network import Lab


def main() -> int:
    names = [module.name for module in pkgutil.iter_modules(stories.__path__)]
    parser = argparse.ArgumentParser(prog="python -m lab", description="Run scenarios on separate hosts in network namespaces.")
    parser.add_argument("story", nargs="*", help=f"any of {', '.join(names)}; default: all")
    parser.add_argument("--keep", action="store_true", help="keep the hosts' files of stories that pass, too")
    arguments = parser.parse_args()
    if unknown := set(arguments.story) - set(names):
        parser.error(f"no story named {', '.join(sorted(unknown))}; choose from {', '.join(names)}")
    if reason := missing():
        parser.error(reason)
    passed = [_run(name, keep=arguments.keep) for name in arguments.story or names]
    print(f"{passed.count(True)} passed, {passed.count(False)} failed")
    return int(not all(passed))


def _run(name: str, *, keep: bool) -> bool:
    story = importlib.import_module(f"{stories.__name__}.{name}")
    print(f"== {name}: {str(story.__doc__).splitlines()[0]}", flush=True)
    directory, passed = Path(tempfile.mkdtemp(prefix="dds-lab-")), True
    try:
        with Lab(directory) as lab:
            story.run(lab)
    except Exception:  # one failed story does not hide the results of the others
        traceback.print_exc()
        passed = False
    if keep or not passed:
        print(f"the hosts' homes and logs are in {directory}")
    else:
        shutil.rmtree(directory)
    return passed


if __name__ == "__main__":
    sys.exit(main())
