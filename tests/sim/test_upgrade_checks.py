"""`dds doctor` names what an upgrade still needs, until it is done."""

from dds import __version__
from dds.client.checks.upgrade import check_software
from dds.platforms.mounts import FileSystem
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.standing_terms import StandingTerms
from harness.sim.tester.world import DAY_S
from tests.sim.test_own_terms import contracts, put
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play


async def findings(it):
    checks = (await it.world.dds(it.home, "doctor")).results[0]["checks"]
    return {each["detail"]["code"]: each["found"] for each in checks if each["name"] == "upgrade"}


async def earlier_puts(world):
    it = await village(world, 4, with_content=False)
    site = it.users.write({"index.html": b"hello", "wages.txt": b"secret"}, "site")
    await it.dds(it.home, "put", site, "--yes")
    (site / ".ddsignore").write_text(f"{site.name}/wages.txt\n")
    FileSystem.shows_changes = False
    assert not await findings(it)
    with Catalog(it.home.home.catalog_file) as catalog:
        catalog.database.execute("CREATE TABLE sources AS SELECT cid, path FROM versions")  # as release 0.2 left it
        catalog.database.execute("DELETE FROM versions")
    found = await findings(it)
    assert str(site) in found["stale-files"] and "wages.txt" in found["missed-pattern"]
    moved = site.rename(site.with_name("moved"))
    assert list(await findings(it)) == ["unchecked-sources"]
    (moved.rename(site) / ".ddsignore").write_text("wages.txt\n")
    await it.dds(it.home, "put", site, "--yes")
    assert not await findings(it)


def test_a_folder_that_an_earlier_release_may_have_put_wrongly_is_named_until_it_is_put_again(tmp_path):
    play(earlier_puts, tmp_path)


async def earlier_rules(world):
    it = await village(world, 4, with_content=False, rules=9)
    await put(it, "photos", "--max-price", "1.1")
    (contract,) = await contracts(it)
    await it.dds(it.home, "contract set", contract["contract"], "--term", "1y")
    usual = StandingTerms(it.home.home.terms_dir)
    usual.note(*usual.contracts(), contract["term_epochs"])  # as after a killed put with --term 1y
    await world.pass_epochs(2)
    assert list(await findings(it)) == ["rules-scheduled"]
    await world.leap(22 * DAY_S)
    await world.pass_epochs(2)
    assert list(await findings(it)) == ["contract-term", "contract-price"]
    await it.dds(it.home, "contract set", contract["contract"], "--term", "60d", "--price-max", "3 ECHO")
    assert not await findings(it)


def test_new_rules_and_the_terms_that_a_put_left_in_its_contract_are_named(tmp_path):
    play(earlier_rules, tmp_path)


def test_only_nodes_of_an_older_release_are_counted():
    names = ("dds/0.2.0+index", f"dds/{__version__}", "dds/10.0.0", "other/0.1", "")
    (check,) = check_software({bytes([number]) * 32: name for number, name in enumerate(names)})
    assert "1 of 5 known nodes" in check.found
