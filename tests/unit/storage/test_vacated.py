"""A segment is vacated by a removal or a new layout, and never because an object's record is merely gone."""

import pytest

from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.compaction_journal import Switch
from tests.unit.storage.test_needs_index import NEED, SEGMENTS, put

OLD, KEPT, NEW = SEGMENTS[:3]


@pytest.fixture
def catalog(tmp_path):
    with Catalog(tmp_path / "catalog") as catalog:
        put(catalog, b"a", [OLD, KEPT])
        yield catalog


def repack(catalog, cid, before, after):
    switch = Switch(cid, b"manifest", dict.fromkeys(before, NEED), dict.fromkeys(after, NEED))
    catalog.compaction.begin([switch], after[-1], [], 1)
    assert not catalog.keeping.vacated(), "it needs both copies until its manifest is published"
    catalog.compaction.finish([cid])


def test_forgetting_an_object_vacates_nothing(catalog):
    catalog.forget_content(b"a")
    assert not catalog.terms.needed(SEGMENTS)
    assert not catalog.keeping.vacated()


def test_removing_the_last_reference_vacates_all_segments(catalog):
    catalog.remove_references(b"a", lambda reference: False)
    assert not catalog.keeping.vacated()
    catalog.remove_references(b"a", lambda reference: True)
    assert catalog.keeping.vacated() == {OLD: {b"a"}, KEPT: {b"a"}}


def test_a_put_vacates_the_segments_that_its_layout_lacks(catalog):
    put(catalog, b"a", [KEPT, NEW], put_ms=2)
    assert catalog.keeping.vacated() == {OLD: {b"a"}}
    assert catalog.keeping.due(0) == {OLD}


def test_a_repack_vacates_the_segments_that_its_layout_lacks(catalog):
    repack(catalog, b"a", [OLD, KEPT], [KEPT, NEW])
    assert catalog.keeping.vacated() == {OLD: set()}


def test_a_layout_that_is_read_again_vacates_nothing(catalog):
    catalog.replace_copy(b"a", {NEW: NEED})
    assert catalog.terms.needed(SEGMENTS) == {NEW}
    assert not catalog.keeping.vacated()


def test_the_daily_plan_examines_the_strongest_promise_of_each_layout(catalog):
    for cid, segments in (b"b", [OLD, KEPT]), (b"c", [OLD, KEPT]), (b"d", [NEW]), (b"e", None), (b"f", None):
        put(catalog, cid, segments)
    catalog.wanted.promise({b"a": 5, b"b": 9, b"c": 7})
    assert sorted(catalog.wanted.strongest()) == [b"b", b"d", b"e", b"f"]
