"""Ensures a sufficient open-file limit before a session starts.

Without enough descriptors a session fails midway, as if nodes were unreachable, and the DHT library even aborts the process.
This module defines a session's minimum, and raises a low default limit.

Source: getrlimit(2), RLIMIT_NOFILE: a process may raise its soft limit up to the hard one.
"""

from __future__ import annotations

import errno
from typing import Final

from dds import platforms
from dds.primitives.errors import LimitError

CLIENT_OPEN_FILES_MIN: Final = 18  # enough for a small get; each further concurrent node takes about one more
CLIENT_OPEN_FILES_WANTED: Final = 1024
OPEN_FILES_HINT: Final = f"raise this process's open-file limit, for example: ulimit -n {CLIENT_OPEN_FILES_WANTED}"
OUT_OF_FILES: Final = "out_of_files"  # error field: the failure was caused by this limit


def is_out_of_files(error: BaseException) -> bool:
    return isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE)


def need_open_files(at_least: int, wanted: int) -> None:
    """Raise the limit to allow `wanted` more files, as far as the system permits.

    Raises:
        LimitError: fewer than `at_least` are available.
    """
    if (short := platforms.raise_open_files(wanted)) is None:
        return
    soft, used = short
    if soft < used + at_least:
        raise LimitError(
            f"this process is limited to {soft} open files, uses {used}, and needs {at_least} more",
            hint=OPEN_FILES_HINT,
        )
