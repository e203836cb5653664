"""`dds key protect` and `revoke` cost no more than their quote, on the real programs in virtual time."""

from random import Random

import pytest

from dds.protocol.listings import ID_BYTES
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from tests.sim.test_carrying_over import begin, endow_as_stranger
from tests.sim.test_protected_sites import publish, shown
from tests.sim.test_restore import data, now
from tests.sim.test_working_keys import back_up, protect
from tests.support.virtual_time import play


async def within_quote(it, home, *words):
    done = await it.dds(home, *words, "--yes")
    assert 0 < done["cost"] <= done["quote"]


async def a_stranger_has_endowed_a_site(world, words):
    it, _ = await begin(world, 3, renews=False)
    backup = await (back_up(it) if "protect" in words else protect(it))
    blog = await publish(it, "one", "--term", "1y")
    await endow_as_stranger(it, blog, "0.1")
    await within_quote(it, it.home, words, *backup)


@pytest.mark.parametrize("words", ["key protect", "key revoke laptop --unused"])
def test_the_catalog_is_quoted_for_as_long_as_an_endowed_sites_new_head(tmp_path, words):
    play(a_stranger_has_endowed_a_site, tmp_path, words)


async def only_a_further_home_knows_a_site(world):
    it, me = await begin(world, 3, renews=False)
    await me.put("photo", data(1))
    desktop = await it.users.restore(it.owner)
    await it.dds(desktop, "catalog off")
    blog = await publish(it, "one", "--term", "30y", home=desktop)
    await within_quote(it, desktop, "key protect", *await protect(it))
    assert await shown(it, blog) == "one"


def test_a_further_home_is_quoted_the_head_of_a_site_that_only_it_knows(tmp_path):
    play(only_a_further_home_knows_a_site, tmp_path)


async def many_references_were_removed(world, words):
    it, me = await begin(world, 3, renews=False)
    backup = await (back_up(it) if "protect" in words else protect(it))
    random = Random(1)
    with Catalog(it.home.home.catalog_file) as catalog:
        SyncState(catalog.database).supersede({random.randbytes(ID_BYTES) for _ in range(5000)})
    await me.put("photo", data(1), "--term", "30y")
    await within_quote(it, it.home, words, *[await now(world)] * ("--since" in words), *backup)


@pytest.mark.parametrize("words", ["key protect", "key revoke laptop --since"])
def test_the_ids_of_removed_references_are_quoted(tmp_path, words):
    play(many_references_were_removed, tmp_path, words)
