"""What a lookup has shown: present, absent or unknown. Only a node's own "not found" is evidence of absence.

A refusal, a traffic cap, overload, a timeout, a demand for payment and a disk error are all unknown. No I/O.
Source: docs/spec/reading.md, "Present, absent or unknown".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final, Generic, NoReturn, TypeVar

from dds.primitives.errors import DDSError, NotEnoughFragments, NotFoundError, PeerRefused
from dds.primitives.ids import NodeID

T = TypeVar("T")
SILENT_SHARE_MAX: Final = 8  # without a ledger, one in this many nodes may be unreachable although something counts as absent


class Presence(Enum):
    PRESENT = "present"
    ABSENT = "absent"
    UNKNOWN = "unknown"

    def __bool__(self) -> NoReturn:
        raise TypeError("a lookup has three results: compare it with one")


@dataclass(frozen=True, slots=True)
class Lookup(Generic[T]):
    """A head, a log or an entry of the ledger. With a `doubt`, `seen` is only the best that is known."""

    seen: T | None = None
    doubt: DDSError | None = None

    def __bool__(self) -> NoReturn:
        raise TypeError("a lookup has three results: compare its presence with one")

    @property
    def presence(self) -> Presence:
        if self.doubt is not None:
            return Presence.UNKNOWN
        return Presence.ABSENT if self.seen is None else Presence.PRESENT

    def certain(self) -> T | None:
        """Return what is present, or None if it is absent. Raises the doubt if that is unknown."""
        if self.doubt is not None:
            raise self.doubt
        return self.seen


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


def after_poll(asked: int, silent: int, width: int = 1) -> Presence:
    """Judge a head or log that no node claims, on a network without a ledger. `width`: how many holders it would have."""
    may_hide_it = silent >= width and silent > asked // SILENT_SHARE_MAX
    return Presence.UNKNOWN if may_hide_it or 2 * silent >= asked else Presence.ABSENT


def at_least(needed: int, parts: Iterable[Presence]) -> Presence:
    """The presence of something that takes `needed` of these parts."""
    found = list(parts)
    present = found.count(Presence.PRESENT)
    if present >= needed:
        return Presence.PRESENT
    return Presence.UNKNOWN if present + found.count(Presence.UNKNOWN) >= needed else Presence.ABSENT
