"""A storage node's request handling below HTTP: validates, calls the fragment store, and signs the result.

Defines the requirements for commits, manifests and reads, and the contents of replies. It knows nothing of sockets, peer quotas
or the event loop; every method may block on the disk and runs in a worker thread. `commit` signs the receipt only after the
store's fsync.

Source: docs/spec/wire.md.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from dds.content.anchors import find_anchor, is_anchor_of
from dds.node.keep.staging import Left, Staged
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import (
    ContentRefused,
    CorruptError,
    FormatError,
    InputError,
    LimitError,
    NotFoundError,
    PaymentRequired,
)
from dds.primitives.hashing import Buffer
from dds.primitives.ids import ID_BYTES, UPLOAD_ID_BYTES, FragmentRoot, NodeID, PublisherID, SegmentID, UploadID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import RECORD_BYTES_MAX, STRIPES_PER_SEGMENT_MAX
from dds.storage.fragments.commit import Committed, ManifestNote
from dds.storage.fragments.disks import DiskMissingError
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.heirs import heirs_of, is_heir
from dds.storage.fragments.image import ImageBuffer
from dds.storage.fragments.manifest_anchors import file_now
from dds.storage.fragments.manifest_index import Rank
from dds.storage.fragments.manifest_order import named_segments
from dds.storage.fragments.pack_members import members
from dds.storage.fragments.served_manifests import is_withdrawn, own_manifest, served_manifests
from dds.storage.fragments.strangers import drop_ended
from dds.storage.fragments.upkeep import Upkeep
from dds.storage.node_state.denylist import DenylistFile
from dds.transport.routes import Span
from dds.wire import withdrawals
from dds.wire.api import (
    COMMIT_INLINE_BYTES_MAX,
    FRAME_BODY_BYTES_MAX,
    FRAMES_MAX,
    INLINE_BYTES_MAX,
    LEAVES_MAX,
    PROBE_REPLY_BYTES_MAX,
    CommitRequest,
    ContentReply,
    InlineFragment,
    LeavesReply,
    LeavesRequest,
    ReadRequest,
    SegmentReply,
)
from dds.wire.codec import decode, encode
from dds.wire.ledger import stripe_runs, stripes_hash
from dds.wire.manifest import Manifest, open_manifest
from dds.wire.pack_manifest import member_contents
from dds.wire.receipts import CONTRACT_BYTES_MAX, RECEIPT_VERSION, Receipt, is_contract, sign_receipt
from dds.wire.rooms import Room, room_named
from dds.wire.segment import ENCODING_TAG, ENCODING_VERSION, EncodingRecord, decode_encoding
from dds.wire.signed import ENVELOPE_BYTES_MAX, Signed, open_signed

SMALL_SEGMENTS_MAX = 4  # for an object with more segments, the reply has only manifests
GARBAGE_SHARE_OF_CAPACITY = 8  # with more journal garbage than capacity / N, only payers may stage
OWN_SEGMENTS_LOOKED_AT_MAX = 16  # when checking who encoded them
ENCODINGS_BYTES_MAX = RECORD_BYTES_MAX  # together in one content reply


@dataclass(frozen=True, slots=True)
class CommitResult:
    """The result of a commit."""

    receipt: bytes  # signed
    encoding: EncodingRecord
    index: int
    manifest: Manifest | None  # sent with the commit
    left: Staged  # still staged under the upload
    manifest_kept: bool | None = None  # whether that manifest is now held; None if none was sent
    is_repair: bool = False  # or a move: the segment was already on the ledger. Only a paid node knows
    is_room: bool = False


class NodeService:
    """Implements the wire's messages over a node's store and key. Thread-safe."""

    def __init__(self, store: FragmentStore, key: SigningKey, network: str, refused: DenylistFile | None = None) -> None:
        """`refused` is the operator's denylist."""
        self._store = store
        self._refused = refused
        self._key = key
        self._network = network
        self.node_id = NodeID(key.public)

    # ---- writing

    def stage(self, owner: NodeID, upload: UploadID, root: FragmentRoot, data: Buffer | ImageBuffer) -> None:
        """Keep a fragment durably until its upload commits.

        Raises:
            IntegrityError: the bytes do not give `root`.
            DiskFullError, StorageError
        """
        self._store.stage(upload, owner, data, root=root)

    def stage_many(self, owner: NodeID, upload: UploadID, fragments: Sequence[Buffer | ImageBuffer]) -> list[FragmentRoot]:
        """Keep fragments durably, all or none; their roots in order."""
        return self._store.stage_many(upload, owner, fragments)

    def staged(self, owner: NodeID, upload: UploadID) -> list[FragmentRoot]:
        return self._store.staged(upload, owner)

    def left(self, owner: NodeID, upload: UploadID) -> Staged:
        """How much the store has staged under an upload."""
        roots = self.staged(owner, upload)
        found = (self._store.find(root) for root in roots)
        return Staged(sum(fragment[0] for fragment in found if fragment is not None), len(roots))

    def all_left(self) -> list[Left]:
        """Return every upload that has staged data."""
        now_ms = self._store.time.now_ms()
        return [
            Left(NodeID(owner), UploadID(upload), Staged(size, count), max(0, now_ms - at_ms) / 1000)
            for upload, owner, size, count, at_ms in self._store.uploads()
        ]

    def is_behind(self) -> bool:
        """Whether journal garbage grows faster than compaction clears it. A peer that keeps staging and discarding small
        fragments uses space that no staging quota counts.
        """
        config = self._store.config
        overdue = 2 * Upkeep(self._store).garbage_bytes() - self._store.log.bytes_total  # above 0 compaction has work to do,
        return overdue > config.capacity_bytes // GARBAGE_SHARE_OF_CAPACITY + 2 * config.pack_bytes  # if there are two packs

    def discard(self, owner: NodeID, upload: UploadID) -> Staged:
        """Discard an upload's staged data. Returns what remains, since another request may have raced with this one."""
        self._store.abort(upload, owner)
        return self.left(owner, upload)

    def commit(self, owner: NodeID, request: CommitRequest, bytes_max: int | None = None) -> CommitResult:
        """Make a share permanent and return its receipt. Idempotent.

        Raises:
            PaymentRequired: it exceeds `bytes_max`.
            ContentRefused: it is on the denylist. UnavailableError: the node is exiting.
            FormatError, IntegrityError: a record is invalid.
            InputError: the index, a fragment or the manifest does not belong to the segment.
            NotFoundError: a fragment of the share was neither staged nor sent.
            DiskFullError, StorageError
        """
        _check_commit_shape(request)
        envelope = open_signed(
            request.encoding, ENCODING_TAG, self._network, max_bytes=RECORD_BYTES_MAX, known=ENCODING_VERSION
        )
        encoding = decode_encoding(envelope.payload)
        if request.index >= encoding.width:
            raise InputError(f"index {request.index} is out of range for a segment with {encoding.width} fragments per stripe")
        if bytes_max is not None:
            _check_paid_for(encoding, request, bytes_max)
        if (room := room_named(request.contract)) is not None:
            _check_room(room, encoding, is_paid=bytes_max is not None)
        manifest = None if request.manifest is None else self._manifest_naming(request.manifest, encoding.segment_id)
        self.check_refused(content=None if manifest is None else manifest.content, segment=encoding.segment_id)
        note = _note(manifest, request.manifest) if manifest is not None and request.manifest is not None else None
        upload = UploadID(request.upload)
        held = self._store.commit(upload, owner, encoding, request.encoding, request.index, request.inline, note, room)
        receipt = self._receipt(encoding, request.index, held, request.contract)
        left = self.left(owner, upload)
        return CommitResult(receipt, encoding, request.index, manifest, left, held.manifest_kept, is_room=room is not None)

    def keep_manifest(self, raw: bytes, sender: bytes | None = None) -> tuple[Manifest, bool]:
        """Store a manifest that names a segment held here, or that replaces its publisher's manifest after a compaction.

        A pack with a denylisted member is refused only if its publisher is the `sender`, who can send the others singly.

        Returns:
            the manifest and whether it was kept. It is not if its publisher has a better one here, or the slots for publishers
            without data here are full.

        Raises:
            FormatError, IntegrityError: it is malformed, or its signature is wrong.
            InputError: none of its segments is held here.
            LimitError: the quota for manifests without a segment is used up. ContentRefused: it is on the denylist.
        """
        manifest = open_manifest(raw, self._network)
        self.check_refused(content=manifest.content)
        contents = member_contents(manifest)
        if sender == manifest.publisher:
            self.check_none_refused(contents)
        named = named_segments(manifest)
        held = [segment for segment, indices in zip(named, self._store.holding(named), strict=True) if indices]
        if manifest.kind == withdrawals.KIND:  # a manifest is served while its shares are in the trash
            held = self._store.known(named)
        if self.is_withdrawn(manifest):
            has_former = is_heir(self._store, manifest.publisher)
            is_new = has_former and self._store.manifest_of(manifest.content, manifest.publisher) is None
            if is_new and has_encoded(self._store, manifest.publisher, held):  # it must still hide those of its former keys
                self._store.put_manifest(_note(manifest, raw), Rank.OWNED)
            return manifest, False
        if (before := self._store.manifest_of(manifest.content, manifest.publisher)) and self.is_withdrawn(
            own_manifest(before)
        ):
            drop_ended(self._store, manifest.content, manifest.publisher, before)  # its date may be the later one
        if not held and self._rank_of(manifest.content, manifest.publisher) == Rank.ALONE:
            raise InputError("this node holds no segment that the manifest lists", hint="send it to the segments' holders")
        rank = Rank.OWNED if not held or has_encoded(self._store, manifest.publisher, held) else Rank.ALONE
        is_kept = self._store.put_manifest(_note(manifest, raw), rank)
        if is_kept and (contents or manifest.kind == withdrawals.KIND):
            file_now(self._store, manifest)
        return manifest, is_kept

    def is_by_encoder(self, raw: bytes) -> bool:
        """Whether the publisher of a manifest that `keep_manifest` has verified encoded one of its segments here."""
        manifest = own_manifest(raw)
        return has_encoded(self._store, manifest.publisher, self._store.known(named_segments(manifest)))

    def is_withdrawn(self, manifest: Manifest) -> bool:
        return is_withdrawn(self._store, manifest)

    def _rank_of(self, content: CID, publisher: PublisherID) -> Rank:
        packed = members(self._store, content, 1, publisher=publisher)
        return max([self._store.manifest_rank(content, publisher), *(each.rank for each in packed)])

    # ---- reading

    def content(self, cid: CID) -> ContentReply:
        """Return an object's manifests, the newest of publishers with data here first, and its segments if they are small.

        Raises:
            NotFoundError: the object is unknown. ContentRefused: it is on the denylist.
        """
        self.check_refused(content=cid)
        if not (manifests := served_manifests(self._store, cid, self.node_id)):
            raise NotFoundError(f"no manifest of {cid_text(cid)} is held here")
        return ContentReply(manifests, *self._parts_of(manifests))

    def probe(self, cid: CID) -> ContentReply:
        """`content` within PROBE_REPLY_BYTES_MAX. An empty reply tells the reader to ask again in full."""
        reply = self.content(cid)
        if any(own_encoding(raw).stripes[0].k > 1 for raw in reply.encodings):  # one coded fragment saves no request
            reply = ContentReply(reply.manifests, reply.encodings, [])
        return reply if len(encode(reply)) <= PROBE_REPLY_BYTES_MAX else ContentReply([], [], [])

    def segment(self, segment: SegmentID) -> SegmentReply:
        """
        Raises:
            NotFoundError: nothing of it is held.
        """
        held = self._store.segment(segment)
        if not held:
            raise NotFoundError(f"this node holds no part of segment {id_text(segment)}")
        indices = {index for _, at in held for index in at}
        return SegmentReply([raw for raw, _ in held], sorted(indices))

    def room(self, segment: SegmentID) -> Room:
        """
        Raises:
            NotFoundError: no share of it here is a room.
        """
        found = next(filter(None, map(self._store.room, self._store.holds([segment]))), None)
        if found is None:
            raise NotFoundError(f"this node holds no room for segment {id_text(segment)}")
        return found

    def holding(self, segments: list[bytes]) -> list[list[int]]:
        if any(len(segment) != ID_BYTES for segment in segments):
            raise FormatError("a segment identifier has the wrong length")
        return self._store.holding([SegmentID(segment) for segment in segments])

    def read_asked(self, root: FragmentRoot, span_of: Callable[[int], Span | None]) -> tuple[int, bytes]:
        """Return a fragment's size and the range `span_of(size)`, or no bytes if that is None.

        Raises:
            NotFoundError: the fragment is not held.
            CorruptError: it is damaged.
            ContentRefused: the operator does not serve it.
        """
        self._check_fragment(root)
        return self._store.read_chosen(root, lambda size: None if (span := span_of(size)) is None else (span.start, span.stop))

    def read_many(self, request: ReadRequest) -> list[bytes | memoryview | None]:
        """Return the requested ranges in order, with None for a missing, denied or damaged fragment.

        Raises:
            FormatError, LimitError: more than a frame list carries.
            InputError: a range outside its fragment.
        """
        check_read_request(request)
        return [self._read_item(FragmentRoot(item.root), item.offset, item.length) for item in request.items]

    def leaves(self, request: LeavesRequest) -> LeavesReply:
        """
        Raises:
            NotFoundError: the fragment is not held.
            InputError: leaves that it does not have.
            ContentRefused: the operator does not serve them.
        """
        if len(request.root) != ID_BYTES or not 0 < request.count <= LEAVES_MAX or not 0 <= request.first < 1 << 32:
            raise FormatError(f"a request must ask for 1 to {LEAVES_MAX} leaves")
        if request.count > 1:  # witnesses use a single leaf to check that it is still held
            self._check_fragment(FragmentRoot(request.root))
        return LeavesReply(*self._store.read_leaves(FragmentRoot(request.root), request.first, request.count))

    # ---- parts

    def _read_item(self, root: FragmentRoot, offset: int, length: int) -> bytes | memoryview | None:
        try:
            self._check_fragment(root)
            return self._store.read_view(root, offset, length)
        except ContentRefused, CorruptError, DiskMissingError, NotFoundError:
            return None

    def check_refused(self, *, content: CID | None = None, segment: SegmentID | None = None) -> None:
        """
        Raises:
            ContentRefused: it is on the denylist.
        """
        if self._refused is not None:
            self._refused.check(content=content, segment=segment)

    def check_none_refused(self, contents: Sequence[CID]) -> None:
        """Like `check_refused`, for many objects."""
        for content in contents if self._refused is not None and contents and self._refused.look() else ():
            self.check_refused(content=content)

    def _check_fragment(self, root: FragmentRoot) -> None:
        """Like `check_refused`, for a fragment's segment."""
        if self._refused is not None and self._refused.segments():
            share = self._store.share_of(root)
            self.check_refused(segment=None if share is None else share[0])

    def _manifest_naming(self, raw: bytes, segment: SegmentID) -> Manifest:
        manifest = open_manifest(raw, self._network)
        if segment not in named_segments(manifest):
            raise InputError("the manifest does not list the segment that it was sent with")
        return manifest

    def _receipt(self, encoding: EncodingRecord, index: int, held: Committed, contract: bytes) -> bytes:
        receipt = Receipt(
            version=RECEIPT_VERSION,
            network=self._network,
            contract=contract,
            segment_id=encoding.segment_id,
            segment_root=encoding.root(),
            index=index,
            node_id=self.node_id,
            fragment_bytes=held.fragment_bytes,
            leaf_count=held.leaf_count,
            expires_ms=0,
        )
        return sign_receipt(self._key, receipt)

    def _parts_of(self, manifests: list[bytes]) -> tuple[list[bytes], list[InlineFragment]]:
        """Return the encoding records and held fragments of these manifests' small segments. Earlier manifests go first, so
        that a worse one cannot crowd out a better one.
        """
        encodings: list[bytes] = []
        inline: list[InlineFragment] = []
        seen: set[SegmentID] = set()
        for raw in manifests:
            manifest = own_manifest(raw)
            named = set(named_segments(manifest)) - seen
            if len(seen) + len(named) > SMALL_SEGMENTS_MAX:
                continue
            seen |= named
            records, wanted = self._small_parts(named, ENCODINGS_BYTES_MAX - sum(map(len, encodings)))
            encodings += records
            is_mostly_others = sum(wanted.values()) > manifest.stored_bytes + PROBE_REPLY_BYTES_MAX
            if is_mostly_others and all(own_encoding(each).stripes[0].k > 1 for each in records):
                continue  # a slot of a pack is unlikely to contain this object
            if sum(wanted.values()) <= INLINE_BYTES_MAX - sum(len(each.data) for each in inline):
                parts = [(root, self._read_item(root, 0, size)) for root, size in wanted.items()]
                inline += [InlineFragment(root, bytes(data)) for root, data in parts if data is not None]
        return encodings, inline

    def _small_parts(self, segments: set[SegmentID], bytes_max: int) -> tuple[list[bytes], dict[FragmentRoot, int]]:
        """Return the segments' encoding records, and the roots and sizes of held fragments; nothing if the records are too
        large.
        """
        encodings: list[bytes] = []
        wanted: dict[FragmentRoot, int] = {}
        for segment in sorted(segments):
            for raw, indices in self._store.segment(segment):
                encodings.append(raw)
                record = own_encoding(raw)
                wanted.update((f.root, f.size) for index in indices for _, f in record.fragments_of(index))
        return (encodings, wanted) if sum(map(len, encodings)) <= bytes_max else ([], {})


def check_read_request(request: ReadRequest) -> None:
    """
    Raises:
        FormatError, LimitError
    """
    if len(request.items) > FRAMES_MAX:
        raise LimitError(f"at most {FRAMES_MAX} ranges in one request")
    if any(len(item.root) != ID_BYTES or item.offset < 0 or item.length <= 0 for item in request.items):
        raise FormatError("malformed range")
    if sum(item.length for item in request.items) > FRAME_BODY_BYTES_MAX:
        raise LimitError(f"at most {FRAME_BODY_BYTES_MAX} bytes in one request")


def _check_paid_for(encoding: EncodingRecord, request: CommitRequest, bytes_max: int) -> None:
    size = sum(record.size for _, record in encoding.fragments_of(request.index))
    if size > bytes_max:
        raise PaymentRequired(f"index {request.index} of the segment has {size} bytes, but only {bytes_max} are reserved")
    if request.contract[ID_BYTES:CONTRACT_BYTES_MAX] != stripes_hash(stripe_runs(encoding.stripes)):
        raise PaymentRequired(
            "the contract does not match the segment's stripes, so audits could ask for data that this node lacks"
        )


def _check_room(room: Room, encoding: EncodingRecord, *, is_paid: bool) -> None:
    """Verify the room's key: the ledger takes it from the receipts, and witnesses audit this node against it."""
    if not is_paid:
        raise InputError("a room needs a ledger")
    if not is_anchor_of(room, encoding.segment_id):
        raise InputError("the key does not belong to this anchor")
    anchor = find_anchor(room)
    if (encoding.index_offset, encoding.index_bytes) != (anchor.block_bytes, len(anchor.index_raw)):
        raise InputError("the encoding record does not have the size of this anchor")


def _check_commit_shape(request: CommitRequest) -> None:
    if len(request.upload) != UPLOAD_ID_BYTES or not is_contract(request.contract) or request.index < 0:
        raise FormatError("the commit has malformed fields")
    if len(request.inline) > STRIPES_PER_SEGMENT_MAX or sum(map(len, request.inline)) > COMMIT_INLINE_BYTES_MAX:
        raise LimitError(
            f"a commit may carry at most {COMMIT_INLINE_BYTES_MAX} bytes of inline fragments", hint="stage larger ones first"
        )


def _note(manifest: Manifest, raw: bytes) -> ManifestNote:
    return ManifestNote(manifest.content, manifest.publisher, manifest.created_ms, raw)


def has_encoded(store: FragmentStore, publisher: PublisherID, segments: Sequence[SegmentID]) -> bool:
    """Whether this publisher, or a former key of it, encoded one of these segments held here. Checks only the first few."""
    found = (raw for segment in segments[:OWN_SEGMENTS_LOOKED_AT_MAX] for raw, _ in store.segment(segment))
    return any(signer == publisher or publisher in heirs_of(store, signer) for signer in map(_signer, found))


def _signer(encoding: bytes) -> bytes:
    return decode(encoding, Signed, max_bytes=RECORD_BYTES_MAX + ENVELOPE_BYTES_MAX).key


def own_encoding(raw: bytes) -> EncodingRecord:
    return decode_encoding(decode(raw, Signed, max_bytes=RECORD_BYTES_MAX + ENVELOPE_BYTES_MAX).payload)
