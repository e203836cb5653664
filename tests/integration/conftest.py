"""Tests of whole networks in one process keep their files in memory."""

from pathlib import Path

import pytest

from tests.support.memory_disk import fast_directory

IN_MEMORY = ("client", "node", "apps", "s3")


@pytest.fixture
def tmp_path(tmp_path, request):
    if request.path.parent.name not in IN_MEMORY:
        yield tmp_path
        return
    with fast_directory(tmp_path) as name:
        yield Path(name)
