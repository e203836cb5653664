"""Checks that the ledger still has the last head that this node saw, and records a rollback when it has not.

Source: docs/spec/tiering.md, "After a ledger rollback".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final, Literal, Protocol

from dds.ledger.params import Params
from dds.ledger.records import Chain
from dds.ledger_client.watch import LedgerPort
from dds.primitives.errors import UnavailableError
from dds.primitives.hashing import tagged_hash
from dds.protocol.rollback import Protection, Rollback
from dds.runtime.logs import event
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.node_state.head_file import HeadFile, Remembered
from dds.storage.node_state.unassigned import UnassignedLog
from dds.wire.ledger_api import Head
from dds.wire.seal import plain_name

_log: Final = logging.getLogger("dds.rollback")


class HistoryPort(LedgerPort, Protocol):
    rollbacks: int  # noticed by the client, including in blocks that the node never checked

    async def head_since(self, earlier: Head | None, /) -> tuple[Head, bool]:
        """As `LedgerClient.head_since`."""
        ...


class LedgerHistory:
    """`wake` is called, from any thread, when a check or a report is due soon."""

    def __init__(self, ledger: HistoryPort, directory: Path, notes: UnassignedLog) -> None:
        self.file = HeadFile(directory)
        self.wake: Callable[[], object] = lambda: None
        self._ledger, self._notes = ledger, notes
        self._known: Remembered | None = None  # its head may be newer than the file's
        self._saved: Remembered | None = None
        self._rollbacks = ledger.rollbacks
        self._checking = asyncio.Lock()

    def _remembered(self) -> Remembered:
        if self._known is None:
            self._known = self._saved = self.file.read()
        return self._known

    def has_met_ledger(self) -> bool:
        """Whether the node has ever read a ledger. Blocks on the disk."""
        return self.file.exists() or self._notes.epochs_seen() > 0

    def current(self) -> int:
        """`Paid.history` of a share that is stored now; 0 until the first check has read the file."""
        return 0 if self._known is None or self._known.rollback is None else self._known.rollback.noticed_ms

    async def check(self, chain: Chain | None, params: Params | None) -> Protection:
        """Call this after reading entries and before acting on them.

        Raises:
            DDSError: the ledger lags or cannot be asked, or the node's files are damaged.
        """
        if chain is None or params is None:
            raise UnavailableError("the ledger has no genesis state")
        async with self._checking:
            known = await asyncio.to_thread(self._remembered)
            head, is_lost = await self._ledger.head_since(known.head)
            rollbacks = self._ledger.rollbacks
            if rollbacks != self._rollbacks:
                (head, _), is_lost = await self._ledger.head_since(None), True
            now = await asyncio.to_thread(self._note, head, chain, params, is_lost=is_lost)
            self._rollbacks = rollbacks
            return now

    def _note(self, head: Head, chain: Chain, params: Params, *, is_lost: bool) -> Protection:
        known, identity = self._remembered(), _identity(chain, params)
        met, latest = self._notes.meet(identity, chain.epoch)  # all that an earlier release has recorded
        if is_lost or met != identity:
            self._record("restored" if met == identity else "replaced", head, chain.epoch)
            self._notes.start_over(identity, chain.epoch)
        elif known.head is None and chain.epoch < latest:
            raise UnavailableError(f"the ledger went back to epoch {chain.epoch} from {latest}; no shares will be deleted")
        else:
            self._known = Remembered(head, known.rollback)
            if known.head is None:
                self._save(self._known)
        rollback = self._remembered().rollback
        accepted_ms = 0 if rollback is None else self.file.accepted_ms()
        return Protection(rollback, accepted_ms, chain.epoch, self._notes.epochs_seen(), params)

    async def save(self) -> None:
        """Make the last checked head durable."""
        async with self._checking:
            if self._known is not None and self._known != self._saved:
                await asyncio.to_thread(self._save, self._known)

    async def refused_other_ledger(self) -> None:
        """Raise the alarm, once, because the hosts serve another genesis than the configured one."""
        async with self._checking:
            known = await asyncio.to_thread(self._remembered)
            if known.head is not None and (known.rollback is None or known.rollback.lost != known.head):
                await asyncio.to_thread(self._record, "replaced", known.head, known.head.epoch)

    def _record(self, kind: Literal["restored", "replaced"], head: Head, epoch: int) -> None:
        """Save the rollback before any entry of the new history is acted on."""
        lost, noticed_ms = self._remembered().head, max(wall_clock_ms(), self.current() + 1)
        self._save(Remembered(head, Rollback(noticed_ms, kind, lost, epoch, self._notes.epochs_seen())))
        text = f"LEDGER ROLLBACK: the ledger was {kind}; shares stored until now are protected, see 'dds node rollback'"
        event(_log, logging.ERROR, text, last_seen_height=lost and lost.height, height=head.height)
        self.wake()

    def _save(self, remembered: Remembered) -> None:
        self.file.write(remembered)
        self._known = self._saved = remembered


def _identity(chain: Chain, params: Params) -> bytes:
    """Return the genesis time and supply, which distinguish ledgers of the same name."""
    began = params.genesis_ms.to_bytes(16, "big") + chain.genesis_supply.to_bytes(16, "big")
    return tagged_hash(b"dds/ledger-identity/v1", began, plain_name(chain.network).encode())
