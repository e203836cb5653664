"""Selects discovery records from the untrusted values under a DHT key.

Decides which values are parsed, verified and used, and in which order. client/discovery/locate.py fetches them, and
wire/discovery.py defines the records. Source: docs/spec/discovery.md, "Choosing".

A key can be flooded with thousands of values. These rules bound the damage:

- A value that is not encrypted for the key costs one failed decryption (4 us) and is then ignored.
- A `Sieve` keeps only the newest valid record of each signer, so expired records, renewals and garbage cannot displace
  another signer's record.
- At most VALUES_MAX decrypted values are parsed, and at most VERIFICATIONS_MAX signatures checked.
- A signer counts once, with its newest record that verifies. Records forged in its name are tried one per
  round, after the other signers, so that they cannot use up the verification budget.
- Trusted signers come first; then the newest alternate with a seeded random sample. A flood of fresh records
  takes at most half of the slots, unless it also dominates the sample.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, Generic

from dds.primitives.errors import FormatError
from dds.primitives.hashing import tagged_hash
from dds.wire.discovery import (
    Claim,
    DhtPlace,
    Kind,
    R,
    is_current,
    is_signed,
    is_withdrawal,
    parse_record,
    unseal,
)

RECORDS_MAX: Final = 48  # records of one kind that are used per key
VALUES_MAX: Final = 4096
VERIFICATIONS_MAX: Final = 512  # 23 ms of work at 45 us each


class Sieve:
    """Filters the values of one DHT key as they arrive.

    Keeps the newest signed, current record of each signer about the subject. A withdrawal hides the older records.
    """

    def __init__(self, place: DhtPlace, kinds: Sequence[Kind[Any]], network: str, subject: bytes, now_ms: int) -> None:
        self._place, self._network, self._subject, self._now_ms = place, network, subject, now_ms
        self._kinds = {kind.code: kind for kind in kinds}
        self._newest: dict[tuple[int, bytes], Claim[Any]] = {}
        self.seen = 0  # all values, valid or not

    def __len__(self) -> int:
        return len(self._newest)

    def take(self, value: bytes) -> bool:
        """Add a value; return whether it is the first valid record of its signer, and so counts as a new result."""
        self.seen += 1
        opened = unseal(self._place, value)
        kind = None if opened is None else self._kinds.get(opened[0])
        if opened is None or kind is None:
            return False
        try:
            claim = parse_record(opened[1], kind, self._network)
        except FormatError:
            return False
        gone = is_withdrawal(claim.record, self._now_ms)
        if kind.subject(claim.record) != self._subject or not (gone or is_current(claim.record, kind, self._now_ms)):
            return False
        known = self._newest.get((kind.code, claim.signer))
        if (known is not None and _age(claim) <= _age(known)) or not is_signed(claim, kind, self._network):
            return False
        self._newest[kind.code, claim.signer] = claim
        return known is None and not gone

    def signed(self, kind: Kind[Any]) -> list[bytes]:
        """The signed records of one kind. May be called while another thread is adding values."""
        kept = list(self._newest.items())
        return [claim.raw for (code, _), claim in kept if code == kind.code and not is_withdrawal(claim.record, self._now_ms)]


@dataclass(frozen=True)
class Selection(Generic[R]):
    """Verified records, best first and one per signer, with counts of the work done."""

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
        subject: the ContentID or block that they must be about; None accepts any, for node records.
        last_good: signers whose records proved correct before.
        seed: determines the sample of unknown signers; each node uses its own secret.
    """
    rounds = _claims_by_signer(signed, kind, network, now_ms, subject)
    order = _in_order(rounds.by_signer, last_good, seed)
    chosen: dict[bytes, Claim[R]] = {}
    verified = 0
    waiting = order
    while waiting and len(chosen) < limit and verified < VERIFICATIONS_MAX:
        again = []
        for signer in waiting:
            if len(chosen) >= limit or verified >= VERIFICATIONS_MAX:
                break
            claim = rounds.by_signer[signer].pop()
            verified += 1
            if is_signed(claim, kind, network):
                chosen[signer] = claim
            elif rounds.by_signer[signer]:
                again.append(signer)
        waiting = again
    claims = [chosen[signer] for signer in order if signer in chosen]
    return Selection(claims, rounds.examined, rounds.refused, verified, verified - len(claims))


@dataclass
class _Rounds(Generic[R]):
    by_signer: dict[bytes, list[Claim[R]]]  # newest last
    examined: int
    refused: int


def _claims_by_signer(signed: Iterable[bytes], kind: Kind[R], network: str, now_ms: int, subject: bytes | None) -> _Rounds[R]:
    by_signer: dict[bytes, list[Claim[R]]] = {}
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
        by_signer.setdefault(claim.signer, []).append(claim)
    for claims in by_signer.values():
        claims.sort(key=_age)
    return _Rounds(by_signer, len(distinct), refused)


def _age(claim: Claim[R]) -> tuple[int, bytes]:
    """The greater signature breaks a tie of sequence numbers, so that everybody picks the same record."""
    return claim.record.seq, claim.signature


def _in_order(by_signer: dict[bytes, list[Claim[R]]], last_good: Collection[bytes], seed: bytes) -> list[bytes]:
    rank = {signer: at for at, signer in enumerate(last_good)}
    known = sorted((each for each in by_signer if each in rank), key=lambda each: rank[each])
    unknown = by_signer.keys() - set(known)
    newest = sorted(unknown, key=lambda each: (-by_signer[each][-1].record.seq, each))
    drawn = sorted(unknown, key=lambda each: tagged_hash(b"dds/select/v1", seed, each))
    mixed = (each for pair in zip(newest, drawn, strict=True) for each in pair)
    return list(dict.fromkeys((*known, *mixed)))
