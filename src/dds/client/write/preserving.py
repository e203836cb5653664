"""Warns before a put drops the dates or modes that the last put of its path stored.

Source: docs/manual/storing.md, "Dates and modes".
"""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path

from dds.client.results import PutOptions
from dds.primitives.errors import DDSError
from dds.runtime.logs import TOLD
from dds.storage.client_state.catalog import Catalog


def warn_of_dropped(catalog: Catalog, path: Path, options: PutOptions) -> None:
    if options.version_name:  # `publish` has no such options
        return
    with suppress(DDSError):
        if dropped := catalog.sources.preserved(path) - _preserved(options):
            logging.getLogger(TOLD).warning(
                "the last put of %s had %s. Without that, unchanged files may be uploaded and paid for again",
                path,
                " ".join(f"--preserve-{each}" for each in sorted(dropped)),
            )


def note_preserved(catalog: Catalog, path: Path, options: PutOptions, *, is_done: bool) -> None:
    """An option counts from the start of a put, which may be resumed. Only a finished put drops one."""
    if options.version_name:
        return
    with suppress(DDSError):  # only a warning depends on it
        before = catalog.sources.preserved(path)
        after = _preserved(options) if is_done else before | _preserved(options)
        if after != before:
            catalog.sources.note_preserved(path, after)


def _preserved(options: PutOptions) -> set[str]:
    return {name for name, is_on in (("mode", options.preserve_mode), ("mtime", options.preserve_mtime)) if is_on}
