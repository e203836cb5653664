"""Selects discovery records from the untrusted values under a DHT key, and remembers the signers that proved reliable.

Decides which values are parsed, verified and used, and in which order. client/discovery/locate.py fetches them, and
wire/discovery.py defines the records. Source: docs/spec/discovery.md, "Choosing".

A key can be flooded with thousands of values. These rules bound the damage:

- A value that is not encrypted for the key costs one failed decryption (4 us) and is then ignored.
- A `Sieve` keeps only the newest valid record of each signer, so expired records, renewals and garbage cannot displace
  another signer's record.
- At most VALUES_MAX decrypted values are parsed, and at most VERIFICATIONS_MAX signatures checked.
- A signer's statement counts once, with its newest record that verifies. Records forged in its name are tried one per
  round, after the other signers, so that they cannot use up the verification budget.
- Signers that delivered before come first; then the newest alternate with a seeded random sample. A flood of fresh records
  takes at most half of the slots, unless it also dominates the sample.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, Generic, NamedTuple

from dds.primitives.errors import FormatError
from dds.primitives.hashing import tagged_hash
from dds.wire.discovery import (
    Claim,
    ContentProvider,
    DhtPlace,
    Kind,
    R,
    Record,
    SegmentProvider,
    is_current,
    is_signed,
    is_withdrawal,
    parse_record,
    unseal,
)

RECORDS_MAX: Final = 48  # records of one kind that are used per key
VALUES_MAX: Final = 4096
VERIFICATIONS_MAX: Final = 512  # 23 ms of work at 45 us each
SUBJECTS_REMEMBERED_MAX: Final = 1024


class Statement(NamedTuple):
    """A record's claim, without its addresses and expiry.

    A newer record only replaces those of the same statement: a node that holds a manifest may also be an edge for the same
    content, or hold two fragments of one segment.
    """

    signer: bytes
    about: str  # a content provider's kind, a segment's fragment index in decimal


def statement_of(signer: bytes, record: Record) -> Statement:
    match record:
        case ContentProvider():
            return Statement(signer, record.kind)
        case SegmentProvider():
            return Statement(signer, str(record.index))
        case _:
            return Statement(signer, "")


class Sieve:
    """Filters the values of one DHT key as they arrive.

    Keeps the newest signed, current record of each statement about the subject. A withdrawal hides the older records. `without`
    names a kind of content provider to ignore.
    """

    def __init__(
        self, place: DhtPlace, kinds: Sequence[Kind[Any]], network: str, subject: bytes, now_ms: int, *, without: str = ""
    ) -> None:
        self._place, self._network, self._subject, self._now_ms, self._without = place, network, subject, now_ms, without
        self._kinds = {kind.code: kind for kind in kinds}
        self._newest: dict[tuple[int, Statement], Claim[Any]] = {}
        self.seen = 0  # all values, valid or not

    def __len__(self) -> int:
        return len(self._newest)

    def take(self, value: bytes) -> bool:
        """Add a value; return whether it is the first valid record of its statement, and so counts as a new result."""
        self.seen += 1
        opened = unseal(self._place, value)
        kind = None if opened is None else self._kinds.get(opened[0])
        if opened is None or kind is None:
            return False
        try:
            claim = parse_record(opened[1], kind, self._network)
        except FormatError:
            return False
        statement = statement_of(claim.signer, claim.record)
        gone = is_withdrawal(claim.record, self._now_ms)
        is_of_use = kind.subject(claim.record) == self._subject and (statement.about != self._without or not self._without)
        if not is_of_use or not (gone or is_current(claim.record, kind, self._now_ms)):
            return False
        known = self._newest.get((kind.code, statement))
        if (known is not None and _age(claim) <= _age(known)) or not is_signed(claim, kind, self._network):
            return False
        self._newest[kind.code, statement] = claim
        return known is None and not gone

    def signed(self, kind: Kind[Any]) -> list[bytes]:
        """The signed records of one kind. May be called while another thread is adding values."""
        kept = list(self._newest.items())
        return [claim.raw for (code, _), claim in kept if code == kind.code and not is_withdrawal(claim.record, self._now_ms)]


@dataclass(frozen=True)
class Selection(Generic[R]):
    """Verified records, best first and one per statement, with counts of the work done."""

    claims: list[Claim[R]]
    examined: int = 0
    refused: int = 0  # malformed, expired, or about something else
    verified: int = 0  # signatures checked
    forged: int = 0

    @property
    def records(self) -> list[R]:
        return [claim.record for claim in self.claims]


def select_records(
    signed: Iterable[bytes],
    kind: Kind[R],
    network: str,
    now_ms: int,
    *,
    subject: bytes | None = None,
    last_good: Collection[bytes] = (),
    seed: bytes = b"",
    limit: int = RECORDS_MAX,
) -> Selection[R]:
    """Select at most `limit` verified records from untrusted ones.

    Args:
        signed: decrypted envelopes; those beyond VALUES_MAX are ignored.
        subject: the ContentID or segment id that they must be about; None accepts any, for node records.
        last_good: signers whose records proved correct before.
        seed: determines the sample of unknown signers; each node uses its own secret.
    """
    rounds = _claims_by_statement(signed, kind, network, now_ms, subject)
    order = _in_order(rounds.by_statement, last_good, seed)
    chosen: dict[Statement, Claim[R]] = {}
    verified = 0
    waiting = order
    while waiting and len(chosen) < limit and verified < VERIFICATIONS_MAX:
        again = []
        for statement in waiting:
            if len(chosen) >= limit or verified >= VERIFICATIONS_MAX:
                break
            claim = rounds.by_statement[statement].pop()
            verified += 1
            if is_signed(claim, kind, network):
                chosen[statement] = claim
            elif rounds.by_statement[statement]:
                again.append(statement)
        waiting = again
    claims = [chosen[statement] for statement in order if statement in chosen]
    return Selection(claims, rounds.examined, rounds.refused, verified, verified - len(claims))


@dataclass
class _Rounds(Generic[R]):
    by_statement: dict[Statement, list[Claim[R]]]  # newest last
    examined: int
    refused: int


def _claims_by_statement(
    signed: Iterable[bytes], kind: Kind[R], network: str, now_ms: int, subject: bytes | None
) -> _Rounds[R]:
    by_statement: dict[Statement, list[Claim[R]]] = {}
    distinct = dict.fromkeys(islice(signed, VALUES_MAX))
    refused = 0
    for raw in distinct:
        try:
            claim = parse_record(raw, kind, network)
        except FormatError:
            refused += 1
            continue
        if not is_current(claim.record, kind, now_ms) or subject not in (None, kind.subject(claim.record)):
            refused += 1
            continue
        by_statement.setdefault(statement_of(claim.signer, claim.record), []).append(claim)
    for claims in by_statement.values():
        claims.sort(key=_age)
    return _Rounds(by_statement, len(distinct), refused)


def _age(claim: Claim[R]) -> tuple[int, bytes]:
    """The greater signature breaks a tie of sequence numbers, so that everybody picks the same record."""
    return claim.record.seq, claim.signature


def _in_order(by_statement: dict[Statement, list[Claim[R]]], last_good: Collection[bytes], seed: bytes) -> list[Statement]:
    rank = {signer: at for at, signer in enumerate(last_good)}
    known = sorted((each for each in by_statement if each.signer in rank), key=lambda each: rank[each.signer])
    unknown = by_statement.keys() - set(known)
    newest = sorted(unknown, key=lambda each: (-by_statement[each][-1].record.seq, each))
    drawn = sorted(unknown, key=lambda each: tagged_hash(b"dds/select/v1", seed, each.signer, each.about.encode()))
    mixed = (each for pair in zip(newest, drawn, strict=True) for each in pair)
    return list(dict.fromkeys((*known, *mixed)))


class Memory:
    """An LRU cache of the signers that delivered each subject. They are tried during a DHT lookup, and if it fails.

    A signer is remembered once it has delivered, never because its record verified: a Sybil's record verifies too.
    """

    def __init__(self) -> None:
        self._subjects: OrderedDict[bytes, OrderedDict[bytes, None]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._subjects)

    def proved(self, subject: bytes, signer: bytes) -> None:
        """Record that the signer delivered correct bytes."""
        good = self._subjects.setdefault(subject, OrderedDict())
        good[signer] = None
        good.move_to_end(signer, last=False)
        if len(good) > RECORDS_MAX:
            good.popitem()
        self._subjects.move_to_end(subject)
        if len(self._subjects) > SUBJECTS_REMEMBERED_MAX:
            self._subjects.popitem(last=False)

    def failed(self, subject: bytes, signer: bytes) -> None:
        """Record that the signer did not have the data that it announced."""
        good = self._subjects.get(subject)
        if good is not None:
            good.pop(signer, None)
            if not good:
                del self._subjects[subject]

    def recall(self, subject: bytes) -> list[bytes]:
        """Signers, the latest success first."""
        return list(self._subjects.get(subject, ()))
