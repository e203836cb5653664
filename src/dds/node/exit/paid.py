"""Graceful exit from a paid network: every assignment is handed over, and the full collateral is returned.

The node closes its offer, hands its shares to successors (handover.py), and finally stops being a witness.

It closes its offer by setting its maximum term to 0 epochs, not by retiring, which is irreversible. A node that its operator
has retired exits automatically; otherwise publishers could renew its segments and lock its bond forever.

Source: docs/spec/repair.md, "Graceful exit".
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from dds.ledger.params import Params
from dds.ledger.records import CHAIN, PARAMS, Node, NodeStatus
from dds.ledger.requirements import capacity_least
from dds.ledger_client.client import LedgerClient
from dds.node.exit.graceful import SEGMENTS_AT_ONCE, GracefulExit
from dds.node.exit.handover import ShareHandover
from dds.node.repair.inventory import assigned_here, own_entry
from dds.node.repair.manifests import hand_on
from dds.node.repair.own_client import OwnClient, RepairContext
from dds.placement.roles import TERM_OFFERED
from dds.primitives.amounts import parse_epochs
from dds.primitives.ids import NodeID, SegmentID
from dds.runtime.logs import event
from dds.runtime.workers import Wait, Worker
from dds.storage.node_state.exit_state import ExitFiles
from dds.wire.ledger import SetAsk, SetRoles

AGAIN_S_MAX: Final = 600.0  # before retrying a handover; at most one epoch
RETIRED_LOOK_S: Final = 300.0  # between checks for retirement
NEWCOMERS_MAX: Final = 1 << 16  # new holders per round of sending manifests, which scans all of them
NOT_BROUGHT: Final = "they were just assigned or have not arrived yet; the node checks again, usually within an hour"
NOT_COPIED: Final = "their new holders have yet to copy a log or a name from this node"
NOT_RECOVERED: Final = "a ledger rollback lost them, and their owners have yet to recover them; see: dds node rollback"
PRE_LEDGER: Final = (
    "they are from before the ledger, and an owner may have yet to run 'dds recover'; to give them up, stop the node and "
    "delete node/pre-ledger.sqlite"
)
WITNESS: Final = "witness"

_log: Final = logging.getLogger("dds.leave")


class PaidExit(GracefulExit):
    """Uses the network and disk at repair priority. Each of `awaited` is a reason and a count of data that the node must still
    keep without an assignment.
    """

    def __init__(
        self,
        files: ExitFiles,
        node: RepairContext,
        client: OwnClient,
        ledger: LedgerClient,
        awaited: Sequence[tuple[str, Callable[[], Awaitable[int]]]] = (),
    ) -> None:
        super().__init__(files)
        self._node, self._client, self._ledger, self._awaited = node, client, ledger, awaited
        self._idle_epoch = -1  # since when nothing has been left to hand over

    def jobs(self) -> Mapping[str, Worker]:
        return {**super().jobs(), "retire": Worker(self.wish_if_retired, Wait(RETIRED_LOOK_S), tolerate=logging.DEBUG)}

    async def wish_if_retired(self) -> None:
        """Raises as `go_on` does."""
        node = await own_entry(self._ledger, self._node.key.public)
        if node.status == NodeStatus.RETIRING and node.assignments and not self.files.is_wished():
            self.files.wish()

    async def go_on(self) -> float:
        node, params, epoch = await self._look()
        await self._close(node, params)
        had_any = bool(node.assignments) and await self._hand_over(node)
        node, params, epoch = await self._look()
        if had_any or self._idle_epoch < 0 or not node.assignments:
            self._idle_epoch = epoch
        if node.assignments and epoch < self._idle_epoch + params.reservation_epochs:
            self.note(left=node.assignments, left_bytes=node.promised_bytes, empty_epoch=-1, problem="")
            if not had_any:
                self.note(waiting={NOT_BROUGHT: node.assignments})
        elif awaited := sum([Counter({why: await count()}) for why, count in self._awaited], Counter[str]()):
            self.note(left=awaited.total(), left_bytes=0, empty_epoch=-1, problem="", waiting=dict(awaited))
        elif not await self.is_ledger_verified():  # its operator wipes the disk once the node says that it is empty
            self.note(empty_epoch=-1, problem="the ledger's head is not verified; see: dds node status")
        else:  # assignments that were never uploaded are not shares; the ledger expires them
            await self._leave_committee(node)
            self.emptied(epoch)
        return min(AGAIN_S_MAX, params.epoch_ms / 1000)

    async def _look(self) -> tuple[Node, Params, int]:
        node = await own_entry(self._ledger, self._node.key.public)
        chain, params = await self._ledger.find_many([(CHAIN, b""), (PARAMS, b"")])
        return node, params, chain.epoch

    async def _close(self, node: Node, params: Params) -> None:
        """Save the node's offer, then close it so that it gets no new assignments."""
        if node.term_epochs_max and node.status == NodeStatus.ACTIVE:
            self.note(term_epochs=node.term_epochs_max, left=node.assignments, left_bytes=node.promised_bytes)
            room = max(node.promised_bytes, capacity_least(params, node.roles))
            await self._ledger.submit(self._node.key, SetAsk(node.number, node.ask_price, room, 0))
            event(_log, logging.INFO, "leaving: nothing new is taken", shares=node.assignments)

    async def _hand_over(self, node: Node) -> bool:
        """Make one pass, which stops if the exit is cancelled. Returns whether the node held anything."""
        had_any = False
        network, newcomers = await self._client.network(), dict[SegmentID, list[NodeID]]()
        handing = ShareHandover(self._node.key, node.number, self._node.store, self._ledger, network, self._client.at_hand)
        waiting, left, left_bytes = Counter[str](), node.assignments, node.promised_bytes
        async for page in assigned_here(self._ledger, node.number):
            for at in range(0, len(page), SEGMENTS_AT_ONCE):
                if not self.files.is_wished():
                    return True
                await self._client.network()  # refreshes the node list
                outcomes = await handing.hand_over([SegmentID(held.segment_id) for held in page[at : at + SEGMENTS_AT_ONCE]])
                had_any = had_any or bool(outcomes)
                done = {each.segment_id: [each.to] for each in outcomes if each.to is not None}
                newcomers |= done
                waiting.update(each.problem for each in outcomes if each.problem)
                size = sum(each.size for each in outcomes if each.to is not None)
                left, left_bytes = left - len(done), left_bytes - size
                self.count(len(done), size, left, left_bytes, waiting)
                if len(newcomers) >= NEWCOMERS_MAX:
                    await hand_on(network, self._node.store, newcomers)
                    newcomers.clear()
        if newcomers:
            await hand_on(network, self._node.store, newcomers)
        return had_any

    async def _leave_committee(self, node: Node) -> None:
        """Give up the witness role, so that the node neither misses reports nor blocks a seat for its operator."""
        others = [role for role in node.roles if role != WITNESS]
        if others and len(others) < len(node.roles) and node.status == NodeStatus.ACTIVE:
            await self._ledger.submit(self._node.key, SetRoles(node.number, others))

    async def stay(self) -> None:
        """Restore the saved offer."""
        notes, self._idle_epoch = self.files.notes(), -1
        node, params, _ = await self._look()
        if node.status != NodeStatus.ACTIVE:
            return
        if node.term_epochs_max == 0:
            term = (notes.term_epochs if notes else 0) or parse_epochs(TERM_OFFERED, params.epoch_ms)
            room = max(node.promised_bytes, self._node.config.capacity_bytes)
            await self._ledger.submit(self._node.key, SetAsk(node.number, node.ask_price, room, term))
        roles = sorted(set(self._node.config.roles))
        if roles != list(node.roles):
            await self._ledger.submit(self._node.key, SetRoles(node.number, list(roles)))
