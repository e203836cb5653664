"""Ensures a sufficient open-file limit before a session starts.

Without enough of them a session would end in the midst of its work, as if nodes did not answer; the DHT's library even ends the
process. Decides what a client's session needs at least, and how far a limit that is lower by default is raised.

Source: getrlimit(2), RLIMIT_NOFILE: whoever has a soft limit may raise it up to the hard one.
"""

from __future__ import annotations

import errno
import os
import resource
from contextlib import suppress
from typing import Final

from dds.primitives.errors import LimitError

CLIENT_OPEN_FILES_MIN: Final = 18  # what a small get takes; with many nodes at once it is about one more for each
CLIENT_OPEN_FILES_WANTED: Final = 1024
OPEN_FILES_HINT: Final = f"raise this process's open-file limit, for example: ulimit -n {CLIENT_OPEN_FILES_WANTED}"
OUT_OF_FILES: Final = "out_of_files"  # field of an error that would be another with a higher limit


def is_out_of_files(error: BaseException) -> bool:
    return isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE)


def need_open_files(at_least: int, wanted: int) -> None:
    """Make room for `wanted` more, as far as the system lets us.

    Raises:
        LimitError: not even for `at_least`.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    used = _open_files()
    if soft == resource.RLIM_INFINITY or soft >= used + wanted:
        return
    raised = used + wanted if hard == resource.RLIM_INFINITY else min(hard, used + wanted)
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (raised, hard))
        soft = raised
    if soft < used + at_least:
        raise LimitError(
            f"this process is limited to {soft} open files, uses {used}, and needs {at_least} more",
            hint=OPEN_FILES_HINT,
        )


def _open_files() -> int:
    try:
        return len(os.listdir("/dev/fd")) - 1  # one is for the listing
    except OSError:
        return 3
