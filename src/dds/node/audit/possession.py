"""A witness requests possession proofs (folds) for a few sealed segments, and searches a doubtful share for a missing leaf.

Decides when this happens. A fold alone never counts against a node: a loss is a leaf that the holder cannot prove under the
ledger's root, even after time to rebuild it (recheck.py). A holder that twice provides neither fold nor leaves
loses this witness's vote for the epoch but is not slashed. protocol/possession_round.py selects the segments and the doubtful
holders.
Source: docs/spec/proofs.md, "Folds for witnesses".
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from dds.ledger.records import EPOCHS, NODES, PARAMS, SEGMENTS, number_key
from dds.ledger_client.watch import EpochClock, LedgerPort
from dds.node.audit.recheck import Rechecker
from dds.node.peers.address_lookup import Learn, dialable
from dds.primitives.errors import DDSError, PeerUnreachable
from dds.primitives.ids import ID_BYTES, NodeID, id_text
from dds.proofs.challenge import Target
from dds.protocol.audit_round import FoundLost, LeafOutcome, Unproven
from dds.protocol.possession_round import Folding, doubted, drawn_segments, folding_of, has_folds, owes_leaves
from dds.runtime.logs import event
from dds.runtime.metrics import Registry
from dds.runtime.tasks import gather_all
from dds.transport.client import PeerClient
from dds.wire.fold import FOLD_MESSAGE_BYTES_MAX, FoldReply, FoldRequest

BEGIN_PART: Final = 0.3  # of the epoch: by then nodes have answered, and their scans are known
SPREAD_PART: Final = 0.2  # of the epoch; witnesses start within it
REBUILD_PART: Final = 0.3  # of the epoch, between the first check of a leaf and the deciding one
FOLD_PART: Final = 0.1  # of the epoch; the timeout for a fold
FOLD_TIMEOUT_S_MAX: Final = 60.0

Tell = Callable[[FoundLost | Unproven], Awaitable[None]]

_log: Final = logging.getLogger("dds.witness")


@dataclass(slots=True)
class _Asking:
    """The check of one segment under one nonce. `folds` has an entry for each reachable holder, None if it sent no fold."""

    folding: Folding
    holders: dict[int, NodeID]
    timeout_s: float
    nonce: bytes
    folds: dict[int, bytes | None] = field(default_factory=dict)


class Possession:
    """A witness's possession checks. `learn` gives the client a node's address, or raises PeerUnreachable."""

    def __init__(self, client: PeerClient, learn: Learn, ledger: LedgerPort, metrics: Registry) -> None:
        self._client, self._learn, self._ledger = client, learn, ledger
        self._rechecker = Rechecker(client, learn)
        self._shares = metrics.counter(
            "dds_folded_shares_total", "Shares in this witness's possession proofs: folded, doubted, lost or unproven.", "what"
        )

    async def watch(self, clock: EpochClock, epoch: int, turn: float, scanned: Collection[bytes], tell: Tell) -> None:
        """`turn` is the start offset, 0 <= x < 1. `scanned` fills as nodes answer. Cancel this when the round closes."""
        if not has_folds(epoch, round(clock.epoch_s * 1000)):
            return
        await clock.until(epoch, BEGIN_PART + SPREAD_PART * turn)
        try:
            await self.check(epoch, scanned, tell, lambda: asyncio.sleep(REBUILD_PART * clock.epoch_s))
        except DDSError as error:
            event(_log, logging.WARNING, "no segment is folded in this epoch", epoch=epoch, error=error)

    async def check(self, epoch: int, scanned: Collection[bytes], tell: Tell, wait: Callable[[], Awaitable[None]]) -> None:
        """`wait` gives a holder time to rebuild missing data.

        Raises:
            DDSError: the ledger is unreachable.
        """
        if not scanned:
            return
        params, record = await self._ledger.find_many([(PARAMS, b""), (EPOCHS, number_key(epoch))])
        if record is None:
            return
        drawn = drawn_segments(record.beacon, scanned)
        entries = zip(drawn, await self._ledger.find_many([(SEGMENTS, each) for each in drawn]), strict=True)
        foldings = [folding_of(name, entry, epoch, record, params) for name, entry in entries if entry is not None]
        timeout_s = min(FOLD_TIMEOUT_S_MAX, FOLD_PART * params.epoch_ms / 1000)

        async def check_one(folding: Folding) -> None:
            nodes = await self._ledger.find_many([(NODES, number_key(number)) for number in folding.holders.values()])
            known = {
                index: NodeID(node.node_id) for index, node in zip(folding.holders, nodes, strict=True) if node is not None
            }
            found = await dialable(self._learn, known.values())
            holders = {index: node for index, node in known.items() if node in found}
            asking = _Asking(folding, holders, timeout_s, secrets.token_bytes(ID_BYTES))
            await gather_all([self._fold(asking, index) for index in holders])
            doubts = doubted(record.beacon, folding, asking.folds)
            self._shares.add(len(doubts), "doubted")
            unreached = holders.keys() - asking.folds.keys()
            await gather_all([self._settle(asking, index, tell, wait) for index in (*doubts, *unreached)])

        await gather_all([check_one(each) for each in foldings if each is not None and each.holders])

    async def _fold(self, asking: _Asking, index: int) -> None:
        folding, node = asking.folding, asking.holders[index]
        asked = FoldRequest(folding.segment_id, folding.facts.segment_root, index, folding.stripes, asking.nonce)
        try:
            reply = await self._client.call(
                node, "/v1/folds", asked, FoldReply, max_bytes=FOLD_MESSAGE_BYTES_MAX, timeout_s=asking.timeout_s
            )
        except PeerUnreachable:
            pass
        except DDSError:
            asking.folds.setdefault(index, None)
        else:
            asking.folds[index] = reply.fold
            self._shares.add(1, "folded")

    async def _settle(self, asking: _Asking, index: int, tell: Tell, wait: Callable[[], Awaitable[None]]) -> None:
        folding, node = asking.folding, asking.holders[index]
        seek = partial(self._rechecker.seek, node, folding.segment_id, index, folding.stripes, folding.facts)
        found = await seek() if index in asking.folds else LeafOutcome.OFFLINE
        if found is LeafOutcome.HELD:
            return
        await wait()
        if isinstance(found, Target):
            held = await self._rechecker.look(node, found, folding.facts)
            if held is LeafOutcome.LOST:
                self._shares.add(1, "lost")
                leaf = f"{id_text(found.segment_id)} #{index}, stripe {found.stripe}, leaf {found.leaf}"
                event(_log, logging.WARNING, "a fold has led to a lost leaf", node=id_text(node), leaf=leaf)
                await tell(FoundLost(node, found))
            if held is LeafOutcome.LOST:
                return
        await self._fold(asking, index)
        if owes_leaves(folding, asking.folds, index) and await seek() is not LeafOutcome.HELD:
            self._shares.add(1, "unproven")
            event(_log, logging.WARNING, "a holder showed no share", node=id_text(node), segment=id_text(folding.segment_id))
            await tell(Unproven(node))
