"""A node's copy of the ledger, which takes a block only after replaying it.

ledger_copy.py decides what to do when the ledger does not continue the copy. Source: docs/spec/hosts.md, "Checking".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Literal, NamedTuple

from dds.engines.checkpoints import remove_store
from dds.engines.replay import ReplayedState, WrongRoot, create_state
from dds.ledger.facts import Key
from dds.ledger.genesis import genesis_bytes, read_genesis
from dds.ledger.records import UPGRADE
from dds.ledger.rules.upgrade import needs_conversion
from dds.ledger_client.checkpoints import fetch
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.failover import is_missing
from dds.ledger_client.own_copy import Found
from dds.ledger_client.survey import UNREPLICATED
from dds.primitives.errors import (
    ConfigError,
    DiskFullError,
    FormatError,
    NotFoundError,
    PeerRefused,
    StorageError,
    UnavailableError,
    UnsupportedVersion,
)
from dds.protocol.rollback import Lineage, compare
from dds.runtime.tasks import finished
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.ledger_state.ledger_check import MALFORMED
from dds.storage.ledger_state.node_copy import LedgerCopies, LedgerCopy
from dds.wire.codec import decode
from dds.wire.ledger_api import Head, open_head
from dds.wire.ledger_hosts import LOG_BYTES_MAX, LogReply


class Mismatch(NamedTuple):
    """Why the ledger does not continue the copy. A gap: there is no copy, or the next blocks are pruned,
    or the copy is from before the ledger's conversion.
    """

    kind: Literal["gap", "invalid", "rollback", "replaced"]
    text: str = ""


class VerifiedCopy:
    """A copy starts from a new checkpoint when its blocks exceed `log_bytes_min` and the size of its own."""

    def __init__(self, copies: LedgerCopies, ledger: LedgerClient, log_bytes_min: int) -> None:
        self._copies = copies
        self._ledger = ledger
        self._log_bytes_min = log_bytes_min
        self._state: ReplayedState | None = None
        self._is_unconverted = False  # the copy is kept and served, but this release cannot replay it
        self._using = asyncio.Lock()
        self._opened: tuple[bytes, Head] | None = None

    def close(self) -> None:
        if self._state is not None:
            self._state.close()
            self._state = None

    @property
    def head(self) -> Head | None:
        """The last signed head that the copy has reached."""
        if (copy := self._copies.whole) is None:
            return None
        if self._opened is None or self._opened[0] != copy.head:
            try:
                self._opened = copy.head, open_head(copy.head, self._ledger.network)[0]
            except FormatError:  # damaged on this disk; the next blocks bring another
                return None
        return self._opened[1]

    @property
    def height(self) -> int:
        """Of the last replayed block."""
        return 0 if self._state is None else self._state.head.height

    def root_at(self, height: int) -> bytes:
        """Empty unless that block was replayed lately."""
        return b"" if self._state is None else self._state.roots.get(height, b"")

    async def find_many(self, wanted: Sequence[Key]) -> list[Any]:
        """Entries of the last verified state."""
        async with self._using:
            if (state := self._state) is None:
                raise UnavailableError("this node has no verified state of the ledger")
            return await self._read(state, wanted)

    async def find_under(
        self, heads: Callable[[], Iterable[Head | None]], wanted: Sequence[Key], until_s: float
    ) -> Found | None:
        """Return None unless the state is that of one of these heads.

        Raises:
            TimeoutError: the copy is still busy at that time of the event loop. StorageError: its state is damaged.
        """
        async with asyncio.timeout_at(until_s) as waiting, self._using:
            waiting.reschedule(None)
            if (state := self._state) is None:
                return None
            if not any(each and (each.height, each.root) == (state.head.height, state.head.root) for each in heads()):
                return None
            return Found(state.head.height, await self._read(state, wanted))

    async def _read(self, state: ReplayedState, wanted: Sequence[Key]) -> list[Any]:
        with self._dropping_damaged_state():
            return await finished(asyncio.to_thread(lambda: [state.find(*each) for each in wanted]))

    @contextmanager
    def _dropping_damaged_state(self) -> Iterator[None]:
        try:
            yield
        except StorageError as error:
            if not isinstance(error, DiskFullError):
                self._drop_state()
            raise

    async def catch_up(self) -> Mismatch | None:
        """Replay up to the newest head that the ledger client has seen, or further.

        Raises:
            DDSError: the ledger is unreachable, or the disk failed.
        """
        async with self._using:
            with self._dropping_damaged_state():
                if self._state is None and not self._is_unconverted:
                    await finished(asyncio.to_thread(self._open))
                mismatch = await self._catch_up()
                if mismatch is not None and mismatch.text and self._copies.newest is not None:
                    with suppress(ConfigError):  # a full disk
                        await asyncio.to_thread(self._copies.newest.mark_refused)
                return mismatch

    async def _catch_up(self) -> Mismatch | None:
        state = self._state
        copy = self._copies.newest
        if copy is None or (state is None and not self._is_unconverted):
            return Mismatch("gap")
        seen = await self._ledger.newest_head()
        lost = Mismatch("rollback", f"the host no longer has block {copy.height:,}, which this node has verified")
        if state is None:
            return await self._after_conversion(seen, lost)
        if seen.genesis_hash != state.head.genesis_hash:
            return Mismatch("replaced")
        lineage = compare(own, seen) if copy.head and (own := self.head) else Lineage.AHEAD
        if lineage == Lineage.SAME or (lineage == Lineage.BEHIND and seen.engine != UNREPLICATED):
            return None
        if lineage != Lineage.AHEAD:
            return lost
        try:
            if not await self._extend(state, copy):
                return lost
        except WrongRoot as error:
            return Mismatch("invalid", error.message)
        except PeerRefused as error:
            if not is_missing(error):
                raise
            is_pruned = (await self._ledger.kept()).first_height > copy.height + 1
            if is_pruned and not await asyncio.to_thread(copy.has_refused):  # pruning does not make refused blocks valid
                return Mismatch("gap")
            return Mismatch("invalid", f"the host has no valid blocks after block {copy.height:,}")
        if copy.log_bytes > max(self._log_bytes_min, copy.base_bytes):
            await finished(asyncio.to_thread(self._shorten, state, copy))
        return None

    async def _after_conversion(self, seen: Head, lost: Mismatch) -> Mismatch:
        """An unconverted copy ends in a gap, unless the host shows that it has lost the copy's last block."""
        if (own := self.head) is None:
            return Mismatch("gap")
        if seen.genesis_hash != own.genesis_hash:
            return Mismatch("replaced")
        if compare(own, seen) not in (Lineage.SAME, Lineage.AHEAD):
            return lost
        with suppress(NotFoundError):
            if self._ledger.past_head(await self._ledger.head_at(own.height)).root != own.root:
                return lost
        return Mismatch("gap")

    async def _extend(self, state: ReplayedState, copy: LedgerCopy) -> bool:
        """Return False if the ledger's blocks follow another block than the copy's last."""
        had_head = bool(copy.head)
        while True:
            log = await self._ledger.log_after(copy.height)
            parent = log.parent if log.blocks else self._ledger.past_head(log.head).root
            if parent not in (b"", state.head.root):
                return False
            if log.blocks or not copy.head:
                await finished(asyncio.to_thread(state.replay, log, copy.append))
            if log.head:
                break
        if not had_head:
            await asyncio.to_thread(self._copies.tidy)
        return True

    def _shorten(self, state: ReplayedState, copy: LedgerCopy) -> None:
        """The checkpoint is the node's own, since it has not verified the host's."""
        copies = self._copies
        state.write_checkpoint(copies.download_path(), self._genesis(), copy.head)
        copies.begin(copy.height).append(LogReply(copy.height, copy.root, (), copy.root, copy.head))
        copies.tidy()

    async def begin(self, *, from_genesis: bool, keep_old: bool) -> None:
        """Start a new copy, from the genesis or on trust from the host's newest checkpoint."""
        copies = self._copies
        async with self._using:
            path = await asyncio.to_thread(copies.download_path)
            genesis = genesis_bytes(await self._ledger.genesis())
            base = 0 if from_genesis else (await fetch(self._ledger, path)).height

            def switch() -> None:
                if keep_old:
                    copies.set_aside()
                self._drop_state()
                self._is_unconverted = False
                write_atomic(copies.genesis_file, genesis)
                copies.begin(base)

            await finished(asyncio.to_thread(switch))

    # -- the state's file, which can always be computed again from the copy -------------------------------------------------

    def _genesis(self) -> bytes:
        with disk_errors(f"reading {self._copies.genesis_file}"):
            return self._copies.genesis_file.read_bytes()

    def _drop_state(self) -> None:
        self.close()
        with disk_errors(f"removing {self._copies.state_file}"):
            remove_store(self._copies.state_file)

    def _open(self) -> None:
        """Leaves no state if the copy is missing or unconverted, or its beginning is damaged."""
        copies = self._copies
        if (copy := copies.newest) is None or not copies.genesis_file.exists():
            return
        with suppress(StorageError, ConfigError, *MALFORMED):
            if copies.state_file.exists() and self._replay_copy(copy):
                return
        self._drop_state()
        try:
            create_state(copies.state_file, read_genesis(self._genesis()), copy.shelf.path(copy.base) if copy.base else None)
        except FormatError:
            return
        if not self._replay_copy(copy) and self._state is not None:  # damaged, or copied unchecked by an earlier release
            copies.cut(self._state.head.height)

    def _replay_copy(self, copy: LedgerCopy) -> bool:
        """Open the state, and return False if the copy does not continue it."""
        state = self._state = ReplayedState(self._copies.state_file)
        if needs_conversion(state.find(UPGRADE, b"")):
            self._is_unconverted = True
            self.close()
            return True
        try:
            while state.head.height < copy.height and (raw := copy.log_after(state.head.height)) is not None:
                state.replay(decode(raw, LogReply, max_bytes=LOG_BYTES_MAX))
        except UnsupportedVersion, DiskFullError:  # the copy is not at fault
            self.close()
            raise
        except FormatError:
            return False
        return state.head.height == copy.height and copy.root in (b"", state.head.root)
