"""Re-derives a segment's assignments by replaying the ledger and repeating its node selections.

Checks that the holders follow from the original selection and each later one, allowing for spares. Candidates, weights, beacon
and seed come from the replayed state, not from the ledger host.

Source: docs/spec/placement.md, "Explaining a selection".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Final

import msgspec

from dds.apps.cli.ledgers.ledger_replay import Copy
from dds.ledger.faults import Refused
from dds.ledger.genesis import GENESIS_BYTES_MAX, Genesis
from dds.ledger.machine import MISTAKES, TxResult
from dds.ledger.records import CONTRACTS, SEGMENTS, Assignment, Holding, Segment, reservation_id
from dds.ledger.rules.funding import Buyer
from dds.ledger.rules.rebalancing import rebalanced
from dds.ledger.rules.recovery import CLAIMED
from dds.ledger.rules.reservations import redrawn, reservations_drawn
from dds.ledger.rules.room_moves import widening_begun
from dds.ledger.rules.succession import handed_over
from dds.ledger.rules.tiering import move_begun
from dds.ledger.state import State
from dds.placement.explain import Drawing, redo
from dds.primitives.errors import FormatError, InputError, NotFoundError
from dds.primitives.ids import ID_BYTES, NodeID, id_text
from dds.wire.codec import decode, in_words
from dds.wire.ledger import (
    BeginMove,
    FinishMove,
    HandOver,
    Pay,
    Rebalance,
    Redraw,
    Reencode,
    RegisterSegments,
    Reserve,
    Tx,
    WidenRoom,
    open_tx,
)
from dds.wire.ledger_api import BlockReply
from dds.wire.receipts import open_receipt
from dds.wire.seal import plain_name

LINE_BYTES_MAX: Final = 64 << 20  # the first line of an export has the genesis in hex, at twice its size
Hex = Annotated[str, msgspec.Meta(pattern="^([0-9a-f][0-9a-f])*$")]


@dataclass(frozen=True, slots=True)
class Drawn:
    """One node selection for a segment."""

    number: int  # 0 for the reservation's; r for the r-th later one
    height: int
    epoch: int
    indices: tuple[int, ...]
    drawing: Drawing


@dataclass(frozen=True, slots=True)
class Seat:
    """One index of a segment: its holder, and how it was chosen."""

    index: int
    node: NodeID | None
    state: str
    draw: int
    how: str
    follows: bool = True  # whether the holder follows from the selections


@dataclass(frozen=True, slots=True)
class Derived:
    """A segment's node selections, and whether its assignments follow from them."""

    segment_id: bytes
    segment: Segment
    draws: tuple[Drawn, ...]
    seats: tuple[Seat, ...]
    problems: tuple[str, ...]


@dataclass(slots=True)
class DrawWatch:
    """Records some segments' node selections during a replay. `wanted` maps each segment id to its reservation."""

    wanted: Mapping[bytes, bytes]
    draws: dict[bytes, list[Drawn]] = field(default_factory=dict)  # by segment id
    claims: set[tuple[bytes, int, int]] = field(default_factory=set)  # segment, index and node
    _maybe: list[tuple[bytes, Drawn]] = field(default_factory=list)  # from the transaction being applied

    def before(self, state: State, tx: Tx, height: int) -> None:
        try:
            match tx.body:
                case (Reserve() as reserve) | Pay(Reserve() as reserve):
                    self._maybe = list(self._reserved(state, tx, reserve, height))
                case Redraw(segment_id) | HandOver(segment_id) | Rebalance(segment_id) if segment_id in self.wanted:
                    self._maybe = list(self._redrawn(state, tx, tx.body, height))
                case BeginMove(segment_id=segment_id) | WidenRoom(segment_id=segment_id) if segment_id in self.wanted:
                    if isinstance(tx.body, WidenRoom):
                        lease, drawing = widening_begun(state, tx, tx.body, explained=True)
                    else:
                        lease, drawing = move_begun(state, tx, tx.body, explained=True)
                    drawn = Drawn(0, height, state.epoch, tuple(range(len(drawing.found.chosen))), drawing)
                    self._maybe = [(segment_id, drawn)] if lease == self.wanted[segment_id] else []
                case _:
                    self._maybe = []
        except (Refused, *MISTAKES):  # then the transaction itself is refused too
            self._maybe = []
        finally:
            state.drop()

    def after(self, result: TxResult) -> None:
        self.claims.update((each.segment, each.index, each.node) for each in result.events if each.detail == CLAIMED)
        for segment_id, drawn in self._maybe if result.ok else ():
            self.draws.setdefault(segment_id, []).append(drawn)

    def _reserved(self, state: State, tx: Tx, body: Reserve, height: int) -> Iterator[tuple[bytes, Drawn]]:
        contract = state.find(CONTRACTS, body.contract)
        counters = range(0) if contract is None else range(contract.reservations, contract.reservations + body.count)
        made = {reservation_id(body.contract, counter) for counter in counters}
        if made.isdisjoint(self.wanted.values()):
            return
        buyer = Buyer(tx.sender, tx.body) if isinstance(tx.body, Pay) else None
        drawings = reservations_drawn(state, tx, body, explained=True, buyer=buyer)
        for segment_id, reservation in self.wanted.items():
            if reservation in drawings:
                yield segment_id, Drawn(0, height, state.epoch, tuple(range(body.width)), drawings[reservation])

    def _redrawn(self, state: State, tx: Tx, body: Redraw | HandOver | Rebalance, height: int) -> Iterator[tuple[bytes, Drawn]]:
        segment = state.find(SEGMENTS, body.segment_id)
        if segment is not None and segment.reservation == self.wanted[body.segment_id]:
            if isinstance(body, Redraw):
                drawing = redrawn(state, tx, body, explained=True)
            elif isinstance(body, Rebalance):
                drawing = rebalanced(state, tx, body, explained=True)
            else:
                drawing = handed_over(state, tx, body, explained=True)
            yield body.segment_id, Drawn(segment.redraws + 1, height, state.epoch, tuple(body.indices), drawing)


def derive(copy: Copy, watch: DrawWatch, segment_id: bytes) -> Derived:
    """Compare a segment's assignments in the fully replayed `copy` with the result of its node selections.

    Raises:
        NotFoundError: the ledger has no such segment any more.
    """
    said = copy.state.find(SEGMENTS, segment_id)
    if said is None:
        raise NotFoundError(f"the ledger has no segment {id_text(segment_id)} at height {copy.height}")
    draws = tuple(watch.draws.get(segment_id, ()))
    problems: list[str] = []
    if not draws or draws[0].number:
        problems.append("no block contains the segment's reservation")
    problems += [
        f"repeating selection {each.number} gives different nodes" for each in draws if redo(each.drawing) != each.drawing.found
    ]
    numbers = {each.node for each in said.assignments if each.state != Holding.FREED}
    nodes = {number: NodeID(copy.state.node(number).node_id) for number in numbers}
    seats = tuple(
        _seat(index, each, nodes, draws, (segment_id, index, each.node) in watch.claims)
        for index, each in enumerate(said.assignments)
    )
    problems += [f"index {seat.index}: {seat.how}" for seat in seats if not seat.follows]
    return Derived(segment_id, said, draws, seats, tuple(problems))


def _seat(index: int, held: Assignment, nodes: Mapping[int, NodeID], draws: Sequence[Drawn], is_claimed: bool) -> Seat:
    state = Holding(held.state).name.lower()
    if held.state == Holding.FREED:
        return Seat(index, None, state, held.draw, "unassigned: waiting for a new node to be selected")
    node = nodes[held.node]
    drawn = next((each for each in draws if each.number == held.draw and index in each.indices), None)
    if drawn is None and is_claimed:
        return Seat(index, node, state, held.draw, CLAIMED)
    if drawn is None:
        return Seat(index, node, state, held.draw, f"held by {id_text(node)} without a node selection", follows=False)
    found = drawn.drawing.found
    due = found.chosen[drawn.indices.index(index)]
    if node == due:
        return Seat(index, node, state, held.draw, "as drawn" if not held.draw else f"as drawn by redraw {held.draw}")
    missed = f"selected node {id_text(due)[:12]} did not accept it"
    if held.draw == 0 and node in found.spares:
        return Seat(index, node, state, 0, f"{missed}; spare {found.spares.index(node)} stands in")
    if held.draw == 0 and node in found.chosen:
        return Seat(index, node, state, 0, f"{missed}; the node selected for index {found.chosen.index(node)} stands in")
    return Seat(index, node, state, held.draw, f"held by {id_text(node)}, but {id_text(due)} was selected", follows=False)


# -- from a file ------------------------------------------------------------------------------------------------------------


class _ExportedTx(msgspec.Struct, frozen=True):
    raw: Hex
    code: str


class _ExportedBlock(msgspec.Struct, frozen=True):
    height: int
    time_ms: int
    root: Hex
    txs: tuple[_ExportedTx, ...]
    genesis: Hex = ""


@dataclass(frozen=True, slots=True)
class Exported:
    """A file that `dds ledger export` wrote; read again for each pass, a line at a time."""

    path: Path

    def genesis(self) -> Genesis:
        """
        Raises:
            InputError: the file does not begin with it.
        """
        first = next(self._lines(), None)
        if first is None or not first.genesis:
            raise InputError(
                f"{self.path} does not begin with a genesis", hint="export it again with: dds ledger export FILE --force"
            )
        try:
            return decode(bytes.fromhex(first.genesis), Genesis, max_bytes=GENESIS_BYTES_MAX)
        except FormatError as error:
            raise InputError(f"{self.path}: invalid genesis: {error.message}") from None

    def blocks(self) -> Iterator[BlockReply]:
        """
        Raises:
            InputError: a line is not a block.
        """
        for line in self._lines():
            raws = tuple(bytes.fromhex(each.raw) for each in line.txs)
            yield BlockReply(line.height, line.time_ms, bytes.fromhex(line.root), raws, tuple(each.code for each in line.txs))

    def _lines(self) -> Iterator[_ExportedBlock]:
        decoder = msgspec.json.Decoder(_ExportedBlock)
        try:
            with self.path.open("rb") as file:
                number = 0
                while line := file.readline(LINE_BYTES_MAX):
                    number += 1
                    yield decoder.decode(line)
        except OSError as error:
            raise InputError(f"cannot read {self.path}: {error.strerror}") from None
        except msgspec.DecodeError as error:
            raise InputError(f"{self.path}, line {number}: not a ledger block: {in_words(error)}") from None


def last_reservations(blocks: Iterable[BlockReply], network: str, wanted: Sequence[bytes]) -> dict[bytes, bytes]:
    """Map each segment registered in these blocks to its latest reservation."""
    found: dict[bytes, bytes] = {}
    for block in blocks:
        for raw, code in zip(block.txs, block.codes, strict=True):
            if not code and any(segment_id in raw for segment_id in wanted):
                found |= {segment_id: made for segment_id, made in _registered(raw, network) if segment_id in wanted}
    return found


def _registered(raw: bytes, network: str) -> list[tuple[bytes, bytes]]:
    """The segments that a transaction registers, each with its reservation or lease."""
    try:
        body = open_tx(raw, network).body
        if isinstance(body, FinishMove):
            return [
                (body.segment_id, open_receipt(each, plain_name(network)).contract[:ID_BYTES]) for each in body.receipts[:1]
            ]
    except FormatError:
        return []  # the replay will report it
    match body.purchase if isinstance(body, Pay) else body:
        case RegisterSegments(entries):
            return [(entry.segment_id, entry.reservation) for entry in entries]
        case Reencode(entry):
            return [(entry.segment_id, entry.reservation)]
        case _:
            return []
