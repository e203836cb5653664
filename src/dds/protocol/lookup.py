"""What a lookup has shown: present, absent or unknown. Only a node's own "not found" is evidence of absence.

A refusal, a traffic cap, overload, a timeout, a demand for payment and a disk error are all unknown. No I/O.
Source: docs/spec/reading.md, "Present, absent or unknown".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from enum import Enum
from typing import NoReturn

from dds.primitives.errors import DDSError, NotEnoughFragments, NotFoundError, PeerRefused
from dds.primitives.ids import NodeID


class Presence(Enum):
    PRESENT = "present"
    ABSENT = "absent"
    UNKNOWN = "unknown"

    def __bool__(self) -> NoReturn:
        raise TypeError("a lookup has three results: compare it with one")


def after_failure(error: DDSError) -> Presence:
    """What a failed request to one node, or a failed read from the network, says about the data."""
    match error:
        case PeerRefused():
            is_absent = error.remote_code == NotFoundError.code
        case NotEnoughFragments():
            is_absent = error.fields.get("unknown") == 0
        case _:
            is_absent = isinstance(error, NotFoundError)
    return Presence.ABSENT if is_absent else Presence.UNKNOWN


def after_search(
    answers: Mapping[NodeID, Presence], remembered: Collection[NodeID], likely: Collection[NodeID], refusing: Collection[NodeID]
) -> Presence:
    """Judge a search that did not find what it wanted. `likely`: the holders that others have named.

    This suffices for a reader. Some nodes are always offline, and one faulty node must not turn every miss into an outage.
    """
    unknown = {node for node, answer in answers.items() if answer is Presence.UNKNOWN}
    heard = answers.keys() - unknown
    holders = {*remembered, *likely}
    if 2 * len(unknown) > len(answers) or (remembered and heard.isdisjoint(remembered)):
        return Presence.UNKNOWN
    suspects = unknown & holders.union(refusing)
    return Presence.UNKNOWN if len(suspects) > max(1, len(heard & holders)) else Presence.ABSENT


def at_least(needed: int, parts: Iterable[Presence]) -> Presence:
    """The presence of something that takes `needed` of these parts."""
    found = list(parts)
    present = found.count(Presence.PRESENT)
    if present >= needed:
        return Presence.PRESENT
    return Presence.UNKNOWN if present + found.count(Presence.UNKNOWN) >= needed else Presence.ABSENT
