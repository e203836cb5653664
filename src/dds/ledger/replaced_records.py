"""The encodings that a working key has replaced. Source: docs/spec/keys.md, "Replaced encodings"."""

from __future__ import annotations

from dds.ledger.segment_records import Segment
from dds.wire.codec import Message


class OldEncoding(Message, frozen=True):
    """`segment` has its last holders and its sponsors' terms. Their amounts are only a record: the money is `held`."""

    segment: Segment
    account: bytes  # that replaced it
    time_ms: int
    until_clock: int  # the rent clock at which the notice ends
    held: int
    repaid_max: int  # of that, to the account: what it has prepaid for the new encoding


class Replaced(Message, frozen=True):
    encodings: tuple[OldEncoding, ...] = ()  # oldest first

    def first_since(self, account: bytes, since_ms: int) -> int | None:
        """The position of the encoding that the segment had when the key was copied; None if it still has that one."""
        return next(
            (at for at, each in enumerate(self.encodings) if each.account == account and each.time_ms >= since_ms), None
        )


def prepaid_end(segment: Segment) -> int:
    return max((each.prepaid_end for each in segment.sponsors), default=0)
