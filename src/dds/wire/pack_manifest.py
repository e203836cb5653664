"""A pack's manifest: the signed manifests of many small objects in one segment, with what they have in common stated once.

It has the form of a manifest, so nodes verify, store, reconcile and delete it as one. Readers never see it: a node expands
the member that they ask for. Source: docs/spec/manifest.md, "Packs".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Final

from msgspec import Meta, Raw

from dds.primitives.cid import CID, RAW, cid_from_bytes, cid_from_digest
from dds.primitives.errors import FormatError
from dds.primitives.hashing import tagged_hash
from dds.primitives.keys import SIGNATURE_BYTES
from dds.primitives.units import SEGMENT_ENTRIES_MAX
from dds.wire.codec import Message, decode, encode
from dds.wire.manifest import PACK_KIND, TEXT_CHARS_MAX, Body, Manifest, Run
from dds.wire.signed import Signed

MEMBERS_MAX: Final = 512  # of about 140 bytes each; they fit a manifest with MEMBER_RUNS_MAX runs each
MEMBER_RUNS_MAX: Final = 16

_Size = Annotated[int, Meta(ge=0, lt=1 << 62)]
_Text = Annotated[str, Meta(min_length=1, max_length=TEXT_CHARS_MAX)]


class Member(Message, frozen=True):
    """The fields in which the manifests of a pack differ."""

    content: bytes
    kind: _Text
    chunker: _Text
    content_bytes: _Size
    dag_bytes: _Size
    unique_bytes: _Size
    stored_bytes: _Size
    runs: Annotated[list[tuple[_Size, _Size, _Size]], Meta(max_length=MEMBER_RUNS_MAX)]  # first, count, position
    signature: Annotated[bytes, Meta(min_length=SIGNATURE_BYTES, max_length=SIGNATURE_BYTES)]


class _Members(Message, frozen=True):
    members: Annotated[list[Raw], Meta(max_length=MEMBERS_MAX)]  # a read decodes only one


def pack_manifest(manifests: Sequence[tuple[Manifest, bytes]]) -> Manifest:
    """Combine manifests, each with its signed bytes, that have the same publisher, class, date and single segment.

    The name depends on the members, so a pack never replaces another one that has different objects.
    """
    first, members = manifests[0][0], list[Raw]()
    for each, raw in manifests:
        assert _common(each) == _common(first)
        sizes = each.content_bytes, each.dag_bytes, each.unique_bytes, each.stored_bytes
        runs = [(run.first, run.count, run.position) for run in each.body.runs]
        members.append(Raw(encode(Member(each.content, each.kind, each.chunker, *sizes, runs, decode(raw, Signed).signature))))
    (row,) = first.body.segments
    name = cid_from_digest(tagged_hash(b"dds/pack-name/v1", row.segment_id, *(each.content for each, _ in manifests)), RAW)
    table, body = encode(_Members(members)), Body((row,))
    return Manifest(
        name, first.publisher, PACK_KIND, first.class_name, "none", 0, 0, 0, 0, first.created_ms, body, members=table
    )


def member_contents(manifest: Manifest) -> list[CID]:
    """The ContentIDs of a pack's members, in order; none for an ordinary manifest.

    Raises:
        FormatError
    """
    return [CID(_member(raw).content) for raw in _table(manifest)] if manifest.members else []


def expand_member(pack: Manifest, number: int) -> tuple[Manifest, bytes]:
    """Return a member's own manifest and its signed bytes. The signature is left to the reader to verify.

    Raises:
        FormatError
    """
    if number >= len(table := _table(pack)):
        raise FormatError(f"a pack has no member {number}")
    each = _member(table[number])
    sizes = each.content_bytes, each.dag_bytes, each.unique_bytes, each.stored_bytes
    body = Body(pack.body.segments, tuple(Run(0, *run) for run in each.runs))
    manifest = Manifest(
        CID(each.content), pack.publisher, each.kind, pack.class_name, each.chunker, *sizes, pack.created_ms, body
    )
    return manifest, encode(Signed(manifest.encode(), pack.publisher, each.signature))


def _common(manifest: Manifest) -> tuple[object, ...]:
    return manifest.publisher, manifest.class_name, manifest.created_ms, manifest.body.segments


def _table(pack: Manifest) -> list[Raw]:
    if len(pack.body.segments) != 1:
        raise FormatError("a pack must name one segment")
    return decode(pack.members, _Members).members


def _member(raw: Raw) -> Member:
    member = decode(bytes(raw), Member)
    cid_from_bytes(member.content)
    for first, count, _ in member.runs:
        if not 0 < count <= SEGMENT_ENTRIES_MAX - first:
            raise FormatError("a run of a pack's member is out of range")
    return member
