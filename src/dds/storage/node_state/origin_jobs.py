"""An origin's queue on disk: a directory for each job, with its request, its progress and a copy of its blocks.

    origin/JOB/job      SavedJob, msgpack, replaced atomically at every change of state
    origin/JOB/blocks, index   the copy (block_file.py)
    origin/PACK.pack           SavedPack, msgpack: jobs that are being sent together

node/origin/puts.py decides what happens to a job.
"""

from __future__ import annotations

import logging
import os
import secrets
import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import msgspec

from dds.primitives.cid import CID
from dds.primitives.errors import ConfigError, CorruptError, FormatError, StorageError
from dds.primitives.text import valid_name
from dds.primitives.units import MIB
from dds.storage.disk.fileops import FileOps, disk_errors, write_atomic
from dds.storage.homes.home import private_directory
from dds.storage.node_state.block_file import BLOCKS_NAME, INDEX_NAME, BlockFile
from dds.wire.codec import Message, check_version, decode, decode_versioned, encode, version_of
from dds.wire.origin import FAILED, ORIGIN_JOB_BYTES_MAX, READING, SENDING, OriginPut, OriginResult

JOB_VERSION: Final = 1
PACK_VERSION: Final = 1
PACK_NOTE_BYTES_MAX: Final = MIB
JOB_ID_BYTES: Final = 8
REMOVED: Final = "removed"  # error code of a job that its owner cancelled; the copy is deleted once no pack needs it
_JOB_NAME: Final = "job"
_PACK_SUFFIX: Final = ".pack"

log = logging.getLogger("dds.origin")


class SavedJob(Message, frozen=True):
    put: OriginPut
    created_ms: int
    state: str = READING  # or SENDING, DONE, FAILED; a restart resumes from here
    is_enough: bool = False
    ended_ms: int = 0
    error_code: str = ""
    error: str = ""
    hint: str = ""
    result: OriginResult | None = None
    version: int = JOB_VERSION
    is_kept: bool = False  # acknowledged once the local copy is durable; after that it must not fail

    @property
    def is_promised(self) -> bool:
        """Whether its put returns, or has returned, before the content is complete and paid for."""
        return self.is_kept or self.is_enough

    @property
    def is_lost(self) -> bool:
        """Whether the job failed after it was acknowledged. It stays listed until its owner puts it again."""
        return self.is_kept and self.state == FAILED and self.error_code != REMOVED and self.result is not None


class SavedPack(Message, frozen=True):
    """The same jobs in the same order give the same segments, so data stored just before a kill is found again."""

    version: int
    jobs: list[str]


@dataclass(frozen=True, slots=True)
class HeldPut:
    """An acknowledged put that still depends on this machine."""

    job: str
    content: CID
    name: str
    kind: str
    size_bytes: int
    class_name: str
    created_ms: int
    problem: str = ""  # why it cannot be sent: the copy was damaged


class JobDirectory:
    """The jobs under one directory, which belongs to one daemon."""

    def __init__(self, root: Path) -> None:
        """
        Raises:
            ConfigError: it belongs to another user.
        """
        self._root = private_directory(root)

    def path(self, job: str) -> Path:
        return self._root / job

    def create(self, saved: SavedJob) -> str:
        """Create a job durably, and return its id.

        Raises:
            StorageError, DiskFullError
        """
        job = secrets.token_hex(JOB_ID_BYTES)
        with disk_errors("recording a job"):
            self.path(job).mkdir(mode=0o700)
            self.save(job, saved)
            FileOps().sync_directory(self._root)
        return job

    def save(self, job: str, saved: SavedJob) -> None:
        """
        Raises:
            StorageError
        """
        try:
            write_atomic(self.path(job) / _JOB_NAME, encode(saved))
        except ConfigError as error:
            raise StorageError(error.message) from None

    def give_up(self, job: str, now_ms: int) -> None:
        """Mark a job as cancelled while no daemon runs, for the next daemon to see.

        Raises:
            StorageError
        """
        with disk_errors(f"reading {self.path(job)}"):
            saved = _saved_job((self.path(job) / _JOB_NAME).read_bytes())
        self.save(job, msgspec.structs.replace(saved, state=FAILED, error_code=REMOVED, ended_ms=now_ms))

    # Packs

    def note_pack(self, jobs: Sequence[str]) -> str:
        """Record a pack durably, and return its id.

        Raises:
            StorageError
        """
        pack = secrets.token_hex(JOB_ID_BYTES)
        try:
            write_atomic(self._root / f"{pack}{_PACK_SUFFIX}", encode(SavedPack(PACK_VERSION, list(jobs))))
        except ConfigError as error:
            raise StorageError(error.message) from None
        return pack

    def packs(self) -> dict[str, list[str]]:
        """Return the jobs of each pack. An unreadable pack is skipped, so its jobs are batched again."""
        found = {}
        with disk_errors(f"reading {self._root}"):
            for path in self._root.glob(f"*{_PACK_SUFFIX}"):
                raw = path.read_bytes()
                try:
                    saved = decode_versioned(raw, SavedPack, PACK_VERSION, "this pack", max_bytes=PACK_NOTE_BYTES_MAX)
                except FormatError as error:
                    log.error("skipping unreadable file %s: %s", path, error)
                else:
                    found[path.name.removesuffix(_PACK_SUFFIX)] = saved.jobs
        return found

    def forget_pack(self, pack: str) -> None:
        with disk_errors(f"removing a file of {self._root}"):
            (self._root / f"{pack}{_PACK_SUFFIX}").unlink(missing_ok=True)

    # Jobs

    def load(self) -> Iterator[tuple[str, SavedJob]]:
        """Load every job, oldest first. Jobs interrupted before they were saved are removed; unreadable ones are skipped."""
        found: list[tuple[str, SavedJob]] = []
        with disk_errors(f"reading {self._root}"):
            for directory in [path for path in self._root.iterdir() if path.suffix != _PACK_SUFFIX]:
                if not (directory / _JOB_NAME).exists():
                    self.remove(directory.name)
                    continue
                try:
                    raw = (directory / _JOB_NAME).read_bytes()
                    found.append((directory.name, _saved_job(raw)))
                except (FormatError, OSError) as error:
                    log.error("skipping unreadable job %s: %s", directory, error)
        yield from sorted(found, key=lambda pair: pair[1].created_ms)

    def has_copy(self, job: str) -> bool:
        """Return whether the source was fully copied, whatever the job's state says. The index is written last."""
        return (self.path(job) / INDEX_NAME).exists()

    def remove_copy(self, job: str) -> None:
        """Delete a job's blocks, but keep the job listed."""
        for name in (INDEX_NAME, BLOCKS_NAME):
            (self.path(job) / name).unlink(missing_ok=True)

    def remove(self, job: str) -> None:
        shutil.rmtree(self.path(job), ignore_errors=True)


def held_puts(root: Path, limit: int | None = None) -> list[HeldPut]:
    """List the puts that exist only here or were lost here, oldest first. This only reads, and works without the daemon. With
    `limit`, the subset is arbitrary.
    """
    found: list[HeldPut] = []
    for note in root.glob(f"*/{_JOB_NAME}"):
        if len(found) == limit:
            break
        with suppress(FormatError, StorageError, CorruptError, OSError):  # dropped meanwhile, or still being copied
            saved = _saved_job(note.read_bytes())
            if saved.is_promised and saved.state in (READING, SENDING):
                blocks = BlockFile(note.parent)
                blocks.close()
                found.append(_held(note.parent.name, saved, blocks.content, blocks.built.kind, blocks.built.content_bytes))
            elif saved.is_lost:
                assert saved.result is not None
                content, kind, size = CID(saved.result.content), saved.result.kind, saved.result.content_bytes
                found.append(replace(_held(note.parent.name, saved, content, kind, size), problem=saved.error))
    return sorted(found, key=lambda held: held.created_ms)


def has_pending_jobs(root: Path) -> bool:
    """Whether the daemon has a put to go on with, acknowledged or not. This only reads."""
    for note in root.glob(f"*/{_JOB_NAME}"):
        with suppress(FormatError, OSError):  # dropped meanwhile
            if _saved_job(note.read_bytes()).state in (READING, SENDING):
                return True
    return False


def _held(job: str, saved: SavedJob, content: CID, kind: str, size_bytes: int) -> HeldPut:
    name = valid_name(Path(os.fsdecode(saved.put.path)).name)
    return HeldPut(job, content, name, kind, size_bytes, saved.put.class_name, saved.created_ms)


def _saved_job(raw: bytes) -> SavedJob:
    """
    Raises:
        FormatError: not a job. UnsupportedVersion: a newer release wrote it.
    """
    try:
        saved = decode(raw, SavedJob, max_bytes=ORIGIN_JOB_BYTES_MAX)
    except FormatError:
        check_version(version_of(raw, SavedJob.__struct_fields__.index("version")), JOB_VERSION, "this job")
        raise
    check_version(saved.version, JOB_VERSION, "this job")
    return saved
