"""One epoch's scan of a node's store: read once, opened for each witness.

Fragments not yet sealed are sealed in memory, so a node that is behind spends CPU but still passes. Unreadable data leaves a
hole in the tree, which matters only if a witness samples it. Methods block on the disk; the tree uses 32 bytes of memory per
leaf.
Source: docs/spec/proofs.md, "Scans".
"""

from __future__ import annotations

from dds.node.keep.service import own_encoding
from dds.primitives.errors import NotFoundError
from dds.primitives.ids import SegmentID, id_text
from dds.primitives.merkle import leaf_hash, path_of, root_of
from dds.proofs.audit import Asked, statement_of
from dds.proofs.challenge import Target
from dds.proofs.scan import Scanned, fragments_of, places_of, salted_hashes
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.image import HASH_BYTES
from dds.wire.scan import Opening
from dds.wire.segment import EncodingRecord, FragmentRecord


class Scan:
    """Call `read` for each of `fragments`; then `root` and `open`, from any thread."""

    def __init__(self, store: FragmentStore, asked: Asked) -> None:
        self._store, self._asked = store, asked
        self.fragments = fragments_of(asked)
        self._encodings: dict[bytes, EncodingRecord] = {}
        self._hashes = [b""] * len(self.fragments)  # each fragment's leaf hashes, concatenated
        self._tops = [bytes(HASH_BYTES)] * len(self.fragments)

    def read(self, number: int) -> None:
        """
        Raises:
            DDSError: the fragment is not here, or damaged.
        """
        record = self._record(self.fragments[number])
        hashes = salted_hashes(self._asked, self._store.read_sealed(record.root, self._asked.node_id, 0, record.leaf_count))
        self._hashes[number], self._tops[number] = b"".join(hashes), leaf_hash(root_of(hashes))

    def root(self) -> bytes:
        return root_of(self._tops)

    def open(self, draw: bytes) -> list[Opening]:
        """
        Raises:
            DDSError: a sampled leaf cannot be read.
        """
        return [self._opening(*place) for place in places_of(self.fragments, draw)]

    def _opening(self, number: int, leaf: int) -> Opening:
        fragment, joined = self.fragments[number], self._hashes[number]
        if not joined:
            raise NotFoundError(f"stripe {fragment.stripe} of segment {id_text(fragment.segment_id)} could not be scanned")
        root, hashes = self._record(fragment).root, [joined[at : at + HASH_BYTES] for at in range(0, len(joined), HASH_BYTES)]
        _, (plain,), (path,) = self._store.read_leaves(root, leaf, 1, fresh=False)
        target = Target(fragment.segment_id, fragment.index, fragment.stripe, leaf)
        record_path = statement_of(self._encodings[fragment.segment_id], target, plain, path).record_path
        sealed = self._store.read_sealed(root, self._asked.node_id, leaf, 1)
        return Opening(sealed, root, path, record_path, root_of(hashes), path_of(hashes, leaf), path_of(self._tops, number))

    def _record(self, fragment: Scanned) -> FragmentRecord:
        segment_id = SegmentID(fragment.segment_id)
        if segment_id not in self._encodings:
            for held in (own_encoding(raw) for raw, _ in self._store.segment(segment_id)):
                if held.root() == self._asked.segments[segment_id].segment_root:
                    self._encodings[segment_id] = held
        encoding = self._encodings.get(segment_id)
        record = None if encoding is None else dict(encoding.fragments_of(fragment.index)).get(fragment.stripe)
        if record is None or record.size != fragment.size:
            raise NotFoundError(f"the local copy of segment {id_text(segment_id)} is missing or does not match the ledger")
        return record
