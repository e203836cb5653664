"""The work on one share, and a store's start, do not grow with the store: counts at N and 10 N."""

import os
from collections import Counter

from benchmarks import full_store
from dds.storage.fragments import index
from dds.storage.fragments.fragment_store import FragmentStore


def counts(path, shares, monkeypatch):
    """By task: tens of SQLite's instructions, and listed files."""
    full_store.fill(path, full_store.segments_of(shares))
    found = Counter()
    task = "start"

    def connect(*args, real=index.connect, **named):
        db = real(*args, **named)
        db.set_progress_handler(lambda: found.update([task]), 10)
        return db

    def listdir(directory, real=os.listdir):
        entries = list(real(directory))
        found[task] += len(entries)
        return entries

    with monkeypatch.context() as patch:
        patch.setattr(index, "connect", connect)
        patch.setattr(os, "listdir", listdir)
        with FragmentStore(path, full_store.CONFIG) as store:
            for name, count in ("scrub", 8), ("audit", 2), ("look_up", 2), ("collect", 2), ("rewrite", 16):
                task = "commits and preparation"
                work = getattr(full_store, name)(store, count)
                task = name
                work()
    return found


def test_ten_times_the_fragments_take_no_more_work(tmp_path, monkeypatch):
    small, large = (counts(tmp_path / str(shares), shares, monkeypatch) for shares in (48, 480))
    assert len(small) == 7 and all(large[task] <= 1.2 * small[task] for task in small), (small, large)
