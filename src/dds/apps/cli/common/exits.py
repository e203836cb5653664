"""Exit statuses and error reporting: one line and a hint for people, one JSON object for programs.

Messages may contain file names and replies from nodes, so they are escaped for people and exact in JSON.
With --json the object is the last line of standard error: {"error": {"code", "message", "hint", "exit_code", ...}}.
"""

from __future__ import annotations

import errno
import json
import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from dds import platforms
from dds.primitives.errors import (
    BadBytesError,
    ConfigError,
    CorruptError,
    DDSError,
    FormatError,
    InputError,
    LimitError,
    NotFoundError,
    RemoteError,
    UnavailableError,
    UnsupportedVersion,
)
from dds.primitives.text import printable

OK: Final = 0
FAILED: Final = 1
BAD_INPUT: Final = 2
NOT_FOUND: Final = 3
UNAVAILABLE: Final = 4
INTEGRITY: Final = 5
INTERRUPTED: Final = 130
BROKEN_PIPE: Final = 141
TERMINATED: Final = 143
MEANINGS: Final = {
    OK: "Success.",
    FAILED: "Failure, such as a disk error or a failed check.",
    BAD_INPUT: "Invalid usage, input or configuration.",
    NOT_FOUND: "Not found.",
    UNAVAILABLE: "Unavailable: too few nodes or fragments, or refused by the ledger.",
    INTEGRITY: "Integrity error: data failed verification.",
    INTERRUPTED: "Interrupted by Ctrl-C.",
    BROKEN_PIPE: "Standard output was closed.",
    TERMINATED: "Terminated by SIGTERM.",
}

DEBUG_VARIABLE: Final = "DDS_DEBUG"
_FOR_PYTHON: Final = re.compile(r" \(in Python: [^)]*\)")  # in hints that the Python API shares

_BY_KIND: Final = (  # the first that fits
    (InputError | ConfigError | LimitError, BAD_INPUT),
    (NotFoundError, NOT_FOUND),
    (CorruptError | BadBytesError, INTEGRITY),
    (UnsupportedVersion, FAILED),
    (FormatError, INTEGRITY),
    (UnavailableError | RemoteError, UNAVAILABLE),
)


class Interrupted(Exception):
    """Ctrl-C, after the command has cleaned up. Its argument, if any, is a hint."""


class ReaderGone(Exception):
    """Standard output was closed by its reader."""


@contextmanager
def resumable(can_resume: bool) -> Iterator[None]:
    """Around a transfer, so that a Ctrl-C says how to go on."""
    try:
        yield
    except KeyboardInterrupt:
        if not can_resume:
            raise
        raise Interrupted("run the same command again to resume") from None


def tell_interrupted(error: BaseException, *, as_json: bool) -> int:
    return tell("interrupted", hint=str(error) or None, code="interrupted", exit_code=INTERRUPTED, as_json=as_json)


def exit_code(error: DDSError) -> int:
    return next((code for kind, code in _BY_KIND if isinstance(error, kind)), FAILED)


def tell(message: str, *, hint: str | None = None, code: str, exit_code: int, as_json: bool, fields: object = None) -> int:
    """Report a failure on standard error.

    Returns:
        `exit_code`.
    """
    hint = hint and _FOR_PYTHON.sub("", hint)
    if as_json:
        extra = fields if isinstance(fields, dict) else {}
        error = {**extra, "code": code, "message": message, "hint": hint, "exit_code": exit_code}
        print(json.dumps({"error": error}, default=str), file=sys.stderr, flush=True)
    else:
        print(f"dds: {printable(message)}" + (f"\nhint: {printable(hint)}" if hint else ""), file=sys.stderr, flush=True)
    return exit_code


def tell_error(error: BaseException, *, as_json: bool) -> int:
    """Report any exception that ended a command.

    Returns:
        the exit code.
    """
    if isinstance(error, DDSError):
        fields = error.to_dict()
        return tell(error.message, hint=error.hint, code=error.code, exit_code=exit_code(error), as_json=as_json, fields=fields)
    if isinstance(error, OSError):
        what = f"{error.filename}: " if error.filename else ""
        return tell(f"{what}{error.strerror or error}", code="os", exit_code=FAILED, as_json=as_json)
    return tell(
        f"internal error: {type(error).__name__}: {error}",
        hint=f"this is a bug in dds; set {DEBUG_VARIABLE}=1 for a traceback",
        code="internal",
        exit_code=FAILED,
        as_json=as_json,
    )


def is_debugging() -> bool:
    return os.environ.get(DEBUG_VARIABLE, "0") not in ("", "0")


def is_reader_gone(error: BaseException | None) -> bool:
    """Whether a write failed because its pipe was closed. Windows' C runtime reports that as a bare EINVAL."""
    if platforms.IS_WINDOWS and isinstance(error, OSError) and error.errno == errno.EINVAL:
        return not (error.filename or getattr(error, "winerror", None) or sys.stdout.isatty())
    return isinstance(error, BrokenPipeError | ReaderGone)
