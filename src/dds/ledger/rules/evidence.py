"""Self-verifying evidence: the penalty for the offender. The sender gets no reward.

Each offence is penalized once. `proofs/evidence.py`, the pure function that every role uses, decides whether the evidence is
valid and recent enough.
Source: docs/spec/ledger.md, "Slashing and evidence".
"""

from __future__ import annotations

from typing import Final

from dds.ledger.facts import LedgerFacts
from dds.ledger.faults import Refused, require
from dds.ledger.records import SEGMENTS, SPENT_EVIDENCE, Holding, NumberOf
from dds.ledger.rules.fines import convict
from dds.ledger.rules.holding import release
from dds.ledger.rules.slashing import Cause
from dds.ledger.state import State
from dds.primitives.ids import short_id
from dds.primitives.money import MILLION
from dds.proofs.evidence import CONFLICTING_STATEMENTS, INVALID_ANSWER, verify_evidence
from dds.wire.ledger import SubmitEvidence, Tx

FRAUDS: Final = frozenset({INVALID_ANSWER, CONFLICTING_STATEMENTS})


def submit_evidence(state: State, tx: Tx, body: SubmitEvidence) -> None:
    finding = verify_evidence(body.evidence, LedgerFacts(state))
    if finding is None:
        raise Refused("evidence-does-not-hold", f"the evidence ({len(body.evidence)} bytes) proves no fault on this ledger")
    require(state.find(SPENT_EVIDENCE, finding.digest) is None, "evidence-spent", "this fault was already penalized")
    number = state.node_number(finding.node_id)
    if number is None:
        raise Refused("no-such-node", f"no node {short_id(finding.node_id)} is registered")
    state.put(SPENT_EVIDENCE, finding.digest, NumberOf(state.epoch))
    is_fraud = finding.kind in FRAUDS
    if is_fraud and _still_holds(state, number, finding.segment_id, finding.index):
        release(state, finding.segment_id, finding.index, reason=finding.kind, slash_ppm=MILLION, evidence=finding.digest)
    ppm = state.params.fraud_bond_ppm if is_fraud else state.params.equivocation_bond_ppm
    convict(state, ppm, finding.epoch, Cause(finding.kind, finding.digest, number))


def _still_holds(state: State, number: int, segment_id: bytes, index: int) -> bool:
    segment = state.find(SEGMENTS, segment_id)
    if segment is None or not 0 <= index < len(segment.assignments):
        return False
    assignment = segment.assignments[index]
    return assignment.node == number and assignment.state in (Holding.ACTIVE, Holding.DRAINING)
