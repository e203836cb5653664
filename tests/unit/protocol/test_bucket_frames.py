"""A copy of a bucket index with unread frames answers as the whole one does, or not at all."""

import random
from contextlib import closing
from functools import partial

import pytest

from dds.protocol.buckets import frames
from dds.protocol.buckets.frames import NotLoaded, cut_frames
from dds.storage.client_state.bucket_index import BucketIndex
from dds.wire.buckets import Directory

KEYS = [table + bytes([number]) for table in (b"k", b"o", b"p") for number in range(0, 256, 5)]


@pytest.mark.parametrize("seed", range(10))
def test_frames_may_be_loaded_in_any_order_and_between_commits(tmp_path, monkeypatch, seed):
    def changed(count):
        changes = {key: rng.choice([None, b"", rng.randbytes(4)]) for key in sorted(rng.sample(KEYS, count))}
        model.update(changes)
        return changes

    def answer(look):
        while True:
            try:
                return look()
            except NotLoaded as miss:
                frame = rng.choice(sorted(miss.frames))
                index.fill(frame, stored[frame.layer][frame.offset])

    monkeypatch.setattr(frames, "FRAME_BYTES", 12)
    rng = random.Random(seed)
    model = {}
    stored = {}
    with closing(BucketIndex(tmp_path)) as index:
        for layer in b"old", b"middle", b"new":
            stored[layer] = [*cut_frames(changed(70).items())]
            rng.shuffle(stored[layer])
            index.reserve(layer, Directory({}, frames=[(min(each), 1, len(each)) for each in stored[layer]]))
            index.apply(changed(5), {})
        for key in rng.sample(KEYS, len(KEYS)):
            index.apply(changed(1), {})
            assert answer(partial(index.get, key)) == model.get(key)
            start, stop = sorted(rng.sample(KEYS, 2))
            expected = [row for row in sorted(model.items()) if start <= row[0] < stop and row[1] is not None]
            assert answer(partial(index.scan, start, stop, 3)) == expected[:3]
        answer(partial(index.scan, *frames.ALL_KEYS, 1000))
        assert {key: value for _, key, value in index.changes(0, index.stamp, 1000)} == model
