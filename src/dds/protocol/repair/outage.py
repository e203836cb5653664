"""Repair decisions while the ledger reaches no verdicts: a node's own pings take the place of audits.

Source: docs/spec/repair.md, "Without the ledger".
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from dds.ledger.danger import is_endangered
from dds.ledger.params import Params
from dds.ledger.quorums import is_judged
from dds.ledger.records import EpochRecord
from dds.protocol.neighbours import NOBODY, Row
from dds.protocol.repair.policy import VERDICT_EPOCHS, Urgency, urgency


def has_quorum(records: Iterable[EpochRecord | None], params: Params) -> bool:
    """Whether enough witnesses have reported on any of these epochs."""
    return any(each and is_judged(each, params) for each in records)


def due_indices(row: Row, silent_epochs: Mapping[int, int], params: Params) -> frozenset[int]:
    """The indices to rebuild, unless some node has them already. `silent_epochs`: of each unreachable node.

    A segment with fewer than k of the ledger's holders is due too, since provisional shares may make up for them.
    """
    width, absent = len(row.holders), (each for each in enumerate(row.holders) if each[1] == NOBODY or each[1] in silent_epochs)
    silent = {index: silent_epochs.get(number, params.down_epochs) for index, number in absent}
    is_hurried = not row.is_room and is_endangered(row.k, width, max(row.k, width - len(silent)))
    wait = min(VERDICT_EPOCHS, params.down_epochs) if is_hurried else params.down_epochs
    lost = frozenset(index for index, epochs in silent.items() if epochs >= wait)
    return lost if urgency(row.k, width - row.k, width - len(lost)) >= Urgency.DUE else frozenset()
