"""A layout that was read earlier must not replace one that is recorded meanwhile: the new copy would count as vacated."""

from types import SimpleNamespace

import pytest

from dds.client.objects import home_terms
from dds.client.objects.home_terms import HomeTerms, needs_of_home
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import Need
from dds.wire.ledger import StripeRun
from tests.unit.storage.test_needs_index import NEED, SEGMENTS, put
from tests.unit.storage.test_vacated import repack

OLD, NEW = SEGMENTS[:2]
CONTENT = b"a"
MOVED = SimpleNamespace(former=object(), stripes=[StripeRun(2, 4, 2, 1 << 18)], released=0)  # as the ledger has it
MOVED_NEED = Need(0b11, 4, 6)


@pytest.fixture
def catalog(tmp_path):
    with Catalog(tmp_path / "catalog") as catalog:
        yield catalog


def nothing(catalog):
    pass


def second_put(catalog):
    put(catalog, CONTENT, [NEW], put_ms=2)


def compaction(catalog):
    catalog.terms.set_needs(CONTENT, {OLD: NEED})  # it reads the layout for itself
    repack(catalog, CONTENT, [OLD], [NEW])


@pytest.mark.parametrize("meanwhile", [nothing, second_put, compaction])
async def test_a_slow_manifest_replaces_no_newer_layout(catalog, monkeypatch, meanwhile):
    async def read_needs(*_):
        meanwhile(catalog)
        return {OLD: NEED}

    needed = OLD if meanwhile is nothing else NEW
    put(catalog, CONTENT, None)
    monkeypatch.setattr(home_terms, "read_needs", read_needs)
    found = await needs_of_home(SimpleNamespace(now_ms=lambda: 0), catalog, catalog.contents())
    assert found == catalog.terms.needs() == {CONTENT: {needed: NEED}}
    assert needed not in catalog.keeping.vacated()


@pytest.mark.parametrize(
    ("meanwhile", "needs"), [(nothing, {OLD: MOVED_NEED}), (second_put, {NEW: NEED}), (compaction, {NEW: NEED})]
)
def test_following_a_move_replaces_no_newer_layout(catalog, meanwhile, needs):
    put(catalog, CONTENT, [OLD])
    found = HomeTerms(catalog.contents(), catalog.terms.needs(), None)
    meanwhile(catalog)
    home_terms._following_moves(catalog, found, SimpleNamespace(segments={OLD: MOVED}))
    assert catalog.terms.needs() == {CONTENT: needs}
    assert needs.keys().isdisjoint(catalog.keeping.vacated())
