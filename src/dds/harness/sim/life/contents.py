"""What is stored in a simulated life: real segments of one stripe, with the fragments that are the truth about them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Final, NamedTuple

from dds.erasure.geometry import ARCHIVE_SMALL, STANDARD, Geometry
from dds.erasure.segment_builder import SegmentBuilder
from dds.erasure.stripes import decode_stripe
from dds.ledger.params import Params
from dds.primitives.cid import cid_of
from dds.primitives.errors import DDSError
from dds.primitives.ids import PublisherID, SegmentID, SegmentRoot
from dds.primitives.keys import SigningKey
from dds.wire.ledger import StripeRun, stripe_runs
from dds.wire.manifest import Body, Manifest, Run, SegmentRow, open_manifest
from dds.wire.segment import EncodingRecord, FragmentRecord, StripeShape

BLOCK_BYTES: Final = 66_000  # the least, about, that is coded 10+6 and also worth archiving
CLASSES: Final[Mapping[str, Geometry]] = {"standard": STANDARD, "archive": ARCHIVE_SMALL}


class Share(NamedTuple):
    """What one node keeps of one encoding."""

    segment: SegmentID
    root: SegmentRoot
    place: int  # the fragment index


@dataclass(frozen=True, slots=True)
class Encoding:
    """A segment as one class has it. `fragments` are for checks: nobody in the simulation reads them after the put."""

    record: EncodingRecord
    root: SegmentRoot
    fragments: tuple[bytes, ...]

    @property
    def shape(self) -> StripeShape:
        return self.record.stripes[0]

    @property
    def class_name(self) -> str:
        return self.record.class_name

    @property
    def runs(self) -> list[StripeRun]:
        return stripe_runs(self.record.stripes)

    def fragment_record(self, index: int) -> FragmentRecord:
        return self.record.records[0][index]

    def share(self, index: int) -> Share:
        return Share(self.record.segment_id, self.root, index)


@dataclass(slots=True)
class Content:
    """`encodings`: every one that there ever was, by root; the ledger says which one counts."""

    name: str
    publisher: bytes
    block: bytes
    segment_id: SegmentID
    manifest: bytes  # signed; it names the segment, whatever its encoding
    encodings: dict[bytes, Encoding] = field(default_factory=dict)  # by segment root
    payers: set[str] = field(default_factory=set)  # who wants to keep it, and whose escrow always has enough
    removed: bool = False  # its first publisher has ended it
    registered: bool = False
    is_forgotten: bool = False  # a restore of the ledger undid its put, and it is not registered again yet
    moved_epoch: int = 0
    reads: int = 0  # since then
    read_epoch: int = 0

    def is_named_by(self, manifest: bytes | None, network: str) -> bool:
        """Whether a reader that knows the ContentID comes to the segment by these bytes."""
        try:
            found = open_manifest(manifest or b"", network)
        except DDSError:
            return False
        return found.content == cid_of(self.block) and found.body.segments[0].segment_id == self.segment_id

    def is_block(self, found: bytes) -> bool:
        return found == self.block


def encode(block: bytes, class_name: str) -> Encoding:
    builder = SegmentBuilder(*CLASSES[class_name], class_name)
    done = [*builder.add(cid_of(block), block)]
    closed = builder.close()
    (stripe,) = [*done, *closed.stripes]
    return Encoding(closed.record, closed.record.root(), stripe.fragments)


def new_content(rng: Random, name: str, publisher: SigningKey, network: str) -> Content:
    block = rng.randbytes(BLOCK_BYTES)
    first = encode(block, "standard")
    body = Body((SegmentRow(first.record.segment_id, ()),), (Run(0, 0, 1, 0),))
    manifest = Manifest(
        content=cid_of(block),
        publisher=PublisherID(publisher.public),
        kind="file",
        class_name="standard",
        chunker="one block",
        content_bytes=BLOCK_BYTES,
        dag_bytes=BLOCK_BYTES,
        unique_bytes=BLOCK_BYTES,
        stored_bytes=BLOCK_BYTES,
        created_ms=0,
        body=body,
    ).sign(publisher, network)
    return Content(name, publisher.public, block, first.record.segment_id, manifest, {first.root: first})


def block_of(encoding: Encoding, have: Mapping[int, bytes]) -> bytes:
    """What a reader makes of k fragments."""
    return decode_stripe(encoding.shape, have)[: encoding.record.index_offset]


def epoch_days(epochs: int, params: Params) -> int:
    return epochs * params.epoch_ms // 86_400_000
