"""The daemon's log: one JSON object per line, in a rotated file of bounded size.

Defines the fields (time, level, logger, event, then the event's own), the rotation and the format of errors. Callers log
identifiers, sizes and codes, never bodies or keys. Bytes are shown in hexadecimal.
"""

from __future__ import annotations

import json
import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from io import TextIOWrapper
from pathlib import Path
from typing import Any, Final, TextIO

from dds import platforms
from dds.primitives import errors
from dds.primitives.errors import ConfigError, DDSError
from dds.primitives.text import printable, printable_lines

LOG_BYTES_MAX = 8 << 20
LOG_FILES_KEPT = 3
FIELD_CHARS_MAX = 512  # bounds fields that a peer can influence
TRACEBACK_CHARS_MAX = 8192
LEVELS = ("debug", "info", "warning", "error")

_ROOT = "dds"


class JsonLines(logging.Formatter):
    """Formats a record as one line of JSON; times are UTC with milliseconds."""

    def format(self, record: logging.LogRecord) -> str:
        time = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")
        line: dict[str, object] = {"time": time, "level": record.levelname.lower(), "logger": record.name}
        line["event"] = record.getMessage()[:FIELD_CHARS_MAX]
        fields = getattr(record, "fields", None)
        if isinstance(fields, dict):
            line.update({key: _plain(value) for key, value in fields.items() if key not in line})
        if record.exc_info:
            line["traceback"] = self.formatException(record.exc_info)[-TRACEBACK_CHARS_MAX:]
        return json.dumps(line, ensure_ascii=True)


TOLD: Final = errors.TOLD


class ToStderr(logging.StreamHandler[TextIO]):
    """Writes to whatever `sys.stderr` is at the time. A progress bar replaces it, in order to print lines above itself."""

    def emit(self, record: logging.LogRecord) -> None:
        self.stream = sys.stderr
        super().emit(record)


class PlainLines(logging.Formatter):
    """Formats for a terminal, escaping control characters in text from other nodes and users."""

    def formatMessage(self, record: logging.LogRecord) -> str:
        return printable(super().formatMessage(record))

    def formatException(self, info: Any) -> str:
        return printable_lines(super().formatException(info))


def _private_file(path: Path) -> logging.Handler:
    """Return a rotating log file that only its owner can read, like everything in a node's directory."""
    from logging.handlers import RotatingFileHandler  # commands log to no file, and start faster without it

    class PrivateFile(RotatingFileHandler):
        def _open(self) -> TextIOWrapper:
            stream = open(self.baseFilename, self.mode, encoding=self.encoding, opener=_open_private)  # noqa: SIM115 - the handler closes it
            assert isinstance(stream, TextIOWrapper)
            return stream

    return PrivateFile(path, maxBytes=LOG_BYTES_MAX, backupCount=LOG_FILES_KEPT, encoding="utf-8")


def _open_private(path: str, flags: int) -> int:
    return platforms.open(path, flags, 0o600)


def log_to_file(path: Path, level: str, logger: str = _ROOT) -> logging.Handler:
    """Send everything that DDS logs to `path`, at `level` and above. The caller closes it with `stop_logging`.

    Raises:
        ConfigError: an unknown level, or a file that cannot be opened.
    """
    if level not in LEVELS:
        raise ConfigError(f"unknown log level {level[:32]!r}", hint="one of " + ", ".join(LEVELS))
    try:
        handler = _private_file(path)
    except OSError as error:
        raise ConfigError(f"cannot write the log {path}: {error.strerror}") from None
    handler.setFormatter(JsonLines())
    root = logging.getLogger(logger)
    root.addHandler(handler)
    root.setLevel(level.upper())
    return handler


def stop_logging(handler: logging.Handler, logger: str = _ROOT) -> None:
    logging.getLogger(logger).removeHandler(handler)
    handler.close()


@contextmanager
def logging_to_file(path: Path, logger: str) -> Iterator[None]:
    """Send one logger's events to `path`. Raises as `log_to_file`."""
    found = logging.getLogger(logger)
    handler = log_to_file(path, "info", logger)
    handler.addFilter(lambda record: found.handlers[-1] is handler)  # during a reload a node's gateway has two
    try:
        yield
    finally:
        stop_logging(handler, logger)
        if not found.handlers:
            found.setLevel(logging.NOTSET)


class DaemonLog:
    """Raises as `log_to_file`."""

    def __init__(self, path: Path, level: str) -> None:
        self._path = path
        self._handler = log_to_file(path, level)

    def reopen(self, level: str) -> None:
        """Another program may have rotated the file."""
        opened = log_to_file(self._path, level)
        self.close()
        self._handler = opened

    def close(self) -> None:
        stop_logging(self._handler)


def event(logger: logging.Logger, level: int, name: str, /, *, error: BaseException | None = None, **fields: object) -> None:
    """Log `name` with its fields. A DDSError is shown by its own fields; another exception, a bug, with its traceback."""
    if not logger.isEnabledFor(level):
        return
    if isinstance(error, DDSError):
        fields["error"] = error.to_dict()
        error = None
    logger.log(level, name, exc_info=error, extra={"fields": fields})


def _plain(value: object) -> object:
    match value:
        case None | bool() | int() | float():
            return value
        case bytes() | bytearray():
            return value.hex()[:FIELD_CHARS_MAX]
        case dict():
            return {str(key): _plain(item) for key, item in value.items()}
        case list() | tuple():
            return [_plain(item) for item in value]
        case _:
            return str(value)[:FIELD_CHARS_MAX]
