"""Decides which hosts a ledger has now, from what a client knew and what others offer. No I/O.

A chain of changes is followed if every link is proven, and it continues from hosts that the client trusted. Of two chains the
one with the later appointment wins, and then the longer one.

Signatures alone would let operators who once held the bond appoint a host from that old state. So an appointment must also have
two thirds of the newest voters that anybody can prove, and it lapses if the ledger that it replaces has run on.
Survivors without two thirds are followed only by a client whose user has accepted them, or by a new one whose
configured hosts have.
Source: docs/spec/hosts.md, "Following".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any, Final

from dds.ledger.host_records import (
    Hosting,
    Voters,
    digest_of,
    endorsers,
    founders_quorum,
    is_by_survivors,
    is_quorum,
    problem_after,
    problem_of,
    quorum_of,
    starts_engine,
)
from dds.ledger.records import HOSTING, VOTERS
from dds.ledger.tree import verify_proof
from dds.primitives.errors import FormatError, IntegrityError
from dds.wire.codec import decode
from dds.wire.ledger import HostChange, HostSet
from dds.wire.ledger_api import EntriesReply, Head, head_signers
from dds.wire.ledger_hosts import OFFER_BYTES_MAX, HostsOffer

Chain = Sequence[HostChange]

PROVEN: Final[tuple[tuple[Any, bytes], ...]] = ((HOSTING, b""), (VOTERS, b""))  # the entries in a proof of the voters
LAPSE_MS: Final = 3_600_000  # an appointment is void if the old ledger made blocks so long after it was proposed


@dataclass(frozen=True, slots=True)
class Signers:
    """Whose heads count, and how many of them must sign one."""

    keys: frozenset[bytes]
    quorum: int = 1

    @classmethod
    def of(cls, hosts: HostSet) -> Signers:
        return cls(hosts.keys, quorum_of("abci", len(hosts.hosts)) if hosts.engine == "abci" else 1)

    def accept(self, signers: Collection[bytes]) -> bool:
        return len(self.keys.intersection(signers)) >= self.quorum


@dataclass(frozen=True, slots=True)
class ProvenVoters:
    raw: bytes
    head: Head
    signers: frozenset[bytes]
    hosting: Hosting
    voters: Voters

    @property
    def age(self) -> tuple[int, int]:
        """Greater is newer."""
        return self.head.time_ms, self.head.height


def open_voters(raw: bytes, network: str) -> ProvenVoters:
    """Verify a proof of PROVEN. The caller decides whether to trust its signers.

    Raises:
        FormatError, IntegrityError
    """
    reply = decode(raw, EntriesReply, max_bytes=OFFER_BYTES_MAX)
    head, signers = head_signers(reply.head, network)
    if len(reply.entries) != len(PROVEN):
        raise FormatError("the proof of the voters is incomplete")
    found: list[Any] = []
    for (table, _), entry in zip(PROVEN, reply.entries, strict=True):
        if not verify_proof(entry.proof, table.key(), entry.value, head.root):
            raise IntegrityError("the proof of the voters does not match its head")
        found.append(table.kind() if entry.value is None else decode(entry.value, table.kind, max_bytes=OFFER_BYTES_MAX))
    return ProvenVoters(raw, head, signers, *found)


def rank(chain: Chain) -> tuple[int, int]:
    return (chain[-1].hosts.appointed_ms, chain[-1].hosts.generation) if chain else (0, 0)


def signers_before(change: HostChange, before: HostChange) -> Signers:
    """Whose head an appointment may continue from. Founders that ran their own CometBFT nodes signed alone."""
    return Signers.of(before.hosts) if change.hosts.generation > 1 else Signers(before.hosts.keys)


def base_of(change: HostChange, before: HostChange, network: str) -> ProvenVoters:
    """Verify everything about an appointment except its signatures.

    Raises:
        FormatError, IntegrityError
    """
    if problem := problem_after(before, change.hosts, is_appointment=True):
        raise IntegrityError(f"the appointment is invalid: {problem}")
    base = open_voters(change.base, network)
    expected = change.hosts.genesis, change.first_height - 1, change.hosts.previous if before.hosts.generation else b""
    is_signed = signers_before(change, before).accept(base.signers)
    if not is_signed or (base.head.genesis_hash, base.head.height, base.hosting.digest) != expected:
        raise IntegrityError("the appointment does not continue from a block of the hosts that it replaces")
    return base


def is_proven(chain: Chain, network: str, accepted: Chain = ()) -> bool:
    """Whether each change follows from the one before. That says nothing about the founders.

    An appointment by survivors counts if it is among the `accepted` changes.
    """
    founders = chain[0]
    if founders != HostChange(founders.hosts) or founders.hosts.generation or problem_of(founders.hosts):
        return False
    digests = {digest_of(each) for each in accepted if each.is_appointment}
    return all(_follows(change, before, network, digests) for before, change in pairwise(chain))


def _follows(change: HostChange, before: HostChange, network: str, accepted: Collection[bytes]) -> bool:
    if change.is_appointment:
        try:
            voters = base_of(change, before, network).voters
        except FormatError:
            return False
        return voters.have_appointed(change, network) or (digest_of(change) in accepted and is_by_survivors(change, network))
    is_next = not problem_after(before, change.hosts, is_appointment=False)
    is_next = is_next and bool(change.first_height) == starts_engine(before.hosts, change.hosts)
    return is_next and is_quorum(before.hosts, endorsers(change, network))


@dataclass(frozen=True, slots=True)
class Trust:
    """What a client believes. `configured` counts only until it knows a change."""

    network: str
    genesis: bytes | None
    configured: Signers
    changes: tuple[HostChange, ...] = ()
    voters: ProvenVoters | None = None  # the newest that it has accepted

    @property
    def signers(self) -> Signers:
        return Signers.of(self.changes[-1].hosts) if self.changes else self.configured

    def lacks_appointment(self, hosting: Hosting) -> bool:
        """Whether this state names an appointment that the client has not followed."""
        return hosting.present is not None and hosting.present.appointed_ms > rank(self.changes)[0]

    def opened(self, raw: bytes) -> ProvenVoters | None:
        """A proof of this ledger's voters, by anybody; None if it is none."""
        try:
            found = open_voters(raw, self.network)
        except FormatError:
            return None
        return found if self.genesis in (None, found.head.genesis_hash) else None


def checked_nomination(trust: Trust, chain: Chain, nominee: bytes) -> ProvenVoters:
    """Verify an appointment as an operator must before signing it. Returns the state that it continues from.

    Raises:
        FormatError, IntegrityError
    """
    if len(chain) < 2 or not is_proven(chain[:-1], trust.network, trust.changes) or chain[-1].hosts.keys != {nominee}:
        raise IntegrityError("the volunteer offers an invalid appointment")
    base = base_of(chain[-1], chain[-2], trust.network)
    recent = [trust.signers, *(signers_before(trust.changes[-1], before) for before in trust.changes[-2:-1])]
    is_ours = trust.genesis in (None, base.head.genesis_hash) and any(each.accept(base.signers) for each in recent)
    if not is_ours or rank(chain) <= rank(trust.changes):
        raise IntegrityError("the volunteer does not continue from the last hosts of this home's ledger")
    return base


def follow(trust: Trust, offers: Mapping[bytes, HostsOffer]) -> Trust:
    """Return `trust` with the best chain that `offers`, by sender, prove, and with the newest voters under it.

    The work is linear in the size of the offers.
    """
    shown = [found for offer in offers.values() if offer.voters and (found := trust.opened(offer.voters))]
    together = Signers(trust.configured.keys, founders_quorum(len(trust.configured.keys)))
    if any(together.accept(each.signers) for each in shown):  # only hosts on CometBFT do that
        trust = replace(trust, configured=together)
    carried = {key: {digest_of(each) for each in offer.changes} for key, offer in offers.items()}
    counts = Counter(offer.changes for offer in offers.values() if rank(offer.changes) > rank(trust.changes))
    # Such a member takes no host's word for survivors: the founder could appoint itself, to be rid of the other witnesses.
    knew_founders = trust.voters is not None and trust.voters.hosting.present is None
    chains = [
        (chain, anchor)
        for chain, _ in counts.most_common()
        if trust.genesis in (None, chain[0].hosts.genesis)
        and (anchor := 1 if trust.changes else _anchor(trust, chain, carried))
        and is_proven(chain, trust.network, trust.changes or (() if knew_founders else chain[:anchor]))
    ]
    bases = [found for chain, _ in chains for each in chain if each.is_appointment and (found := trust.opened(each.base))]
    heard, refuted = _Heard(carried, shown, bases), set[int]()
    # Votes before appointments: the later hosts that they lead to can show the voters that refute an old appointment.
    steps = [
        (rank(chain[end - 1 : end]), number, end)
        for number, (chain, anchor) in enumerate(chains)
        for end in range(min(anchor + 1, len(chain)), len(chain) + 1)
        if end == len(chain) or chain[end].is_appointment
    ]
    for step_rank, number, end in sorted(steps):
        if number in refuted or step_rank <= rank(trust.changes):
            continue
        chain, anchor = chains[number][0][:end], chains[number][1]
        if _is_successor(trust, chain, anchor, heard):
            last = trust.opened(chain[-1].base) if chain[-1].is_appointment else trust.voters
            trust = replace(trust, genesis=chain[0].hosts.genesis, changes=chain, voters=last)
        else:
            refuted.add(number)
    digest = digest_of(trust.changes[-1]) if trust.changes else b""
    current = [each for each in shown if trust.signers.accept(each.signers) and each.hosting.digest == digest]
    return replace(trust, voters=_newest([trust.voters, *current]))


@dataclass(frozen=True, slots=True)
class _Heard:
    carried: Mapping[bytes, set[bytes]]  # by sender, the digests of its chain
    shown: list[ProvenVoters]  # the senders' newest voters
    bases: list[ProvenVoters]  # those of the appointments in their chains


def _is_successor(trust: Trust, chain: Chain, anchor: int, heard: _Heard) -> bool:
    own, first = trust.changes, anchor
    if own:
        shared = range(1, min(len(own), len(chain)))
        first = next((at for at in shared if digest_of(own[at]) != digest_of(chain[at])), shared.stop)
        if first < len(own) and not (first < len(chain) and chain[first].is_appointment):
            return False
    appointments = [at for at in range(first, len(chain)) if chain[at].is_appointment]
    return all(_stands(trust, chain, at, heard, is_fork=at == first < len(own)) for at in appointments)


def _anchor(trust: Trust, chain: Chain, carried: Mapping[bytes, set[bytes]]) -> int:
    """The first change that must stand on its own; the configured hosts vouch for those before. 0: they know none of it."""
    keys, last = trust.configured.keys, digest_of(chain[-1])

    def are_credible(vouching: Iterable[bytes]) -> bool:
        return 3 * len(keys.intersection(vouching)) > len(keys)

    if are_credible(key for key, digests in carried.items() if last in digests):
        return len(chain)
    for at in range(len(chain) - 1, 0, -1):
        change = chain[at]
        if change.is_appointment:
            if (base := trust.opened(change.base)) is not None and trust.configured.accept(base.signers):
                return at
        elif are_credible(each.key for each in change.endorsements) and are_credible(endorsers(change, trust.network)):
            return at
    return 0


def _stands(trust: Trust, chain: Chain, at: int, heard: _Heard, *, is_fork: bool) -> bool:
    """Whether nothing refutes the appointment `chain[at]`.

    One that undoes a change that the client has followed needs the voters of the present hosts: a former host could sign any.
    """
    change, later = chain[at], {digest_of(each) for each in chain[at:]}
    base = base_of(change, chain[at - 1], trust.network)
    replaced = Signers.of(chain[at - 1].hosts) if at > 1 else trust.configured  # the nominee has named the founders

    def counts(found: ProvenVoters) -> bool:
        is_signed = trust.signers.accept(found.signers) or (not is_fork and replaced.accept(found.signers))
        return is_signed and found.hosting.digest not in later

    seen = [each for each in (trust.voters, *filter(counts, heard.shown)) if each is not None]
    newest = _newest([*seen, *filter(counts, heard.bases), None if is_fork else base])
    if newest is None or not newest.voters.have_appointed(change, trust.network):
        return False
    ran_on = sum(each.head.time_ms > change.hosts.appointed_ms + LAPSE_MS for each in seen)
    return ran_on <= sum(digest_of(change) in digests for digests in heard.carried.values())


def _newest(found: Iterable[ProvenVoters | None]) -> ProvenVoters | None:
    return max(filter(None, found), key=lambda each: each.age, default=None)
