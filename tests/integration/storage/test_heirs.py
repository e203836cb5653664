"""A node's table of heirs, which requests read."""

from unittest.mock import patch

from dds.storage.fragments.heirs import heirs_of, is_heir, note_heir
from tests.support.storage.store_kit import open_store


def test_no_lookup_scans_the_table(tmp_path):
    with open_store(tmp_path / "store") as store:
        note_heir(store, b"new", [b"old"])
        with patch.object(store, "query", wraps=store.query) as query:
            assert (heirs_of(store, b"old"), is_heir(store, b"new"), is_heir(store, b"old")) == ([b"new"], True, False)
        for (text, values), _ in query.call_args_list:
            assert "SCAN" not in str(store.query(f"EXPLAIN QUERY PLAN {text}", values))
