"""Has a segment's holders forward its stripes: performs the turns that protocol/forwarding.py chooses.

Reports only the fragments that their own holders have acknowledged. The caller sends the rest, and commits as always.
Source: docs/spec/forwarding.md.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, TypeVar

from dds.client.discovery.network import Network
from dds.client.transfer.share import ShareUpload
from dds.erasure.stripes import EncodedStripe
from dds.primitives.errors import DDSError, FormatError, RemoteError
from dds.primitives.ids import FragmentRoot, NodeID, UploadID, id_text
from dds.protocol.addresses import all_loopback
from dds.protocol.forwarding import Pace, Turn, is_forwardable
from dds.runtime.tasks import cancel_all, gather_all, within
from dds.transport.link import TICK_S, Operation
from dds.wire import forwarding as wire
from dds.wire.codec import Message

log = logging.getLogger(__name__)
M = TypeVar("M", bound=Message)

JOIN_TIMEOUT_S: Final = 30.0
JOIN_AWAITED_S: Final = 3.0  # then turns begin without that holder
REPLY_S: Final = 5.0  # for a reply to cross a busy link
LAGGING_S_MAX: Final = 3.0  # of a forwarder that is being sent a stripe


@dataclass(frozen=True, slots=True)
class _Join:
    reply: asyncio.Task[wire.JoinReply | None]  # None: it failed
    awaited_until_s: float
    asked_ms: int  # by the wall clock, which goes on while this machine sleeps


@dataclass(slots=True)
class Forwarding:
    """The turns of one segment. Always call `cancel` at the end."""

    network: Network
    reservation: bytes
    upload: UploadID
    operation: Operation
    ticket: Callable[[], Awaitable[bytes]]
    has_already: Callable[[NodeID, FragmentRoot], Awaitable[bool]]
    on_sent: Callable[[int], None]
    _secrets: dict[NodeID, bytes] = field(default_factory=dict)
    _joins: dict[NodeID, _Join] = field(default_factory=dict)
    _pace: Pace = field(init=False)

    def __post_init__(self) -> None:
        self._pace = Pace(self.network.client.link.up.bottleneck)

    async def next_turn(self, stripe: EncodedStripe, holders: Callable[[], Sequence[NodeID]]) -> Turn | None:
        """Wait until a turn is due, or return None if the stripe is better sent directly. `holders` may change meanwhile."""
        uplink = self.network.client.link.up
        lacks: dict[tuple[int, NodeID], bool] = {}
        self._pace.stripe_ready(stripe.shape, _now())
        while uplink.bottleneck.is_narrow:
            await asyncio.sleep(TICK_S)  # first, so that the previous turn's requests are in the backlog
            nodes = holders()[: len(stripe.fragments)]
            if (joined := self._joined(nodes)) is None:
                continue
            places = [(index, node) for index, node in enumerate(nodes) if node in joined]
            if new := [each for each in places if each not in lacks]:
                answers = await gather_all([self._lacks(node, stripe.records[index].root) for index, node in new])
                lacks.update(zip(new, answers, strict=True))
            willing = [node for node, reply in joined.items() if reply.takes_turns]
            possible = self.network.turns.possible(stripe.shape, dict(filter(lacks.get, places)), willing, _now())
            if not possible:
                return None
            turn = self.network.turns.choose(possible)
            is_due = self._pace.is_direct_due if turn is None else self._pace.is_turn_due
            if is_due(uplink.backlog_bytes(self.operation), _now()):
                return turn
        return None

    async def perform(self, turn: Turn, stripe: EncodedStripe) -> dict[int, NodeID]:
        """Return the holders that have staged their fragments, by index.

        Raises:
            LinkDown: our own link failed.
        """
        try:
            await self._send_data(turn.forwarder, stripe)
            delivered = await self._order(turn, stripe)
            doubted = [node for index, node in turn.targets.items() if index not in delivered]
        except (RemoteError, FormatError, TimeoutError) as error:
            log.info("node %s did not forward stripe %d: %r", id_text(turn.forwarder), stripe.number, error)
            delivered = {}
            doubted = [turn.forwarder]
        self.network.turns.judge(turn, delivered, _now())
        for node in doubted:  # it may have restarted, died or reached its cap
            if node in self._joins and self._joins[node].reply.done():
                del self._joins[node]
        return delivered

    async def cancel(self) -> None:
        await cancel_all(each.reply for each in self._joins.values())

    def _joined(self, nodes: Sequence[NodeID]) -> dict[NodeID, wire.JoinReply] | None:
        """Ask those holders to join that have not. Returns the replies, or None while one is worth waiting for."""
        for node in nodes:
            join = self._joins.get(node)
            if join is not None and not join.reply.done():
                continue
            has_failed = join is not None and join.reply.result() is None
            is_due = join is None or has_failed or self.network.now_ms() - join.asked_ms > wire.JOINED_MS // 2
            if is_due and self.network.turns.joins.allows(node, _now()):
                awaited_s = 0.0 if has_failed else JOIN_AWAITED_S
                self._joins[node] = _Join(asyncio.create_task(self._join(node)), _now() + awaited_s, self.network.now_ms())
        joins = {node: self._joins[node] for node in nodes if node in self._joins}
        if any(not each.reply.done() and _now() < each.awaited_until_s for each in joins.values()):
            return None
        return {node: reply for node, each in joins.items() if each.reply.done() and (reply := each.reply.result()) is not None}

    async def _join(self, node: NodeID) -> wire.JoinReply | None:
        secret = self._secrets.setdefault(node, os.urandom(wire.SECRET_BYTES))
        reply = None
        try:
            request = wire.JoinRequest(self.reservation, await self.ticket(), self.upload, secret)
            reply = await self._call(node, wire.JOIN_PATH, request, wire.JoinReply, JOIN_TIMEOUT_S)
        except (DDSError, TimeoutError) as error:
            log.info("node %s takes no forwarded fragments: %r", id_text(node), error)
        self.network.turns.joins.note(node, _now(), has_worked=reply is not None)
        return reply

    async def _lacks(self, node: NodeID, root: FragmentRoot) -> bool:
        """A holder that does not say is left to its lane, which deals with failures."""
        asking = within(self.has_already(node, root), REPLY_S)
        (answer,) = await asyncio.gather(asking, return_exceptions=True)  # it is cancelled if the holder is replaced meanwhile
        return answer is False

    async def _send_data(self, forwarder: NodeID, stripe: EncodedStripe) -> None:
        share = ShareUpload(self.network, forwarder, wire.turn_upload(self.reservation), self.operation)

        async def send(index: int) -> None:
            await share.stage(stripe.records[index].root, stripe.fragments[index])
            self.on_sent(stripe.shape.slot_bytes)

        sending = asyncio.create_task(gather_all([send(index) for index in range(stripe.shape.k)]))
        on_time_s = _now()
        try:
            while not sending.done():
                if not share.is_lagging:
                    on_time_s = _now()
                elif _now() - on_time_s > LAGGING_S_MAX:
                    raise TimeoutError
                await asyncio.wait([sending], timeout=LAGGING_S_MAX / 4)
            sending.result()
        finally:
            await cancel_all([sending])

    async def _order(self, turn: Turn, stripe: EncodedStripe) -> dict[int, NodeID]:
        shape = stripe.shape
        roots: list[bytes] = [record.root for record in stripe.records]
        targets = [
            wire.Target(index, node, wire.permit(self._secrets[node], turn.forwarder, roots[index]))
            for index, node in turn.targets.items()
        ]
        within_s = self._pace.turn_s(shape)
        request = wire.TurnRequest(self.reservation, roots[: shape.k], shape.m, shape.slot_bytes, targets, int(1000 * within_s))
        reply = await self._call(turn.forwarder, wire.TURN_PATH, request, wire.TurnReply, within_s + REPLY_S)
        return {
            index: node
            for (index, node), said in zip(turn.targets.items(), reply.acknowledgements, strict=False)
            if said == wire.acknowledgement(self._secrets[node], roots[index])
        }

    async def _call(self, node: NodeID, path: str, message: Message, kind: type[M], timeout_s: float) -> M:
        """Not through the link's scheduler, which would take a forwarder at work for a stalled node."""
        call = self.network.client.call(node, path, message, kind, max_bytes=wire.MESSAGE_BYTES_MAX, timeout_s=timeout_s)
        return await within(call, timeout_s)


def may_forward(network: Network, stripe: EncodedStripe, holders: Sequence[NodeID]) -> bool:
    """Whether forwarding could help, should the link turn out to be narrow."""
    client = network.client
    if client.link.up.bottleneck.is_narrow is False or not is_forwardable(stripe.shape):
        return False
    if len({each.root for each in stripe.records[: stripe.shape.k]}) < stripe.shape.k:  # a forwarder would refuse it
        return False
    is_local = all(client.known(node) and all_loopback(client.known(node)) for node in holders)  # then only the CPU is slow
    return bool(client.bytes_per_s_max) or not is_local


def _now() -> float:
    return asyncio.get_running_loop().time()
