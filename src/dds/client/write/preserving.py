"""Warns before a put drops the dates or modes that the last put of its path stored, or is the first to store any.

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
from dds.storage.client_state.sources import source_of
from dds.wire.histories import Settings


def warn_of_dropped(catalog: Catalog, path: Path, options: PutOptions, last: Settings | None = None) -> None:
    """`last`: those of the history's newest version."""
    if options.version_name:  # `publish` has no such options
        return
    with suppress(DDSError):
        before = catalog.jobs.preserved(source_of(path)) | _preserved(last or Settings())
        if last is not None and not before and _preserved(options):
            logging.getLogger(TOLD).warning(
                "the last put of %s stored no dates or modes. With them, unchanged files are uploaded and paid for once more",
                path,
            )
        if dropped := before - _preserved(options):
            logging.getLogger(TOLD).warning(
                "the last put of %s had %s. Without that, unchanged files may be uploaded and paid for again",
                path,
                " ".join(f"--preserve-{each}" for each in sorted(dropped)),
            )


def note_preserved(catalog: Catalog, path: Path, options: PutOptions) -> None:
    """An option counts from the start of a put, which may be resumed. Once that is done, the version's note has it."""
    if options.version_name or not _preserved(options):
        return
    with suppress(DDSError):  # only a warning depends on it
        catalog.jobs.note_preserved(source_of(path), catalog.jobs.preserved(source_of(path)) | _preserved(options))


def _preserved(options: PutOptions | Settings) -> set[str]:
    return {name for name, is_on in (("mode", options.preserve_mode), ("mtime", options.preserve_mtime)) if is_on}
