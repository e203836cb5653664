"""Verifies that a slash followed from the rules: one pure function for every kind, without a network or ledger.

A case is a block between two signed heads, with the entries that it touches. The real rules replay it and must lead from one
root to the other, so no rule is duplicated here and later rules need no change. Defines what a case must contain and what is
reported of each slash. The state before the block is taken on the signer's authority.
Source: docs/spec/proofs.md, "Evidence files".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from msgspec import MsgspecError

from dds.ledger.events import Event
from dds.ledger.excerpt import RecordingBackend, Shown
from dds.ledger.facts import asked_of
from dds.ledger.faults import Refused
from dds.ledger.machine import MISTAKES, Context, apply_block
from dds.ledger.records import CONTRACTS, ENDOWMENTS, EPOCHS, number_key
from dds.ledger.rules.upgrade import require_present
from dds.ledger.state import State
from dds.ledger.tree import BucketTree
from dds.primitives.errors import FormatError, IntegrityError
from dds.primitives.hashing import sha256
from dds.primitives.ids import id_text
from dds.proofs.audit import target_named
from dds.proofs.challenge import Target
from dds.wire.audit import open_statement
from dds.wire.case import CASE_VERSION, Case, Excerpt, decode_case
from dds.wire.evidence import InvalidAnswer, WitnessEquivocation, decode_evidence
from dds.wire.ledger import Loss, LossFound, ReportLoss, SubmitEvidence, Tx, WitnessReport, open_tx
from dds.wire.ledger_api import Head, open_head
from dds.wire.signed import Networks

PURSES: Final = {"slash": "collateral", "slash-bond": "bond"}  # the slashed balance, by event name
OWN_SIGNATURE: Final = "own-signature"
WITNESSES: Final = "witnesses"
RECORD: Final = "record"


@dataclass(frozen=True, slots=True)
class Slash:
    """An amount taken from collateral or a bond, and the grounds for it."""

    node: int
    node_id: bytes
    purse: str
    amount: int  # base units
    reason: str
    segment: bytes  # empty if no segment is involved
    index: int
    tx: bytes  # empty for a slash at an epoch's end
    ground: str = RECORD  # RECORD: the ledger's counters before the block
    witnesses: tuple[bytes, ...] = ()  # committee members whose signed votes for the loss are in the case
    leaves: tuple[Target, ...] = ()  # stated falsely, or challenged in the epoch of a loss


@dataclass(frozen=True, slots=True)
class Verdict:
    host: bytes
    head: Head
    slashes: tuple[Slash, ...]


def verify_case(raw: bytes, hosts: Collection[bytes]) -> Verdict:
    """The slashes that an evidence file proves to anyone who trusts the heads of `hosts`.

    Raises:
        FormatError: not an evidence file.
        IntegrityError: it proves nothing.
        UnsupportedVersion: the file is newer, or its block followed other rules.
    """
    case = decode_case(raw)
    head, host = open_head(case.after, case.network)
    if host not in hosts:
        raise IntegrityError(f"it is signed by {id_text(host)}, which is not a trusted ledger host")

    def opened(excerpt: Excerpt) -> tuple[Head, Shown]:
        earlier, signer = open_head(excerpt.head, case.network)
        if signer not in hosts or earlier.genesis_hash != head.genesis_hash:
            raise IntegrityError("its heads are not all from one ledger and its known hosts")
        return earlier, Shown(excerpt, earlier.root)

    before, shown = opened(case.before)
    challenges = {earlier.epoch: State(base) for earlier, base in map(opened, case.challenges)}
    state = State(shown)
    try:
        slashes = _apply(state, case.txs, head, case.votes, challenges)
    except (*MISTAKES, MsgspecError, Refused):
        raise IntegrityError("its host signed a state that the rules cannot produce") from None
    if head.height != before.height + 1 or shown.root_after(state.changes()) != head.root:
        raise IntegrityError(f"replaying its transactions does not lead from block {before.height} to block {head.height}")
    if not slashes:
        raise IntegrityError(f"block {head.height} contains no slashing")
    return Verdict(host, head, slashes)


def cut_case(tree: BucketTree, network: str, before: bytes, txs: Sequence[bytes], after: bytes) -> Case:
    """Build the case for the block after the state in `tree`, without votes and challenges. `before`, `after`: signed heads."""
    base = RecordingBackend(tree)
    state = State(base)
    _apply(state, txs, open_head(after, network)[0], (), {})
    changes = state.changes()
    # The verifier of dds 0.4 looks up the endowment of each contract that gains or loses a sponsorship, even in vain.
    state.find_all(ENDOWMENTS, [key[1:] for key in (*base.keys_read, *changes) if key[:1] == CONTRACTS.prefix])
    return Case(CASE_VERSION, network, base.excerpt(before, changes), tuple(txs), after, (), ())


def cut_challenges(tree: BucketTree, head: bytes, nodes: Iterable[int]) -> Excerpt:
    """The excerpt that proves these nodes' challenges in the epoch of the state in `tree`."""
    base = RecordingBackend(tree)
    state = State(base)
    for number in nodes:
        asked_of(state, number, state.epoch)
    return base.excerpt(head)


def loss_votes(txs: Iterable[bytes], network: Networks) -> Iterator[tuple[bytes, bytes, WitnessReport]]:
    """(bytes, sender, report) of the transactions that vote for a loss."""
    for raw in txs:
        with suppress(FormatError):
            tx = open_tx(raw, network)
            if isinstance(tx.body, WitnessReport) and tx.body.losses:
                yield raw, tx.sender, tx.body


def _apply(
    state: State, txs: Sequence[bytes], head: Head, votes: Sequence[bytes], challenges: Mapping[int, State]
) -> tuple[Slash, ...]:
    require_present(state)
    block = apply_block(state, txs, Context(head.height, head.time_ms))
    slashes = [_slash(state, event, b"") for event in block.events if event.name in PURSES]
    reports = [(sender, report) for _, sender, report in loss_votes((*votes, *txs), state.signed_networks)]
    for raw, result in zip(txs, block.results, strict=True):
        for event in result.events:
            if event.name in PURSES:
                slash, tx = _slash(state, event, sha256(raw)), open_tx(raw, state.chain.network)
                if isinstance(tx.body, WitnessReport):
                    slashes.append(_voted(state, slash, tx.body, reports, challenges.get(tx.body.epoch)))
                else:
                    slashes.append(_signed(slash, event, tx))
    return tuple(slashes)


def _slash(state: State, event: Event, tx: bytes) -> Slash:
    node_id = state.node(event.node).node_id
    return Slash(event.node, node_id, PURSES[event.name], event.amount, event.detail, event.segment, event.index, tx)


def _signed(slash: Slash, event: Event, tx: Tx) -> Slash:
    """Attribute a slash to a signature. Slashes for earlier offences, which the transaction merely triggers, are unchanged."""
    if isinstance(tx.body, ReportLoss) and tx.sender == slash.node_id and Loss(slash.segment, slash.index) in tx.body.losses:
        return replace(slash, ground=OWN_SIGNATURE)
    if not (isinstance(tx.body, SubmitEvidence) and event.evidence):
        return slash
    proof = decode_evidence(tx.body.evidence)
    if isinstance(proof, WitnessEquivocation):
        return replace(slash, ground=OWN_SIGNATURE)
    statement = open_statement(proof.statement if isinstance(proof, InvalidAnswer) else proof.first)
    return replace(slash, ground=OWN_SIGNATURE, leaves=(target_named(statement),))


def _voted(
    state: State, slash: Slash, last: WitnessReport, reports: Sequence[tuple[bytes, WitnessReport]], then: State | None
) -> Slash:
    loss, record = LossFound(slash.node, slash.segment, slash.index), state.find(EPOCHS, number_key(last.epoch))
    if record is None or loss not in last.losses:
        return slash
    committee = {state.node(number).node_id for number in record.committee}
    voters = {sender for sender, report in reports if report.epoch == last.epoch and loss in report.losses}
    asked = None if then is None else asked_of(then, slash.node, last.epoch)
    targets = () if asked is None else asked.targets
    leaves = tuple(each for each in targets if (each.segment_id, each.index) == (slash.segment, slash.index))
    return replace(slash, ground=WITNESSES, witnesses=tuple(sorted(voters & committee)), leaves=leaves)
