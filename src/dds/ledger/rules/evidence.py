"""Self-verifying evidence: the penalty for the offender and, before rules 10, the reward for the reporter.

Each offence is penalized once. `proofs/evidence.py`, the pure function that every role uses, decides whether the evidence is
valid and recent enough.
Source: docs/spec/ledger.md, "Slashing and evidence".
"""

from __future__ import annotations

from typing import Final

from dds.ledger.facts import LedgerFacts
from dds.ledger.faults import Refused, require
from dds.ledger.records import SEGMENTS, SPENT_EVIDENCE, Holding, Node, NumberOf
from dds.ledger.rules.fines import convict
from dds.ledger.rules.holding import release
from dds.ledger.rules.slashing import Cause, jail, take_bond
from dds.ledger.state import State
from dds.ledger.versions import Rules
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import short_id
from dds.primitives.money import MILLION
from dds.proofs.evidence import CONFLICTING_STATEMENTS, INVALID_ANSWER, WITNESS_EQUIVOCATION, Finding, verify_evidence
from dds.wire.ledger import SubmitEvidence, Tx

BOND_TAG: Final = b"dds/offence/false-answer-bond/v1"
FRAUDS: Final = frozenset({INVALID_ANSWER, CONFLICTING_STATEMENTS})


def submit_evidence(state: State, tx: Tx, body: SubmitEvidence) -> None:
    finding = verify_evidence(body.evidence, LedgerFacts(state))
    if finding is None:
        raise Refused("evidence-does-not-hold", f"the evidence ({len(body.evidence)} bytes) proves no fault on this ledger")
    require(state.find(SPENT_EVIDENCE, finding.digest) is None, "evidence-spent", "this fault was already penalized")
    number = state.node_number(finding.node_id)
    if number is None:
        raise Refused("no-such-node", f"no node {short_id(finding.node_id)} is registered")
    node = state.node(number)
    state.put(SPENT_EVIDENCE, finding.digest, NumberOf(state.epoch))
    if state.rules >= Rules.V10:
        _convict(state, node, finding)
        return
    if finding.kind in FRAUDS:
        _punish_fraud(state, node, finding, tx.sender)
    else:
        assert finding.kind == WITNESS_EQUIVOCATION
        _take_bond(state, node, state.params.equivocation_bond_ppm, finding, tx.sender)
    jail(state, node.operator)


def _convict(state: State, node: Node, finding: Finding) -> None:
    is_fraud = finding.kind in FRAUDS
    if is_fraud:
        _forfeit_share(state, node, finding, ())
    ppm = state.params.fraud_bond_ppm if is_fraud else state.params.equivocation_bond_ppm
    convict(state, ppm, finding.epoch, Cause(finding.kind, finding.digest, node.number))


def _forfeit_share(state: State, node: Node, finding: Finding, reporters: tuple[bytes, ...]) -> None:
    if _still_holds(state, node.number, finding.segment_id, finding.index):
        release(
            state,
            finding.segment_id,
            finding.index,
            reason=finding.kind,
            slash_ppm=MILLION,
            reporters=reporters,
            evidence=finding.digest,
        )


def _punish_fraud(state: State, node: Node, finding: Finding, reporter: bytes) -> None:
    """Before rules 10: slash all collateral of the assignment, if the node still has it, and the bond once per node and epoch.

    A broken disk may answer wrongly for many assignments at once: each loses its collateral, but the bond is halved only once.
    """
    _forfeit_share(state, node, finding, (reporter,))
    about = tagged_hash(BOND_TAG, node.node_id, finding.epoch.to_bytes(8, "big"))
    if state.find(SPENT_EVIDENCE, about) is None:
        state.put(SPENT_EVIDENCE, about, NumberOf(state.epoch))
        _take_bond(state, node, state.params.fraud_bond_ppm, finding, reporter)


def _take_bond(state: State, node: Node, ppm: int, finding: Finding, reporter: bytes) -> None:
    take_bond(state, node.operator, ppm, (reporter,), reason=finding.kind, evidence=finding.digest, node=node.number)


def _still_holds(state: State, number: int, segment_id: bytes, index: int) -> bool:
    segment = state.find(SEGMENTS, segment_id)
    if segment is None or not 0 <= index < len(segment.assignments):
        return False
    assignment = segment.assignments[index]
    return assignment.node == number and assignment.state in (Holding.ACTIVE, Holding.DRAINING)
