"""`python -m dds.runtime.ledger_daemon`: a compatibility entry point for dds.ledger_host.daemon."""

import sys

from dds.runtime import early_reloads

if __name__ == "__main__":  # before the other imports
    early_reloads.hold()

from dds.ledger_host.daemon import main, run_ledger, serve

__all__ = ["main", "run_ledger", "serve"]

if __name__ == "__main__":
    sys.exit(main())
