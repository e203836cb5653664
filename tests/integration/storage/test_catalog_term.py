"""How long the catalog on the network must last."""

from dds.primitives.cid import cid_of
from dds.storage.client_state.catalog import Catalog, ContentNote, TierNote
from dds.storage.client_state.sync_state import SyncState


def test_the_catalog_lasts_as_long_as_the_longest_prepaid_term_without_any_renewal(tmp_path):
    ends_ms = {cid_of(b"brief"): 1_000_000, cid_of(b"archive"): 9_000_000}
    with Catalog(tmp_path / "catalog.db") as catalog:
        for cid in ends_ms:
            catalog.add_content(ContentNote(cid, cid.hex(), 100, "small", "file", 0), TierNote(1, 2))
        catalog.terms.note_ends(ends_ms, 0)
        assert SyncState(catalog.database).last_end_ms(kept_ms_max=2_000_000) == 9_000_000
