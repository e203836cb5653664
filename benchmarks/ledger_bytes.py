"""The ledger space that stored content takes in a year (transactions, events and state), as a share of its size.

A segment is put with real receipts and renewed monthly for a year. The per-epoch transactions of nodes and witnesses are
excluded: they grow with the network, not with the content. Small puts that a home's daemon sends together form one segment
(benchmarks/posts.py counts what a real daemon sends). Further puts are timed: each host's CPU, including signatures. `python -m
benchmarks ledger-bytes`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from statistics import median
from time import process_time
from typing import Final

from msgspec.structs import replace

from benchmarks.rows import Row
from dds.ledger import rent
from dds.ledger.events import Event
from dds.ledger.genesis import GenesisAccount, GenesisNode, GenesisOperator, apply_genesis, new_genesis
from dds.ledger.machine import Context, apply_block
from dds.ledger.params import Params
from dds.ledger.records import ACCOUNTS, RESERVATIONS, contract_id, reservation_id
from dds.ledger.rules.witnesses import committee_of
from dds.ledger.state import State
from dds.primitives.hashing import sha256
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.primitives.units import KIB, MIB
from dds.wire.codec import encode
from dds.wire.ledger import (
    AnyBody,
    OpenContract,
    RegisterSegments,
    Reserve,
    SegmentEntry,
    StripeRun,
    WitnessReport,
    sign_tx,
    stripes_hash,
)
from dds.wire.receipts import RECEIPT_VERSION, Receipt, sign_receipt

NODES: Final = 20
TERM: Final = 30  # epochs of a day each
YEAR: Final = 365
MORE: Final = 25  # further puts, for timing
DAY_MS: Final = 24 * 3_600_000
NETWORK: Final = "bytes"
EVENT_ROW_BYTES: Final = 300  # file growth per event beyond its own bytes: its row and its indexes
POST_ROW_BYTES: Final = 64  # an upper bound on a block's row in a segment index
CASES: Final = (  # name, content bytes, stripes, target share
    ("a segment of 10 MiB", 10 * MIB, (StripeRun(1, 10, 6, MIB),), 0.002),
    ("a post of 4 KiB, put alone", 4 * KIB, (StripeRun(1, 10, 6, 412),), None),
    *(
        (
            f"{posts} posts of 4 KiB together",
            posts * 4 * KIB,
            (StripeRun(1, 10, 6, posts * (4 * KIB + POST_ROW_BYTES) // 10),),
            most,
        )
        for posts, most in ((10, None), (200, 0.02), (1_900, 0.02))
    ),
)


def run() -> Iterator[Row]:
    for name, size, stripes, most in CASES:
        ledger = Ledger()
        ledger.open()
        ledger.store(stripes)
        put = ledger.log
        ledger.log = 0
        for _ in range(YEAR):
            ledger.day()
        each = ledger.log + ledger.state_bytes()
        yield Row(f"ledger: putting {name}", put / KIB, "KiB")
        yield Row("ledger: keeping it for a year, and its state", each / KIB, "KiB")
        share = (put + each) / size
        aim = () if most is None else (100 * most, share / most, 1.0)
        yield Row(f"ledger: {name}, of its bytes in a year", 100 * share, "%", *aim)
        yield Row("ledger: applying such a put", median(ledger.applying_ms(stripes)), "ms")


@dataclass
class Ledger:
    """An in-memory ledger on which every node passes every audit."""

    log: int = 0  # bytes of transactions and events about segments
    base: dict[bytes, bytes] = field(default_factory=dict)
    day_number: int = 0
    applied_s: float = 0.0  # CPU of all transactions

    def __post_init__(self) -> None:
        self.keys = [SigningKey(sha256(b"%d" % number)) for number in range(NODES)]
        self.anna = SigningKey(sha256(b"anna"))
        names = [(at, key.public) for at, key in enumerate(self.keys)]
        nodes = tuple(
            GenesisNode(name, name, name, ("ssn", "witness"), f"r{at % 5}", f"s{at}", 1 << 40, 1_000, 10**6, 9 * TOKEN)
            for at, name in names
        )
        self.genesis = new_genesis(
            NETWORK,
            replace(Params(), epoch_ms=DAY_MS),
            (GenesisAccount(self.anna.public, 1_000 * TOKEN),),
            tuple(GenesisOperator(key.public, 200 * TOKEN, ()) for key in self.keys),
            nodes,
        )
        self.state = State(self.base)
        apply_genesis(self.state, self.genesis)
        self.keep()

    def keep(self) -> None:
        for key, value in self.state.changes().items():
            if value is None:
                self.base.pop(key, None)
            else:
                self.base[key] = value
        self.state.committed()

    def send(self, key: SigningKey, body: AnyBody) -> int:
        """Apply a transaction; return its size plus that of its events."""
        account = self.state.find(ACCOUNTS, key.public)
        raw = sign_tx(key, self.state.chain.network, account.nonce if account else 0, body)
        began = process_time()
        (result,) = apply_block(self.state, [raw], self.context()).results
        self.applied_s += process_time() - began
        assert result.ok, (result.code, result.message)
        self.keep()
        return len(raw) + sizes(result.events)

    def context(self) -> Context:
        return Context(1, self.day_number * DAY_MS)

    def open(self) -> None:
        self.send(self.anna, OpenContract("standard", 10, 6, TERM, 10**6, 500 * TOKEN))

    def store(self, stripes: Sequence[StripeRun], number: int = 0) -> None:
        contract, segment = contract_id(self.anna.public, "standard"), segment_id(number)
        most = rent.stripes_bytes(stripes, 0)
        self.log += self.send(self.anna, Reserve(contract, 1, rent.width(stripes), 6, most))
        name = reservation_id(contract, number)
        found = self.state.find(RESERVATIONS, name)
        assert found is not None
        receipts = [
            sign_receipt(
                self.keys[node],
                Receipt(
                    RECEIPT_VERSION, NETWORK, name + stripes_hash(stripes), segment, sha256(b"root"), index,
                    self.keys[node].public, rent.stripes_bytes(stripes, index), rent.leaf_count(stripes, index), 0,
                ),
            )
            for index, node in enumerate(found.chosen)
        ]  # fmt: skip
        entry = SegmentEntry(name, segment, sha256(b"root"), sha256(b"record"), list(stripes), receipts)
        self.log += self.send(self.anna, RegisterSegments([entry]))

    def applying_ms(self, stripes: Sequence[StripeRun]) -> Iterator[float]:
        for number in range(1, MORE + 1):
            before = self.applied_s
            self.store(stripes, number)
            yield (self.applied_s - before) * 1000

    def day(self) -> None:
        everybody = ((1 << NODES) - 1).to_bytes((NODES + 7) // 8, "little")
        for witness in committee_of(self.state, self.day_number):
            self.send(self.keys[witness], WitnessReport(self.day_number, everybody, [], b"", b""))
        self.day_number += 1
        events = apply_block(self.state, [], self.context()).events
        self.log += sizes([event for event in events if event.segment])
        self.keep()

    def state_bytes(self) -> int:
        """The size of the state entries that exist for the segment."""
        return sum(len(key) + len(value) for key, value in self.base.items() if segment_id(0) in key + value)


def segment_id(number: int) -> bytes:
    return sha256(b"segment %d" % number)


def sizes(events: Sequence[Event]) -> int:
    return sum(len(encode(event)) + EVENT_ROW_BYTES for event in events)
