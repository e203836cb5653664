"""Every call of the client that differs between Linux, macOS and Windows.

posix.py documents each function, and windows.py gives it the same meaning. Code that only nodes and ledger hosts run may use
Linux directly; tests/project/test_platforms.py keeps all other code from doing so.
Source: docs/manual/platforms.md.
"""

import sys

if sys.platform == "win32":
    from dds.platforms.windows import *  # noqa: F403
else:
    from dds.platforms.posix import *  # noqa: F403

IS_LINUX: bool = sys.platform == "linux"
IS_WINDOWS: bool = sys.platform == "win32"
