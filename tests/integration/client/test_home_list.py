"""What contents need and how healthy they are, over real servers and stores in one process."""

from __future__ import annotations

import random
import time
from pathlib import Path

import pytest

from dds.client.discovery.resolver import Resolver, own_manifest
from dds.client.objects.expiry import over
from dds.client.objects.home_terms import all_contents, load_terms, needs_of_home, note_put, read_needs
from dds.client.objects.listing import health_of, list_rows, live_fragments
from dds.client.objects.term import explain_expiry, explain_unpaid
from dds.client.results import PutOptions
from dds.ledger.params import Params
from dds.ledger_client.client import open_ledger
from dds.primitives.errors import NotFoundError
from dds.primitives.units import MIB
from dds.protocol.terms import PUT_AGAIN
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import End, Need
from tests.support.ledger.ledger_desk import ledger_desk
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import put, reader, sites

CLASS = PutOptions(class_name="custom", k=2, m=3)  # stripes of 2 MiB


async def test_a_content_needs_the_stripes_of_its_own_blocks_and_is_as_healthy_as_its_holders(tmp_path: Path) -> None:
    whole, part, home = tmp_path / "whole", tmp_path / "part", tmp_path / "home"
    whole.write_bytes(random.Random(1).randbytes(6 * MIB))
    part.write_bytes(whole.read_bytes()[:MIB])
    async with sites(tmp_path, 5) as nodes, reader(nodes) as network:
        first = await put(network, home, whole, CLASS)
        second = await put(network, home, part, CLASS)
        with Catalog(home / "catalog.sqlite") as catalog:
            notes = all_contents(catalog)
            needs = await needs_of_home(network, catalog, notes)
            ((segment, all_of_it),) = needs[first.content].items()
            assert needs[second.content][segment].stripes & 1  # its only block lies in the first stripe
            assert needs[second.content][segment].stripes.bit_count() == 2 < all_of_it.stripes.bit_count()  # and the index
            assert (all_of_it.k, all_of_it.n) == (2, 5)
            for note in notes:
                resolver = Resolver(network)
                manifest = (await own_manifest(network, resolver, note)).manifest
                resolver.close()
                catalog.terms.set_needs(note.cid, {})
                note_put(catalog, NETWORK, manifest, 5)  # as a put notes it, without asking anybody
                assert catalog.terms.needs()[note.cid] == needs[note.cid] == await read_needs(network, catalog, note)
            found = await load_terms(network, catalog, None, notes)
            assert await live_fragments(network, catalog, None, found) == {segment: 5}
            catalog.forget_segment(segment)  # as a put does that may not rely on it any more
            assert await live_fragments(network, catalog, None, found) == {segment: 5}
            await nodes[0].stop()
            await nodes[1].stop()
            live = await live_fragments(network, catalog, None, found)
            rows = list_rows(found, live, 0, is_paid=False).contents
            assert [(row.health, row.live, row.fragments, row.term) for row in rows] == [("at-risk", 3, 5, "none")] * 2
            for node in nodes[2:]:
                await node.stop()
            rows = list_rows(found, await live_fragments(network, catalog, None, found), 0, is_paid=False).contents
            assert [(row.health, row.live) for row in rows] == [("unknown", None)] * 2, "nobody knows who had it"


async def test_a_reader_learns_from_the_ledger_that_nobody_pays_any_more(tmp_path: Path) -> None:
    source, error = tmp_path / "file", NotFoundError("nobody has it", hint="try again")
    source.write_bytes(b"once paid for")
    with ledger_desk(tmp_path / "books") as desk:
        async with sites(tmp_path, 5) as nodes, reader(nodes) as network:
            content = (await put(network, tmp_path / "home", source, CLASS)).content
            async with open_ledger(desk.home.client_config().ledger, network=NETWORK) as ledger:
                await explain_unpaid(error, network, ledger, content)
    assert error.message == "nobody has it; its term has ended: 1 of its 1 segments are no longer paid for"
    assert error.hint is not None and PUT_AGAIN in error.hint


@pytest.mark.parametrize(
    ("live", "health"), [(16, "healthy"), (13, "healthy"), (12, "at-risk"), (10, "at-risk"), (9, "lost"), (0, "lost")]
)
def test_content_is_at_risk_when_a_third_of_the_losses_it_survives_are_left(live: int, health: str) -> None:
    assert health_of(Need(1, 10, 16), live) == health


def test_who_cannot_renew_hears_until_when_it_is_still_there_and_never_to_forget_it() -> None:
    hour, day = 3_600_000, 24 * 3_600_000
    for params, held_ms in ((Params(), 7 * day), (Params(epoch_ms=10_000, grace_ms=hour), hour)):
        fresh, old, unknown = over(params, 0, held_ms - 1), over(params, 0, held_ms), over(params, None, 0)
        assert f"remains available until about {date_text(held_ms)}" in fresh.message and "free to delete" in old.message
        for error in (fresh, old, unknown):
            assert error.hint is not None and "dds get" in error.hint and "dds rm" not in error.hint


def test_who_looks_for_what_has_ended_is_told_when_and_not_to_try_again() -> None:
    now = time.time_ns() // 1_000_000
    error = NotFoundError("nobody has it", hint="try again")
    explain_expiry(error, End(now + 1_000, 0), now)
    explain_expiry(error, None, now)
    assert (error.message, error.hint) == ("nobody has it", "try again")
    explain_expiry(error, End(now - 1_000, 0), now)
    assert error.message == f"nobody has it; its term ended on {date_text(now - 1_000)}"
    assert error.hint is not None and PUT_AGAIN in error.hint
