"""Decides which versions of a history are written without being asked for, and what they are called. No I/O.

Source: docs/spec/reading.md, "Getting everything".
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import IntEnum

from dds.client.own_names import NamedVersion, of_history
from dds.primitives.cid import CID
from dds.protocol.held_versions import last_good, open_suspicions, precedes_damage
from dds.protocol.histories import History, Version, histories_of, source_text
from dds.runtime.dates import iso_text


class Rank(IntEnum):
    """The order in which items are written."""

    LATEST = 0  # of its source; also whatever has no versions
    LAST_GOOD = 1
    OLDER = 2  # only on request, or in place of one that cannot be read


@dataclass(frozen=True, slots=True)
class Choice:
    rank: Rank = Rank.LATEST
    tag: str = ""  # is added to its name
    what: str = ""  # explains the tag of a version that nobody has asked for
    warning: str = ""
    earlier: tuple[CID, ...] = ()  # the versions that can stand in for it, the best first
    records: tuple[dict[str, str], ...] = ()  # for the index: each version that the object is, the oldest first


def choose_versions(versions: Iterable[Version]) -> dict[tuple[str, CID], Choice]:
    """By name and object. An object that is several versions of a name has the best of their ranks."""
    chosen: dict[tuple[str, CID], Choice] = {}
    for history in histories_of(versions):
        for version, choice in _choose(history).items():
            key = version.note.name, version.content
            other = chosen.get(key, Choice(Rank.OLDER))
            best = other if key in chosen and other.rank <= choice.rank else choice
            chosen[key] = replace(best, records=choice.records + other.records)
    return chosen


def _choose(history: History) -> dict[Version, Choice]:
    named = of_history(history)
    facts = dict(zip(history.versions, named.versions, strict=True))

    def tag(version: Version, *words: str) -> str:
        label = history.label.removeprefix(history.name)
        return label + "~" + "-".join(filter(None, [*words, iso_text(version.note.put_ms).replace(":", "")]))

    last_goods = {last_good(history, each) for each in open_suspicions(history)}

    def held(version: Version) -> Choice:
        what = f"the version of {history.label} from {named.time_text(facts[version])}"
        if version in last_goods or not named.warning(facts[version]):
            return Choice(Rank.LAST_GOOD, tag(version, "last-good"), f"{what}, the last before a suspicious one")
        return Choice(Rank.LAST_GOOD, tag(version, "held"), f"{what}, which may be damaged too")

    chosen = {each: Choice(Rank.OLDER, tag(each)) for each in history.versions}
    # Every hold counts: the files that were added between two bad nights are only in the later one.
    chosen |= {each: held(each) for each in history.versions if precedes_damage(each.note)}
    for last in history.last_versions:
        earlier = history.earlier(last)
        choice = Choice(warning=named.warning(facts[last]), earlier=tuple(each.content for each in earlier))
        if last != history.newest:
            source = history.source_of(last.note)
            what = f"the last version of {history.label} from {source_text(source)}"
            choice = replace(choice, tag=tag(last, "from", source.machine), what=what)
        chosen[last] = choice
        if choice.warning:
            goods = [each for each in earlier if facts[each].held]
            goods += [each for each in earlier if facts[last].doubt and not facts[each].doubt]
            chosen |= {each: held(each) for each in goods[:1] if chosen[each].rank == Rank.OLDER}
    return {each: replace(choice, records=(_record(history, each, facts[each]),)) for each, choice in chosen.items()}


def _record(history: History, version: Version, facts: NamedVersion) -> dict[str, str]:
    source = history.source_of(version.note)
    origin = {"machine": source.machine, "source": os.fsdecode(source.path)}
    state = {"doubt": facts.doubt, "partial": facts.partial, "held": facts.held}
    return {"history": history.id.hex(), "date": iso_text(facts.put_ms), **origin, **state}
