"""Runs a server's command again after SIGHUP or SIGUSR2, and reports its exit status (runtime/succession.py)."""

from __future__ import annotations

from dds.apps.cli import start

if __name__ == "__main__":
    try:
        start.main()
    except SystemExit as end:
        from dds.runtime.succession import Succession

        Succession.tell_status(int(end.code or 0))
        raise
