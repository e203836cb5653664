"""Unpacks the homes and stores that earlier releases wrote."""

import tarfile
from pathlib import Path


def extract(archive: Path, directory: Path) -> None:
    with tarfile.open(archive) as tar:
        tar.extractall(directory, filter="tar")  # a store links to its other disks by absolute paths
