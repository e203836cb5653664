"""The query of head and log requests, and the holder's standing in the reply. Source: docs/spec/heads.md, "Who counts"."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from dds.primitives.errors import InputError, UnsupportedVersion
from dds.primitives.ids import ID_BYTES
from dds.primitives.units import N_MAX
from dds.wire.codec import UPGRADE_HINT, Message

UNDATED: Final = -1
ROOTS_MAX: Final = 4
END_DIGITS_MAX: Final = 19

Root = Annotated[bytes, Meta(max_length=ID_BYTES)]
Count = Annotated[int, Meta(ge=0, le=N_MAX)]


class Seat(Message, frozen=True):
    """The encoding in which a node last had a vote. Blank without a ledger, or if the replica was stored without one."""

    root: Root = b""  # of the anchor's encoding
    epoch: int = UNDATED  # when the ledger registered that encoding; an original holder learns it later
    share: Count = 0
    width: Count = 0
    quorum: Count = 0  # the read quorum of that encoding


class Standing(Message, frozen=True):
    is_sure: bool = False  # it has lost nothing since it compared with the others, or since the anchor was first stored
    is_retired: bool = False  # it knows that it has been replaced
    seat: Seat | None = None  # None: it never had a vote, or has lost its file
    roots: Annotated[tuple[Root, ...], Meta(max_length=ROOTS_MAX)] = ()  # of its shares, including those in the trash


class Query(NamedTuple):
    compare: bool = False  # the holder must compare with the others before it answers
    seal: bool = False  # the sender is a new holder, and is about to copy
    end: int | None = None  # where the log's writer believes that the log ends
    propose: bool = False  # the head's record is a writer's second round, not a copy

    @property
    def text(self) -> str:
        flags = ["standing", *(name for name in ("compare", "seal", "propose") if getattr(self, name))]
        return "?" + "&".join([*flags, *([] if self.end is None else [f"end={self.end}"])])


def parse_query(fields: Mapping[str, str]) -> Query:
    """
    Raises:
        InputError. UnsupportedVersion: the sender would not read the standing, and so would count a holder that has no vote.
    """
    if "standing" not in fields:
        raise UnsupportedVersion("this node serves heads and logs only to a newer dds", hint=UPGRADE_HINT)
    end = fields.get("end")
    if end is not None and not (end.isascii() and end.isdigit() and len(end) <= END_DIGITS_MAX):
        raise InputError("the end of a log must be a position")
    return Query("compare" in fields, "seal" in fields, None if end is None else int(end), "propose" in fields)
