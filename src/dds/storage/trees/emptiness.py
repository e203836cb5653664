"""Tells whether a source has data. An empty one replaces neither a site nor a folder's last version unless the user says so."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from dds.content.chunking import FIXED
from dds.storage.trees.source import measure_dag
from dds.storage.trees.source_types import SourceOptions


class _Found(Exception):
    """Ends the walk."""


def has_data(path: Path, options: SourceOptions) -> bool:
    """Whether a put would store a file that is not empty. It stops at the first. Blocks, and raises as `measure_dag`."""

    def check(_name: bytes, size_bytes: int) -> None:
        if size_bytes:
            raise _Found

    try:
        return measure_dag(path, replace(options, chunker=FIXED), check).content_bytes > 0
    except _Found:
        return True
