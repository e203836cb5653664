"""Encrypts a source for an ordinary put. No code behind this module sees plaintext or the names inside it.

A path is walked twice. The first pass derives the key from the content, so that repeating the put gives the same link and
costs nothing more. The second pass encrypts what it finds during the upload; a version that shares a key needs only that one.
Streams, and puts that the daemon uploads, are encrypted into the spool first. Format: content/private.py.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import shutil
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from dds.client.results import Progress, PutOptions
from dds.client.write.changing_source import carry_vanished, reading_options
from dds.client.write.ciphertext import Ciphertext
from dds.client.write.job_keys import JobKeys
from dds.client.write.put_source import KeptSource, file_cache
from dds.client.write.resume_key import private_key
from dds.client.write.slow_paths import warn_if_chunking_is_slow
from dds.client.write.stoppable_input import StoppableInput
from dds.content.block import Block, Leaves
from dds.content.builder import LeavesSink, PostOrder, Sink, build_directory
from dds.content.chunking import FASTCDC, FASTCDC_BYTES_MAX, FASTCDC_BYTES_MIN
from dds.content.private import BLOCKS_MAX, ROOT_BYTES_MAX, Encrypting, Keys, encrypted_bytes, entry_name, small_chunks
from dds.erasure.geometry import class_geometry
from dds.primitives.cid import CID
from dds.primitives.cid_set import CIDSet
from dds.primitives.errors import SourceChangedError
from dds.protocol.quote import packed_bytes_max
from dds.runtime.tasks import in_stoppable_thread
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.scratch import make_scratch
from dds.storage.trees.file_cache import FileCache, Unread
from dds.storage.trees.recording import Recording
from dds.storage.trees.source import MeasuredTree, build_dag, build_stream
from dds.storage.trees.source_types import BuiltTree
from dds.storage.trees.stopping import check_stopped, is_stopped

LINK_BYTES_MAX: Final = 64  # what one chunk adds to the DAG nodes above it
END_PIECES: Final = 2  # the padding, and the table with the footer


def name_of(source: Path | BinaryIO) -> str:
    return os.path.basename(os.path.abspath(source)) if isinstance(source, Path) else ""


def plain_source(source: object) -> object:
    """Return the path that a put's source is the ciphertext of, or else the source itself."""
    return source.blocks.path if isinstance(source, KeptSource) and isinstance(source.blocks, PrivateSource) else source


def encrypted_dag_max(tsize: int, blocks: int, name: str, salt: bytes = b"") -> tuple[int, int]:
    """Return the maximum bytes and blocks stored for a plaintext DAG of this size."""
    size = encrypted_bytes(tsize, blocks, os.fsencode(name), salt)
    chunks = size // FASTCDC_BYTES_MIN + 1
    for piece_bytes, chunk_bytes in small_chunks(salt).items():  # such a chunk begins in a piece of at most that size
        small_bytes = min(size, (blocks + END_PIECES) * piece_bytes)
        chunks += small_bytes // (chunk_bytes * FASTCDC_BYTES_MIN // FASTCDC_BYTES_MAX) + 1
    return size + chunks * LINK_BYTES_MAX + ROOT_BYTES_MAX, 2 * chunks


class PrivateSource:
    """An encrypted source. Inside `prepared`, put the source that it yields, using `options`. `plain`: the plaintext tree.
    `salt`: that of another object of this home whose key is to be shared. Without `job_keys`, the source must not change.
    """

    plain: BuiltTree
    _cache: Callable[[], FileCache]

    def __init__(
        self,
        source: Path | BinaryIO,
        options: PutOptions,
        keys: Keys,
        salt: bytes,
        progress: Callable[[Progress], None],
        job_keys: JobKeys | None = None,
    ) -> None:
        self.salt = salt
        self._job_keys = job_keys
        self.unread = Unread()
        # Content-defined chunks hide file boundaries, and still deduplicate when data is inserted before them.
        self.options = replace(options, chunker=FASTCDC, exclude=(), private=False, key_of=None)
        # Only the plaintext has dates and modes.
        self.options = replace(self.options, preserve_mode=False, preserve_mtime=False, keeps_access=False)
        self._source, self._how, self._keys, self._progress = source, reading_options(options), keys, progress
        self._name, self._blocks = name_of(source), 0
        self._allowed = CIDSet() if isinstance(source, Path) else None  # the plain blocks that may be encrypted; None: any
        self._has_key = False
        self._recording: Recording | None = None

    @property
    def path(self) -> Path | None:
        """Of the plaintext, unless it is a stream."""
        return self._source if isinstance(self._source, Path) else None

    @asynccontextmanager
    async def prepared(self, spool: Path, measured: MeasuredTree | None = None) -> AsyncIterator[Path | KeptSource]:
        """`measured`: the sizes of the plaintext, if they are known.

        Raises:
            InputError, SourceChangedError, LimitError: from the source. DiskFullError, StorageError: from the spool.
        """
        scratch, self._cache = None, partial(file_cache, spool, self._source, self.options, self.unread)
        try:
            fingerprint = self._keys.salt_for(secrets.token_bytes(32))
            has_salt = measured is not None and await asyncio.to_thread(self._share_key, measured)
            if isinstance(self._source, Path) and not has_salt:
                self.plain = await in_stoppable_thread(self._build, self._count, self._count_leaves, "reading")
                fingerprint = self._fingerprint(self.plain)
            if self._job_keys is not None:
                if not has_salt:
                    self.salt = await in_stoppable_thread(self._job_keys.choose, fingerprint, self.salt, self._content_with)
                self._has_key = True
                fingerprint = self._job_keys.key.fingerprint or self._keys.salt_for(os.fsencode(self.path or ""))
            self.salt = self.salt or fingerprint
            if isinstance(self._source, Path) and self.options.ack == "all":
                yield self._streaming_source(fingerprint)
            else:
                with disk_errors(f"writing to {spool}"):
                    scratch = await asyncio.to_thread(make_scratch, spool)
                    written = await in_stoppable_thread(self._write, scratch / (self._name or "-"))
                yield written
        finally:
            if scratch is not None:
                await asyncio.to_thread(shutil.rmtree, scratch, ignore_errors=True)

    def _fingerprint(self, plain: BuiltTree) -> bytes:
        what = plain.root.cid + os.fsencode(self._name)
        if self.options.retention is not None:
            return self._keys.backup_salt_for(what, plain.root.tsize)
        return self._keys.salt_for(what)

    def _streaming_source(self, fingerprint: bytes) -> KeptSource:
        options = self.options
        key = private_key(self.salt, fingerprint, options)
        size, blocks = encrypted_dag_max(self.plain.root.tsize, self._blocks, self._name, self.salt)
        packed = packed_bytes_max(class_geometry(options.class_name, options.k, options.m), size, blocks)
        return KeptSource(self, self._name, key, packed)

    # -- in a thread ------------------------------------------------------------------------------------------------------

    def replay(self, sink: Sink) -> BuiltTree:
        """Produce the blocks of the directory that `_write` would create."""
        out, key = PostOrder(sink), self._keys.key_of(self.salt)
        warn_if_chunking_is_slow()
        with self._cache() as cache:
            file = Ciphertext(key, cache, out, self.salt)
            self._encrypt(Encrypting(key, file.write, file.defer, file.defer_all), "")
            built = file.finish()
        return BuiltTree(build_directory(out, {entry_name(self.salt): built}), 1, 1, 0, built.filesize)

    def _share_key(self, measured: MeasuredTree) -> bool:
        """Take another version's key, if that is the choice. Then the measurements stand in for a first reading."""
        if self._job_keys is None or measured.blocks > BLOCKS_MAX:  # an upper bound: only a reading tells if there are too many
            return False
        is_resumed = bool(self._job_keys.key.salt)  # it may upload for days, and must then find the files as they are
        if salt := self._job_keys.choose_shared(self.salt):
            self.salt, self.plain, self._blocks, self._allowed = salt, measured, measured.blocks, None
            self._recording = None if is_resumed else Recording()
        return bool(salt)

    def _content_with(self, salt: bytes) -> CID:
        self.salt = salt
        return self.replay(lambda block, position: None).root.cid

    def _write(self, directory: Path) -> Path:
        directory.mkdir()
        with (directory / entry_name(self.salt).decode()).open("xb") as file:

            def write(data: bytes) -> None:
                with disk_errors(f"writing to {directory}"):  # or the source would be blamed
                    file.write(data)

            self._encrypt(Encrypting(self._keys.key_of(self.salt), write), "encrypting")
        return directory

    def _encrypt(self, encrypting: Encrypting, phase: str) -> None:
        keys = self._job_keys if self._has_key else None
        changed = SourceChangedError(f"{self._source} changed while it was read", path=str(self._source))

        def admit(blocks: Iterable[CID]) -> None:
            if self._allowed is not None and self._allowed.lacking(blocks):  # the root comes too late: this is sent by then
                if not (keys and keys.admits_change()):
                    raise changed
                self._allowed = None

        def add(block: Block, position: int) -> None:
            admit((block.cid,))
            encrypting.add(block, position)

        def add_leaves(leaves: Leaves, position: int) -> None:
            admit(leaves.cids)
            encrypting.add_leaves(leaves, position)

        plain = self._build(add, add_leaves, phase)
        has_changed = isinstance(self._source, Path) and plain.root != self.plain.root
        if has_changed and not (keys and keys.covers(self._fingerprint(plain))):
            raise changed
        if isinstance(self._source, Path):
            carry_vanished(self._source, self.plain, plain)
        self.plain = plain
        encrypting.finish(plain.root.cid, os.fsencode(self._name), self.salt)

    def _count(self, block: Block, _position: int) -> None:
        self._blocks += bool(block.size_bytes)
        if self._allowed is not None and block.cid not in self._allowed:
            self._allowed.add(block.cid)

    def _count_leaves(self, leaves: Leaves, _position: int) -> None:
        self._blocks += len(leaves.cids)
        if self._allowed is not None:
            self._allowed.update(leaves.cids)

    def _build(self, sink: Sink, leaves_sink: LeavesSink, phase: str) -> BuiltTree:
        """Build the plaintext DAG. `phase` is empty if the put reports the progress itself."""

        def reach(position: int) -> None:
            check_stopped()
            if phase:
                self._progress(Progress(phase, position))

        def take(block: Block, position: int) -> None:
            reach(position + block.size_bytes)
            sink(block, position)

        def take_leaves(leaves: Leaves, position: int) -> None:
            reach(position + sum(leaves.sizes))
            leaves_sink(leaves, position)

        if isinstance(self._source, Path):
            walk = partial(self._walk, self._source)
            return walk(take, take_leaves) if self._recording is None else self._recording.read(walk, take, take_leaves)
        return build_stream(StoppableInput(self._source, is_stopped), self._how, take)

    def _walk(self, path: Path, sink: Sink, leaves_sink: LeavesSink) -> BuiltTree:
        with self._cache() as cache:
            return build_dag(path, self._how, sink, cache, leaves_sink)
