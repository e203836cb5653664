"""`python -m dds.runtime.daemon`: a compatibility entry point for dds.node.daemon, used by existing service files."""

import sys

from dds.runtime import early_reloads

if __name__ == "__main__":  # before the other imports
    early_reloads.hold()

from dds.node.daemon import main, serve
from dds.runtime.ready import announce

__all__ = ["announce", "main", "serve"]

if __name__ == "__main__":
    sys.exit(main())
