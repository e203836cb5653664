"""`dds placement`: re-derive from public data why a segment is stored on its nodes.

`explain` replays the ledger from a checkpoint before the node selection and repeats the selection (placement_replay.py).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
from dds.apps.cli.common.ledger_text import facts, table
from dds.apps.cli.common.links import find_link, typed_name
from dds.apps.cli.common.session import Session, command, fields, group, with_client
from dds.client import name_uses
from dds.primitives.cid import CID
from dds.primitives.errors import InputError, IntegrityError, NotFoundError
from dds.primitives.ids import ID_TEXT_CHARS, id_text, parse_id
from dds.primitives.node_names import node_label

if TYPE_CHECKING:
    from dds.apps.cli.ledgers.ledger_replay import Copy
    from dds.apps.cli.ledgers.placement_replay import Derived, Drawn, Seat
    from dds.client.results import SegmentStat
    from dds.client.session import ClientSession
    from dds.placement.explain import Explanation, NodePlace

SHORT_CHARS: Final = 12
NOBODY_ELSE: Final = "no other nodes: every node was selected or is a spare"


def app() -> typer.Typer:
    """The `placement` group."""
    made = group("placement", "Show which nodes hold content, and why.")
    command(made)(explain)
    return made


def explain(
    session: Session,
    what: Annotated[
        str, typer.Argument(metavar="SEGMENT|CONTENTID", help="A segment ID, or a ContentID or name for all of its segments.")
    ],
    source: Annotated[
        Path | None,
        typer.Option(
            "--from", metavar="FILE", help="Read blocks from a file written by 'dds ledger export' instead of the ledger."
        ),
    ] = None,
    everyone: Annotated[
        bool, typer.Option("--all", help="List every node that was not selected, instead of counts by reason.")
    ] = False,
) -> None:
    """Show and verify how a segment's nodes were selected.

    Repeats the selection from the ledger's blocks. Exits with status 5 if the ledger records different nodes.
    """
    segments = _segments(session, what)
    derived, names = _derive_from_file(source, segments) if source is not None else _derive_from_host(session, segments)
    for each in derived:
        held = {id_text(seat.node): names[seat.node] for seat in each.seats if seat.node is not None and seat.node in names}
        session.result({**document(each, everyone=everyone), "node_names": held}, describe(each, names, everyone=everyone))
    problems = [problem for each in derived for problem in each.problems]
    if problems:
        raise IntegrityError(
            f"the assignments do not follow from the ledger's blocks: {problems[0]}",
            hint="do not trust this ledger host; save its blocks as evidence: dds ledger export FILE",
            problems=problems,
        )


# -- arguments --------------------------------------------------------------------------------------------------------------


def _segments(session: Session, what: str) -> list[bytes]:
    """Return the named segment's id, or those of the named object."""
    if len(what) == ID_TEXT_CHARS:
        return [parse_id(what, "segment")]
    return [each.segment for each in _stats(session, _content(session, what))]


def _content(session: Session, what: str) -> CID:
    link = find_link(session, typed_name(session, what, name_uses.ONE_OBJECT))
    if link.path.strip("/"):
        raise InputError("only a whole object has a placement, not a path inside it", hint="remove the path")
    return link.cid


def _stats(session: Session, content: CID) -> list[SegmentStat]:
    async def work(client: ClientSession) -> list[SegmentStat]:
        return (await client.stat(content)).segments

    return with_client(session, work)


# -- replaying the ledger ---------------------------------------------------------------------------------------------------


def _derive_from_host(session: Session, segments: Sequence[bytes]) -> tuple[list[Derived], dict[bytes, str]]:
    """
    Raises:
        NotFoundError: the ledger has no such segment.
        IntegrityError: its blocks fail verification.
    """
    from dds.apps.cli.ledgers.ledger_blocks import block_progress, blocks_to, copy_before
    from dds.apps.cli.ledgers.placement_replay import DrawWatch
    from dds.ledger.records import SEGMENTS

    async def work(desk: LedgerSession) -> tuple[list[Derived], dict[bytes, str]]:
        found = await desk.find_many(SEGMENTS, segments)
        wanted = {name: segment.reservation for name, segment in zip(segments, found, strict=True) if segment is not None}
        _insist_all(segments, wanted)
        watch = DrawWatch(wanted)
        registered = min(segment.registered_epoch for segment in found if segment is not None)
        copy = await copy_before(desk, await _height_before(desk, registered), watch)
        head = await desk.client.head()
        with block_progress(session, head.height) as report:
            async for block in blocks_to(desk, head.height, copy.height + 1):
                if not copy.apply(block):
                    break
                report(copy.height)
        if not copy.problems and copy.tree.root != head.root:
            copy.problems.append(f"the root at height {copy.height} is not the one that the host signed")
        return _derived(copy, watch, segments), _devnet_names(session) | _names_in(copy)

    return with_ledger(session, work)


async def _height_before(desk: LedgerSession, registered_epoch: int) -> int:
    """Return the height of the newest checkpoint from before a segment registered then was reserved; 0 if there is none."""
    params = await desk.params()
    reserved_epoch = registered_epoch - params.reservation_epochs
    offers = (await desk.client.kept()).checkpoints
    return max((offer.height for offer in offers if params.epoch_of(offer.time_ms) < reserved_epoch), default=0)


def _derive_from_file(path: Path, segments: Sequence[bytes]) -> tuple[list[Derived], dict[bytes, str]]:
    """
    Raises:
        InputError: the file is not a block export.
        NotFoundError: no block registers the segment.
        IntegrityError: the blocks fail verification.
    """
    from dds.apps.cli.ledgers.ledger_archive import Archive
    from dds.apps.cli.ledgers.placement_replay import DrawWatch, last_reservations
    from dds.ledger.genesis import hash_of
    from dds.wire.seal import seal

    archive = Archive(path)
    exported = archive.blocks
    genesis = exported.genesis()
    wanted = last_reservations(exported.blocks(), seal(genesis.network, hash_of(genesis)), segments)
    _insist_all(segments, wanted)
    watch = DrawWatch(wanted)
    copy = archive.copy(watch)
    for block in exported.blocks():
        if not copy.apply(block):
            break
    return _derived(copy, watch, segments), _names_in(copy)


def _insist_all(segments: Sequence[bytes], known: dict[bytes, bytes]) -> None:
    missing = [each for each in segments if each not in known]
    if missing:
        raise NotFoundError(
            f"the ledger has no segment {id_text(missing[0])}",
            hint="list an object's segments with: dds stat CONTENTID --verbose",
        )


def _derived(copy: Copy, watch: object, segments: Sequence[bytes]) -> list[Derived]:
    from dds.apps.cli.ledgers.placement_replay import DrawWatch, derive

    assert isinstance(watch, DrawWatch)
    if copy.problems:
        raise IntegrityError(
            f"the ledger failed verification: {copy.problems[0]}",
            hint="verify the whole ledger with: dds ledger verify",
            problems=copy.problems,
        )
    return [derive(copy, watch, each) for each in segments]


def _names_in(copy: Copy) -> dict[bytes, str]:
    from dds.ledger.records import NAMES
    from dds.ledger_client.names import shown_name

    return {each.node_id: name for each in copy.state.nodes() if (name := shown_name(copy.state.find(NAMES, each.node_id)))}


def _devnet_names(session: Session) -> dict[bytes, str]:
    """Return the node names of this home's devnet."""
    from dds.devnet.devnet import Devnet

    devnet = Devnet(session.open_home())
    return {parse_id(member.id): member.name for member in devnet.members()} if devnet.exists else {}


# -- output -----------------------------------------------------------------------------------------------------------------


def document(found: Derived, *, everyone: bool) -> dict[str, object]:
    """Build the JSON result."""
    from dds.placement.explain import explain as explain_drawing

    draws = []
    for drawn in found.draws:
        told = explain_drawing(drawn.drawing)
        made = fields(told)
        if not everyone:
            made = {name: value for name, value in made.items() if name not in ("not_drawn", "left_out")}
        made["not_chosen"] = {"drawable": len(told.not_drawn), **Counter(str(each.reason) for each in told.left_out)}
        draws.append({"draw": drawn.number, "height": drawn.height, "epoch": drawn.epoch, "indices": drawn.indices, **made})
    return {
        "segment": id_text(found.segment_id),
        "rederived": not found.problems,
        "problems": list(found.problems),
        "indices": [fields(seat) for seat in found.seats],
        "draws": draws,
    }


def describe(found: Derived, names: dict[bytes, str], *, everyone: bool) -> str:
    """Format the holders and why they were chosen, then each node selection."""
    held = [seat for seat in found.seats if seat.node is not None]
    verdict = f"re-derived: same {len(held)} nodes" if not found.problems else f"WRONG: {'; '.join(found.problems)}"
    parts = [f"segment {id_text(found.segment_id)}\n{verdict}", seat_table(found.seats, names)]
    for drawn in found.draws:
        parts.append(draw_text(drawn, names, everyone=everyone))
    return "\n\n".join(parts)


def seat_table(seats: Sequence[Seat], names: dict[bytes, str]) -> str:
    rows = [(f"{seat.index}", _name(seat.node, names) if seat.node else "nobody", seat.state, seat.how) for seat in seats]
    return table(("index", "node", "state", "how"), rows, right=(0,))


def draw_text(drawn: Drawn, names: dict[bytes, str], *, everyone: bool) -> str:
    """Format one node selection: its inputs, the chosen nodes, and why the others were not chosen."""
    from dds.placement.explain import explain as explain_drawing

    told = explain_drawing(drawn.drawing)
    title = f"reselection {drawn.number}" if drawn.number else "selection"
    rules = told.rules
    dealt = ", sampled by weight" if told.is_dealt else ""
    pairs = [
        (title, f"epoch {drawn.epoch}, block {drawn.height}, seed {told.seed.hex()}"),
        ("candidates", f"{told.candidates} {told.role} nodes of {told.candidates + len(told.left_out)}{dealt}"),
        ("limits", f"{rules.per_subnet} per subnet, {rules.per_operator} per operator, {rules.per_region} per region"),
        ("spread", f"the fullest region holds {told.region_worst}; the best possible is {told.region_aim}"),
    ]
    pairs += [("relaxed", risk.text) for risk in told.risks] or [("relaxed", "no rule")]
    rows = [_place_row(f"{index}", place, names) for index, place in zip(drawn.indices, told.chosen, strict=True)]
    rows += [_place_row(f"spare {at}", place, names) for at, place in enumerate(told.spares)]
    chosen = table(("index", "node", "region", "operator", "subnet", "weight", ""), rows, right=(5,))
    return f"{facts(pairs)}\n\n{chosen}\n\n{_others(told, names, everyone=everyone)}"


def _place_row(index: str, place: NodePlace, names: dict[bytes, str]) -> tuple[str, ...]:
    newcomer = "" if place.is_vetted else "not vetted yet"
    share = f"{place.weight_ppm / 10_000:.2f} %"
    return index, _name(place.node_id, names), place.region, _operator(place.operator), place.subnet, share, newcomer


def _others(told: Explanation, names: dict[bytes, str], *, everyone: bool) -> str:
    """List the nodes that were not chosen, each with its reason or counted by reason."""
    from dds.placement.explain import TEXTS

    if everyone:
        rows = [(_name(each.node_id, names), _not_drawn(each)) for each in told.not_drawn]
        rows += [(_name(each.node_id, names), TEXTS[each.reason]) for each in told.left_out]
        return table(("not chosen", "reason"), rows) if rows else NOBODY_ELSE
    counts = Counter(_full_text(each) for each in told.not_drawn)
    rows = [(f"{count}", f"was eligible but not selected{text}") for text, count in sorted(counts.items())]
    reasons = Counter(each.reason for each in told.left_out)
    rows += [(f"{reasons[reason]}", text) for reason, text in TEXTS.items() if reasons[reason]]
    return table(("not chosen", "reason (--all lists the nodes)"), rows, right=(0,)) if rows else NOBODY_ELSE


def _not_drawn(place: NodePlace) -> str:
    share = f"weight {place.weight_ppm / 10_000:.2f} %"
    newcomer = ", not vetted yet" if not place.is_vetted else ""
    return f"was eligible ({share}{newcomer}) but not selected{_full_text(place)}"


def _full_text(place: NodePlace) -> str:
    return f"; its {' and '.join(place.full)} reached the limit" if place.full else ""


def _name(node: bytes, names: dict[bytes, str]) -> str:
    return node_label(node, names.get(node))


def _operator(label: str) -> str:
    """A ledger's operators are accounts in hex."""
    return id_text(bytes.fromhex(label))[:SHORT_CHARS] if len(label) == 64 else label
