"""`python -m dds.runtime.daemon`: a compatibility entry point for dds.node.daemon, used by existing service files."""

import sys

from dds.node.daemon import main

if __name__ == "__main__":
    sys.exit(main())
