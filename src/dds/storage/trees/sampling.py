"""Takes a sample of a local file or folder, and compares one with it (protocol/samples.py). All of it blocks.

It looks at a bounded number of entries, so its cost does not grow with the folder. What cannot be read counts as absent.
"""

from __future__ import annotations

import os
import stat
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import Final

from dds import platforms
from dds.protocol.samples import DIGEST_BYTES, HEAD_BYTES, chosen_paths, head_digest, is_match, path_digest, sampled_heads
from dds.storage.trees.ignoring import IGNORE_FILE

CHOSEN_FROM_FILES: Final = 256  # a sample is drawn from the first of the walk
SEARCHED_FILES_MAX: Final = 50_000  # and looked for among these, since newer files may have come before them
DIRECTORIES_MAX: Final = 2_000
FILES_PER_TURN: Final = 16  # so that one large directory does not supply the whole sample


class SampledSource:
    def __init__(self, path: str | bytes | Path) -> None:
        self._root = os.fsencode(path)
        self._known: dict[bytes, bytes] = {}  # head digests, by stamp
        self._stamps: dict[bytes, bytes] = {}  # by path

    def recall(self, sample: bytes, stamps: bytes) -> None:
        """Do not read the files again that have the same stamp as in an earlier sample."""
        heads = sampled_heads(sample).values()
        self._known = {stamps[at * DIGEST_BYTES : (at + 1) * DIGEST_BYTES]: head for at, head in enumerate(heads)}

    @cached_property
    def heads(self) -> dict[bytes, bytes]:
        """The head digest of each sampled file, by its path in the folder. A single file has the empty path."""
        paths = chosen_paths(islice(self._walk(), CHOSEN_FROM_FILES))
        return {path: head for path in paths if (head := self._head(path))}

    @property
    def stamps(self) -> bytes:
        """For each sampled file, a digest of its inode, size and times."""
        return b"".join(self._stamps[path] for path in self.heads)

    def has_plain_data(self) -> bool:
        """Whether it has a file with data that no .ddsignore can exclude. False says nothing."""

        def may_be_ignored(path: bytes) -> bool:
            parts = path.split(b"/")
            return any(os.path.lexists(os.path.join(self._root, *parts[:at], IGNORE_FILE)) for at in range(len(parts)))

        return not all(map(may_be_ignored, self.heads))

    @property
    def sample(self) -> bytes:
        return b"".join(path_digest(path) + head for path, head in self.heads.items())

    def matches(self, sample: bytes) -> bool:
        heads = sampled_heads(sample).items()
        return is_match([(head, self._head(self._paths[at]) if at in self._paths else None) for at, head in heads])

    @cached_property
    def _paths(self) -> dict[bytes, bytes]:
        return {path_digest(path): path for path in islice(self._walk(), SEARCHED_FILES_MAX)}

    def _walk(self) -> Iterator[bytes]:
        """Yield regular files, a few from each directory in turn. Hidden ones, such as a desktop's, say nothing."""
        if not os.path.isdir(self._root):
            yield b""
            return
        turns = deque[bytes | Iterator[bytes]]([b""])
        directories_left = DIRECTORIES_MAX
        while turns:
            files = turns.popleft()
            if isinstance(files, bytes):
                names, directories = self._list(files)
                turns.extend(directories[:directories_left])
                directories_left = max(0, directories_left - len(directories))
                files = iter(names)
            some = list(islice(files, FILES_PER_TURN))
            yield from some
            if some:
                turns.append(files)

    def _list(self, directory: bytes) -> tuple[list[bytes], list[bytes]]:
        files = []
        directories = []
        with suppress(OSError), os.scandir(os.path.join(self._root, directory)) as entries:
            for each in entries:
                if each.name.startswith(b"."):
                    continue
                if each.is_file(follow_symlinks=False):
                    files.append(directory + each.name)
                elif each.is_dir(follow_symlinks=False):
                    directories.append(directory + each.name + b"/")
        return sorted(files), sorted(directories)

    def _head(self, path: bytes) -> bytes | None:
        """Empty files are all alike, so they count as absent."""
        with suppress(OSError, ValueError):
            whole = os.path.join(self._root, path) if path else self._root
            status = os.stat(whole)
            facts = status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
            self._stamps[path] = path_digest(repr((path, facts)).encode())
            if head := self._known.get(self._stamps[path]):
                return head
            descriptor = platforms.open(whole, os.O_RDONLY | platforms.O_NOWAIT)
            try:
                status = os.fstat(descriptor)
                if stat.S_ISREG(status.st_mode) and status.st_size:
                    return head_digest(status.st_size, os.read(descriptor, HEAD_BYTES))
            finally:
                os.close(descriptor)
        return None


def is_elsewhere(sample: bytes, former: str, path: str) -> bool:
    """Whether the source that was sampled at `former` is still there, and `path` is not another way to it. Without a sample,
    any data counts.
    """
    try:
        if os.path.samefile(former, path):
            return False
    except OSError:
        return False
    there = SampledSource(former)
    return there.matches(sample) if sample else bool(there.sample)
