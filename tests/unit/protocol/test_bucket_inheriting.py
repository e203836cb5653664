"""A restore point that was written during an overwrite."""

from contextlib import closing

from dds.protocol.buckets.changes import Data, Transaction
from dds.protocol.buckets.history import History
from dds.protocol.buckets.inheriting import packed_versions
from dds.protocol.buckets.salvage import reconcile
from dds.storage.client_state.bucket_index import BucketIndex
from dds.wire.buckets import Extent, Piece


def test_an_overwrite_without_its_body_leaves_the_version_before(tmp_path):
    with closing(BucketIndex(tmp_path)) as index:
        change = Transaction(index, 1)
        change.create_bucket("media", {})
        for name, pack in (b"first", b"pack"), (b"second", b"pack"), (b"third", b""):
            change.put("media", "key", Data([Extent(name, 0, 1)], {name: Piece(1, 0, pack)}), name.decode(), {}, None)
        index.apply(change.changes, {})
        for changes in packed_versions(History(index)):
            index.apply(changes, {})
        assert not reconcile(index, lambda _, piece: bool(piece.pack)).lost_objects
        assert History(index).head("media", "key").etag == "second"
