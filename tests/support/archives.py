"""Unpacks the homes and stores that earlier releases wrote."""

import tarfile
from pathlib import Path


def extract(archive: Path, directory: Path) -> None:
    with tarfile.open(archive) as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python 3.11.2 has no filters
        tar.extractall(directory)
