"""What must hold on the ledger, checked after every block against what the tester has done to the nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from ipaddress import ip_address
from typing import Final

from dds.engines.embedded import EmbeddedEngine
from dds.engines.outcome import Outcome
from dds.engines.replica import Replica
from dds.ledger.audit_money import check_state
from dds.ledger.events import Event
from dds.ledger.records import NODES, RESERVATIONS, SEGMENTS, STANDINGS, Holding, Node, NodeStatus, Segment, number_key
from dds.ledger.rules.holding import AWAY
from dds.ledger.rules.rebalancing import REBALANCED
from dds.ledger.rules.succession import CROWDED, ENDANGERED
from dds.placement.subnet import UNOBSERVED, subnet_label
from dds.storage.homes.keyfile import load_or_create_key
from dds.wire.codec import decode
from harness.sim.ledger import decoded
from harness.sim.tester.faults import Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.world import HOUR_S, Host, World

EVENTS_AT_ONCE: Final = 10_000
SPENT_FORFEITS: Final = ("repair-pay", "slash-to-repair", "slash-share", "slash-burned", "slash-returned")


class Invariants:
    def __init__(self, world: World, faults: Faults) -> None:
        self._world, self._faults = world, faults
        self._replica: Replica
        self._seen = self._rollbacks = 0
        self._height = -1  # of the last block that was checked
        self._forfeits = Counter[tuple[bytes, int]]()  # unspent forfeits, by segment and index
        self._failed: dict[tuple[bytes, int], int] = {}  # the node that forfeited it
        self._leaving: set[int] = set()
        self.events: list[Event] = []
        self.renewals = Counter[bytes]()  # by account, what its renewal budget has paid at the ends of epochs
        self.on_handover: Callable[[list[Host]], None] = lambda hosts: None  # with the giver and the takers
        commit = EmbeddedEngine._commit

        def checked(engine: EmbeddedEngine, time_ms: int, raws: Sequence[bytes]) -> list[Outcome]:
            outcomes = commit(engine, time_ms, raws)
            try:
                self._block(engine.replica, outcomes)
            except Violation as violation:
                world.history.fail(str(violation))
            return outcomes

        setattr(EmbeddedEngine, "_commit", checked)  # noqa: B010 - mypy refuses the assignment

    @property
    def replica(self) -> Replica:
        """The host's state. The ledger must be running."""
        return self._replica

    def segments(self) -> list[Segment]:
        """The paid segments. The ledger must be running."""
        found = (decode(value, Segment) for key, value in self._replica.store.entries() if key.startswith(SEGMENTS.prefix))
        return [each for each in found if each.sponsors]

    def open_hosts(self) -> dict[Host, Node]:
        """The registered nodes that are neither leaving nor faulted."""
        nodes = filter(None, (self._replica.find(NODES, number_key(number)) for number in range(len(self._world.nodes))))
        return {self.host(each.number): each for each in nodes if each.status == NodeStatus.ACTIVE and each.term_epochs_max}

    def has_missed_audit(self, node: Node) -> bool:
        """Whether its latest verdict is a miss. A leap over the time of the audits causes that too."""
        standing = self._replica.find(STANDINGS, number_key(node.number))
        return standing is not None and standing.missed_in_row > 0

    def check_sums(self) -> None:
        """Money is conserved, and every counter agrees with what it counts. The ledger must be running."""
        if problems := check_state((key, decoded(key, value)) for key, value in self._replica.store.entries()):
            raise Violation(f"the ledger's sums: {problems[0]}")

    def _block(self, replica: Replica, outcomes: Sequence[Outcome]) -> None:
        if replica is not getattr(self, "_replica", None):  # a rebuilt database numbers its events differently
            self._seen = 0
        self._replica = replica
        if any(replica.store.path.parent == each.ledger_dir for each in self._world.former_ledgers):
            raise Violation("a host that was replaced has made a block")
        if self._rollbacks != self._faults.rollbacks:  # its events are counted again
            self._rollbacks, self._seen, self._forfeits, self._leaving = self._faults.rollbacks, 0, Counter(), set()
            self._height = -1
        if failed := next((each for each in outcomes if each.code == "internal"), None):
            raise Violation(f"the ledger: {failed.message}")
        for stored in replica.events(after=self._seen, limit=EVENTS_AT_ONCE):
            self._seen = stored.seq
            if stored.height > self._height:
                event = decode(stored.event, Event)
                if event.name == "budget-renewal" and not stored.tx_id:
                    self.renewals[event.account] -= event.delta
                self._event(event)
        self._height = replica.height
        nodes = (replica.find(NODES, number_key(number)) for number in range(len(self._world.nodes)))
        self._leaving = {node.number for node in nodes if node is not None and not node.term_epochs_max}

    def _event(self, event: Event) -> None:
        self.events.append(event)
        self._world.history.counts[f"ledger: {event.name}"] += event.name in (
            "slash",
            "redrawn",
            "segment-reencoded",
            "segment-moved",
            "rules-hold",
            "taken-up",
        )
        if event.name in ("slash", "slash-bond"):
            self._slashed(event)
        elif event.name in SPENT_FORFEITS and event.segment:
            self._spent(event)
        elif event.name in ("reserved", "redrawn"):
            self._selected(event)
        elif event.name == "handing-over" and event.detail == ENDANGERED:
            self._hurried(event)
        elif event.name == "handing-over" and event.detail == CROWDED:
            self._world.history.counts["ledger: moved out of a subnet"] += 1
        elif event.name == "handing-over" and (segment := self._replica.find(SEGMENTS, event.segment)) is not None:
            self._world.history.counts["ledger: rebalanced"] += event.detail == REBALANCED
            self.on_handover([self.host(number) for number in (event.node, *(each.taker.node for each in segment.successors))])
        elif event.name == "node-located":
            self._located(event.node)
        elif event.name in ("segment-reencoded", "segment-moved"):
            segment = self._replica.find(SEGMENTS, event.segment)
            if segment is not None and any(each.state != Holding.ACTIVE for each in segment.assignments):
                raise Violation("a segment's former holders are free before every new one has it")

    def _node(self, number: int) -> Node:
        node = self._replica.find(NODES, number_key(number))
        assert node is not None
        return node

    def host(self, number: int) -> Host:
        node_id = self._node(number).node_id
        return next(each for each in self._world.nodes if load_or_create_key(each.home.node.key_file).public == node_id)

    def _located(self, number: int) -> None:
        host, subnet = self.host(number), self._node(number).subnet
        own = {subnet_label(ip_address(ip)) for ip, each in self._world.network.machines.items() if each is host.machine}
        own.add(subnet_label(ip_address(host.machine.ip)))  # behind NAT, a witness reaches itself at its private address
        if subnet not in {*own, UNOBSERVED}:
            raise Violation(f"{host.name} is located in subnet {subnet}, where it has no address")

    def _slashed(self, event: Event) -> None:
        host, now_s = self.host(event.node), self._world.scheduler.now_s
        if host not in (self._faults.ever_struck if event.name == "slash" else self._faults.damaged):
            raise Violation(f"{host.name} pays {event.amount} ({event.name}: {event.detail}), and nothing was wrong with it")
        if event.detail == AWAY and now_s - self._faults.ever_struck[host] < (self._replica.params.down_epochs - 1) * HOUR_S:
            raise Violation(f"{host.name} is replaced after a short absence")
        if event.segment:
            self._forfeits[event.segment, event.index] += event.amount
            self._failed[event.segment, event.index] = event.node

    def _hurried(self, event: Event) -> None:
        """The one case in which a short absence gets a node replaced. It must still cost no collateral (`_slashed`)."""
        self._world.history.counts["ledger: replaced at once"] += 1
        host, segment = self.host(event.node), self._replica.find(SEGMENTS, event.segment)
        assert segment is not None
        held = [
            self._replica.find(STANDINGS, number_key(each.node)) for each in segment.assignments if each.state == Holding.ACTIVE
        ]
        missing = len(segment.assignments) - sum(each is None or not each.missed_in_row for each in held)
        own = self._replica.find(STANDINGS, number_key(event.node))
        was_away = host in self._faults.ever_struck or (own is not None and bool(own.absence or own.past_absences))
        if not was_away or missing < max(2, 2 * segment.loss_tolerance // 3):
            raise Violation(f"{host.name} is replaced after a short absence, and its segment lacks only {missing} fragments")

    def _spent(self, event: Event) -> None:
        place, amount = (event.segment, event.index), event.amount or event.delta
        if amount > self._forfeits[place]:
            raise Violation(f"{event.name} of {amount} is more than was forfeited and is left, {self._forfeits[place]}")
        if event.name == "repair-pay" and self._node(event.node).operator == self._node(self._failed[place]).operator:
            raise Violation(f"node {event.node} is paid for what its own operator lost")
        self._forfeits[place] -= amount

    def _selected(self, event: Event) -> None:
        """Check a selection: no exiting node, and no more per subnet or region than the rules allow, unless the event
        records an exception.
        """
        reservation = self._replica.find(RESERVATIONS, event.evidence) if event.name == "reserved" else None
        chosen = [event.node] if event.name == "redrawn" else () if reservation is None else reservation.chosen
        if leaving := self._leaving.intersection(chosen):
            raise Violation(f"node {min(leaving)}, which leaves, is selected")
        if "too few subnets" not in event.detail and len({self._node(number).subnet for number in chosen}) < len(chosen):
            raise Violation("several nodes of one subnet are selected, and the publisher is not told")
        if reservation is not None and chosen and "too few regions" not in event.detail:
            worst = max(Counter(self._node(number).region for number in chosen).values())
            if worst > max(1, reservation.loss_tolerance - 1):
                raise Violation(
                    f"{worst} nodes of one region are selected for a segment that survives {reservation.loss_tolerance}"
                )
