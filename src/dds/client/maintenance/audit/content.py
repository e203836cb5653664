"""Audits every segment in an object's manifest and combines the results into one report.

Source: docs/spec/proofs.md, "Possession".
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.maintenance.audit.segment import AuditedSegment, Found, audit_segment
from dds.client.read.dag_check import DagCheck, blocks_of
from dds.client.read.get import Reading
from dds.client.read.logged import check_packed
from dds.client.results import Progress
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.runtime.tasks import gather_all
from dds.wire.manifest import Manifest

SEGMENTS_AT_ONCE: Final = 2  # a node queues only a few possession proofs
MISENCODED: Final = "misencoded"
INCOMPLETE: Final = "incomplete"  # the manifest lacks a block
UNKNOWN: Final = "unknown"


@dataclass(frozen=True, slots=True)
class Problem:
    """A problem with one share or with a whole segment."""

    segment: SegmentID
    found: str  # a failing Found value, MISENCODED, INCOMPLETE or UNKNOWN
    index: int | None = None
    node: NodeID | None = None
    why: str = ""
    node_name: str | None = None


@dataclass(slots=True)
class AuditResult:
    content: CID
    publisher: bytes  # signer of the manifest that lists the segments
    segments: int = 0
    shares: int = 0
    proven: int = 0  # shares, including those that were read
    read: int = 0
    proven_bytes: int = 0
    to_spare: int | None = None  # of the worst audited segment
    liars_needed: int | None = None
    moved_bytes: int = 0
    seconds: float = 0.0
    problems: list[Problem] = field(default_factory=list)
    paid: int = 0  # base units paid to holders for reads beyond their free allowance
    is_room: bool = False  # a head or log, whose holders showed a sample instead of every byte
    partial: bool = False  # only a part of the object is stored, and so audited

    def add(self, segment_id: SegmentID, audited: AuditedSegment) -> None:
        self.is_room = audited.is_room
        for share in audited.shares:
            self.shares += 1
            if share.found.is_there:
                self.proven += 1
                self.read += share.found is Found.READ
                self.proven_bytes += share.size
            else:
                self.problems.append(Problem(segment_id, share.found, share.index, share.node))
        if audited.is_misencoded:
            why = "the holders' fragments are intact but inconsistent with one another"
            self.problems.append(Problem(segment_id, MISENCODED, why=why))
        self.to_spare = _least(self.to_spare, audited.to_spare)
        self.liars_needed = _least(self.liars_needed, audited.liars_needed)


def _least(*numbers: int | None) -> int | None:
    return min((number for number in numbers if number is not None), default=None)


async def audit_content(
    network: Network,
    ledger: LedgerClient | None,
    content: CID,
    hints: Sequence[NodeID] = (),
    *,
    read: bool = False,
    progress: Callable[[Progress], None] = lambda progress: None,
) -> AuditResult:
    """Audit an object. `hints`: nodes that may have its manifest. `read`: download every share instead of a proof.

    Raises:
        DDSError: the manifest or the ledger is unavailable.
    """
    before_paid = await _paid(network)
    started_s, before_bytes = time.monotonic(), _moved_bytes(network)
    (found, rows), is_partial = await Reading(network, content, hints).coverage()
    check_packed(found.manifest)
    named = {row.segment_id: row.holders for row in rows}
    result, room = AuditResult(content, found.manifest.publisher, partial=is_partial), asyncio.Semaphore(SEGMENTS_AT_ONCE)

    async def one(segment_id: SegmentID) -> None:
        async with room:
            try:
                result.add(segment_id, await audit_segment(network, ledger, segment_id, named[segment_id], read=read))
            except UnavailableError as error:
                result.problems.append(Problem(segment_id, UNKNOWN, why=error.message))
        result.segments += 1
        progress(Progress("segments", result.segments, len(named)))

    await gather_all([one(segment_id) for segment_id in named])
    if named and not (result.is_room or is_partial):
        await _check_dag(network, found.manifest, rows[-1].segment_id, result)
    result.moved_bytes, result.seconds = _moved_bytes(network) - before_bytes, time.monotonic() - started_s
    result.paid = await _paid(network) - before_paid
    names = await network.names(each.node for each in result.problems if each.node)
    result.problems = [replace(each, node_name=names.get(each.node or b"")) for each in result.problems]
    return result


async def _check_dag(network: Network, manifest: Manifest, segment: SegmentID, result: AuditResult) -> None:
    """Proofs cover only what the manifest names. `segment` stands for the object in a problem."""
    try:
        with blocks_of(network, manifest) as blocks:
            block = await DagCheck(network).first_missing(blocks)
    except DDSError as error:
        if not result.problems:  # otherwise they explain it
            result.problems.append(Problem(segment, UNKNOWN, why=f"its blocks cannot be listed: {error.message}"))
        return
    if block is not None:
        result.problems.append(Problem(segment, INCOMPLETE, why=f"the manifest lacks block {cid_text(block)}"))


async def _paid(network: Network) -> int:
    return 0 if network.purse is None else await network.purse.settle()


def _moved_bytes(network: Network) -> int:
    total = network.client.total()
    return total.received_bytes + total.sent_bytes
