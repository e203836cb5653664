"""`dds repair status` and `dds repair explain`: the repair queue, why a repair waits, and which node is scheduled for it."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from dds.apps.cli.common.health_words import HEALTH_WORDS
from dds.apps.cli.common.links import typed_names
from dds.apps.cli.common.session import Session, fields, with_client
from dds.apps.cli.content.own_contents import any_contents, own_contents
from dds.client import name_uses
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.ids import SegmentID, id_text, parse_id
from dds.primitives.node_names import node_label
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dds.client.maintenance.repair.results import ExplainedSegment
    from dds.client.session import ClientSession
    from dds.primitives.cid import CID
    from dds.storage.node_state.repair_state import Outcome, RepairNotes, Waiting

LINES_MAX: Final = 10  # of each kind; --json has more


def show_status(session: Session) -> None:
    """Show the last saved state of the home's daemon and node, without using the network."""
    from dds.apps.cli.common.node_home import node_home
    from dds.storage.node_state.repair_state import load_repair_notes

    home, node = session.open_home(), None
    with suppress(ConfigError):  # the home has no node
        node = node_home(session).repairs_file
    found = {
        "home": load_repair_notes(home.repairs_file)
        if home.repairs_file != node
        else None,  # in a node's directory they are one file
        "node": None if node is None else load_repair_notes(node),
    }
    said = [line for who, notes in found.items() if notes is not None for line in _status_lines(who, notes)]
    data = {who: None if notes is None else fields(notes) for who, notes in found.items()}
    session.result(
        data, said or ["no repair status yet: neither the daemon nor a paid node of this home has run a health check"]
    )


def _status_lines(who: str, notes: RepairNotes) -> list[str]:
    from dds.runtime.dates import date_text

    health = ", ".join(f"{count:,} {HEALTH_WORDS.get(name, name)}" for name, count in notes.health.items() if count) or "none"
    lines = [f"{who}, {date_text(notes.at_ms)}: segments: {health}; {notes.queued:,} to repair"]
    lines += [_waiting_line(each) for each in notes.waiting[:LINES_MAX]]
    return [*lines, *(_outcome_line(each) for each in notes.outcomes[:LINES_MAX])]


def _waiting_line(each: Waiting) -> str:
    return f"  {id_text(each.segment_id)} {HEALTH_WORDS.get(each.urgency, each.urgency)}" + (
        f": {each.problem}" if each.problem else ""
    )


def _outcome_line(each: Outcome) -> str:
    from dds.runtime.dates import date_text

    made = f"{each.made} fragment{'' if each.made == 1 else 's'} rebuilt, read {human_bytes(each.read_bytes)}"
    said = f"{made}, sent {human_bytes(each.written_bytes)} in {each.took_ms / 1000:.1f} s"
    return f"  {date_text(each.at_ms)} {id_text(each.segment_id)}: {said}" + (f"; {each.problem}" if each.problem else "")


def show_reasons(session: Session, named: Sequence[str], *, everything: bool) -> None:
    if everything == bool(named):
        raise InputError("give either the objects to explain or --all", hint="for example: dds repair explain CONTENTID")
    segments, contents = _sorted_out(session, named)
    if everything:
        contents = own_contents(session, [], everything=True)

    async def work(client: ClientSession) -> list[ExplainedSegment]:
        return await client.explain_repair(contents, segments)

    found = with_client(session, work)
    session.result({"segments": [fields(each) for each in found]}, [line for each in found for line in _reason_lines(each)])


def _sorted_out(session: Session, named: Sequence[str]) -> tuple[list[SegmentID], list[CID]]:
    """Split arguments into segment ids and objects. A name that parses as a segment id counts as one."""
    segments, others = [], []
    for text in named:
        try:
            segments.append(SegmentID(parse_id(text)))
        except InputError:
            others.append(text)
    return segments, any_contents(session, typed_names(session, others, name_uses.ALL_OBJECTS), sites=True)


def _reason_lines(each: ExplainedSegment) -> list[str]:
    from dds.runtime.dates import date_text

    there = "" if each.live is None else f", {each.live} of {each.fragments} fragments available, {each.needed} needed"
    lines = [f"{id_text(each.segment)}: {HEALTH_WORDS.get(each.health, each.health)}{there}", f"  {each.why}"]
    if each.repairer is not None and each.until_ms is not None:
        repairer = node_label(each.repairer, each.repairer_name, whole=True)
        lines.append(f"  the scheduled repairer is {repairer} until {date_text(each.until_ms)}")
    return lines
