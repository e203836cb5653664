"""The state of the simulated network: the ledger, which nodes exist and are online, and which shares are on their disks.

Shares have no bytes. A share is on a disk or it is not, and any k of a segment rebuild the others.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from random import Random
from typing import Final

from dds.ledger import rent
from dds.ledger.events import Event
from dds.ledger.machine import INTERNAL, TxResult
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.wire.ledger import AnyBody, StripeRun, tx_name
from dds.wire.rooms import Room
from harness.sim.decade.scenario import Scenario
from harness.sim.ledger import Ledger
from harness.sim.upload_run import Violation

CAPACITY_BYTES: Final = 1 << 40  # of equal disks


@dataclass(slots=True, eq=False)
class Host:
    """One node, from its first day to its death."""

    key: SigningKey
    operator: SigningKey
    region: str
    is_witness: bool
    number: int = -1  # on the ledger
    is_online: bool = True
    is_dead: bool = False
    capacity_bytes: int = CAPACITY_BYTES


@dataclass(slots=True)
class Stored:
    """One segment, of stripes that are all alike."""

    segment_id: SegmentID
    publisher: str
    funded_until: int  # epoch
    stripes: list[StripeRun]
    root: bytes
    room: Room | None = None
    shares: dict[tuple[Host, int], None] = field(default_factory=dict)  # on the disks of living nodes: (node, index), in order
    first_holders: list[tuple[Host, int]] = field(default_factory=list)  # as its manifest names them
    provisional: list[tuple[Host, int]] = field(default_factory=list)  # rebuilt during an outage, and not registered

    @property
    def k(self) -> int:
        return self.stripes[0].k

    @property
    def m(self) -> int:
        return self.stripes[0].m

    @property
    def share_bytes(self) -> int:
        return rent.stripes_bytes(self.stripes, 0)

    def indices(self, *, online: bool = False) -> set[int]:
        return {index for host, index in self.shares if host.is_online or not online}


class Network:
    def __init__(self, scenario: Scenario, ledger: Ledger, rng: Random) -> None:
        self.scenario, self.ledger, self.rng = scenario, ledger, rng
        self.epoch = 0
        self.hosts: dict[int, Host] = {}  # by node number, the dead ones too
        self.online = 0  # a bit for each node number
        self.witnesses: dict[int, SigningKey] = {}  # those that are online
        self.stored: dict[SegmentID, Stored] = {}
        self.counts: Counter[str] = Counter()
        self.refusals: Counter[str] = Counter()  # by transaction and code
        self.money: Counter[str] = Counter()  # base units, by the name of the events that moved them

    def count_money(self, events: Iterable[Event]) -> None:
        for event in events:
            self.money[event.name] += event.delta or event.amount

    def send(self, sender: SigningKey, body: AnyBody) -> TxResult:
        """
        Raises:
            Violation: the rules failed on the transaction.
        """
        result = self.ledger.send(sender.public, body)
        if result.code == INTERNAL:
            raise Violation(f"{tx_name(body)}: {result.message}")
        if not result.ok:
            self.refusals[f"{tx_name(body)} {result.code}"] += 1
        self.count_money(result.events)
        return result

    def set_online(self, host: Host, is_online: bool) -> None:
        host.is_online = is_online
        if self.hosts.get(host.number) is not host:
            return
        bit = 1 << host.number
        self.online = self.online | bit if is_online else self.online & ~bit
        if is_online and host.is_witness:
            self.witnesses[host.number] = host.key
        else:
            self.witnesses.pop(host.number, None)

    def kill(self, host: Host) -> None:
        host.is_dead = True
        self.set_online(host, False)
        for stored in self.stored.values():
            stored.shares = {share: None for share in stored.shares if share[0] is not host}

    def receipt(self, stored: Stored, host: Host, index: int, contract: bytes) -> bytes:
        """Store the share on the host, which signs for it."""
        stored.shares[host, index] = None
        return self.ledger.receipt(host.key, contract, stored.segment_id, stored.root, stored.stripes, index, stored.room)
