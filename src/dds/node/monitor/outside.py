"""Finds out through other machines whether this node can be reached, and whether its clock is right."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

import msgspec

from dds.client.own_node import HEALTH_BYTES_MAX
from dds.node.context import NodeContext
from dds.node.pathfinder import Pathfinder
from dds.node.peers.dialback import DialbackHost
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.protocol.dialback import NOT_TRIED
from dds.protocol.verdict import Finding, clock_findings
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.addresses import parse_node_address
from dds.wire.dialback import Count, Observation
from dds.wire.discovery import READY_PATH

OBSERVERS: Final = 3  # once the first has found something wrong
TIME_TIMEOUT_S: Final = 5.0
ADVERTISE: Final = "correct its address: dds node set --advertise HOST:PORT"


class Outside:
    """`findings` has the last conclusive result for "reach" and for "clock"."""

    def __init__(self, node: NodeContext, dialback: DialbackHost) -> None:
        self._node, self._dialback = node, dialback
        self.findings: dict[str, list[Finding]] = {}
        self.pathfinder: Pathfinder | None = None  # None: nobody needs to reach this node
        dialback.on_self_test = lambda seen: self.findings.update(self._judged(seen))

    def present(self) -> dict[str, list[Finding]]:
        """`findings`, corrected by what the pathfinder knows now."""
        reach, pathfinder = self.findings.get("reach", []), self.pathfinder
        if pathfinder is not None and pathfinder.is_cut_off:
            reach = [self._unreachable()]
        elif pathfinder is not None and not _fails(self.findings):
            reach = list(map(self._family_closed, sorted(pathfinder.closed))) if "reach" in self.findings else []
            if pathfinder.relay_count == 1:
                text = "only one member relays for this node, which is unreachable while that one is down"
                reach.append(Finding("one-relay", text, f"{self._open_port()}, or ask another member to", is_problem=False))
        return self.findings | {"reach": reach}

    async def check(self) -> None:
        found = self._judged(await self._dialback.observe(1))
        if not found or found["clock"] or _fails(found):
            found = self._judged(await self._dialback.observe(OBSERVERS))
        if _fails(found) and self.pathfinder is not None:
            before = self._node.addresses()
            await self.pathfinder.shun_relays()
            if not _fails(self.findings):
                await self.pathfinder.settle()
            if self._node.addresses() != before:
                found = self._judged(await self._dialback.observe(OBSERVERS))
        if "clock" not in found and (skews_ms := await self._skews_ms()):  # peers refuse the record of a very wrong clock
            found["clock"] = clock_findings(skews_ms)
        self.findings |= found

    def _judged(self, observations: Sequence[Observation]) -> dict[str, list[Finding]]:
        if not (replies := [(each.clock_skew_ms, each.reply) for each in observations if each.reply is not None]):
            return {}
        found = {"clock": clock_findings([skew_ms for skew_ms, _ in replies])}
        problems = [address.problem for _, reply in replies for address in reply.seen]
        where = ", ".join(self._node.addresses())
        if self.pathfinder is None or not all(problems):
            return found | {"reach": []}
        if not all(each.startswith(NOT_TRIED) for each in problems):
            return found | {"reach": [self._unreachable()]}
        text = f"the node advertises {where}, but its connections come from another address and no peer has dialled it lately"
        return found | {"reach": [] if self._node.peers.health()["reachable"] else [Finding("unreachable", text, ADVERTISE)]}

    def _open_port(self) -> str:
        return f"open TCP port {self._node.port()} in the firewall and forward it in the router"

    def _unreachable(self) -> Finding:
        config = self._node.config
        text = f"other nodes cannot connect to this one at {', '.join(self._node.addresses())}"
        todo = f"{self._open_port()}, or {ADVERTISE}" if config.advertised else self._open_port()
        if config.ledger and config.use_relays:
            text += ", and no member relays for it"
            todo = f"ask the members with an open port whether their nodes run and have traffic left; or {todo}"
        elif config.ledger:
            todo = f"remove `use_relays = false` from node.toml and restart the node; or {todo}"
        return Finding("unreachable", text, todo)

    def _family_closed(self, family: int) -> Finding:
        text = f"members with only IPv{family} cannot connect to this node, and no member relays for it over IPv{family}"
        todo = f"one member needs an open port on both IPv4 and IPv6; this node's is TCP {self._node.port()}"
        return Finding(f"no-ipv{family}", text, todo, is_problem=False)

    async def _skews_ms(self) -> list[int]:
        node, config = self._node, self._node.config
        asked = {peer.node_id for peer in islice(node.peers.table, OBSERVERS) if peer.addresses}
        for each in sorted(asked):
            node.questions.learn(each)
        for each, host, port in map(
            parse_node_address, (*config.ledger_access.hosts[:OBSERVERS], *config.bootstrap[:OBSERVERS])
        ):
            asked.add(each)
            if not node.client.known(each):
                node.client.learn(each, [(host, port)])
        found = await asyncio.gather(*map(self._skew_ms, sorted(asked - {node.key.public})))
        return [each for each in found if each is not None]

    async def _skew_ms(self, other: NodeID) -> int | None:
        with suppress(DDSError, msgspec.DecodeError):
            raw = await self._node.client.get(other, READY_PATH, max_bytes=HEALTH_BYTES_MAX, timeout_s=TIME_TIMEOUT_S)
            return msgspec.json.decode(raw, type=_Time).time_ms - wall_clock_ms()
        return None


def _fails(findings: dict[str, list[Finding]]) -> bool:
    return any(each.is_problem for each in findings.get("reach", ()))


class _Time(msgspec.Struct):
    time_ms: Count
