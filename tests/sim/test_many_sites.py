"""A key starts any number of sites, at once and from several homes, on the real programs in virtual time."""

import asyncio
from unittest.mock import patch

import pytest

from dds import Client
from dds.client.objects.restore_points import RestorePoints
from dds.client.replicated.heads.keys import PublicHead, derive_key
from dds.client.session import open_client
from dds.client.sites import labels
from dds.client.sites.delegation import record_delegation
from dds.client.stores.catalog.sync import CatalogSync
from dds.wire.codec import encode
from dds.wire.heads import SEQUENCE_MAX
from dds.wire.ipns import sign_record
from dds.wire.site_history import Delegation, History
from tests.sim.test_carrying_over import begin
from tests.sim.test_finding_keys import roll_back
from tests.sim.test_protected_sites import publish, shown
from tests.sim.test_restore import now
from tests.sim.test_working_keys import files_with, protect
from tests.support.virtual_time import play

ENDS_MS = labels.FIRST_RECORD_ENDS_MS


async def start(world, home, names):
    """Publish each name as its own text, all at once. Returns the addresses."""

    async def run():
        async with Client(home.home.root) as client:
            done = await asyncio.gather(*(client.publish({"a": name}, name, max_cost="1") for name in names))
        return {name: each.address for name, each in zip(names, done, strict=True)}

    return await world.embed(home, "server").call(run())


async def addresses(it):
    return {each["name"]: each["address"] for each in (await it.dds(it.home, "site list"))["sites"]}


async def in_session(it, work):
    async def run():
        async with open_client(it.home.home) as client:
            await work(client)

    await it.world.embed(it.home, "script").call(run())


async def many_sites(world):
    it, _ = await begin(world, 3)
    sites = await start(world, it.home, ["r1", "r2", "r3"])
    backup = await protect(it)
    await it.dds(world.new_host("trusted"), "key add laptop --out", (second := world.new_host("second")).home.root, *backup)
    here, there = await asyncio.gather(
        start(world, it.home, ["both", *(f"a{each}" for each in range(8))]),
        start(world, second, ["both", *(f"b{each}" for each in range(8))]),
    )
    assert here["both"] == there["both"]
    sites |= here | there
    assert len(set(sites.values())) == 20
    with patch.object(CatalogSync, "_push", return_value=0):  # only the ledger knows these
        sites |= await start(world, second, ["late1", "late2"])
    since = await now(world)
    it.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --since", since, *backup, "--yes")
    assert await addresses(it) == sites
    for name in "r1", "both", "a7", "b0", "late2":
        assert await shown(it, {"address": sites[name]}) == name
    assert (await publish(it, "again", name="late1"))["address"] == sites["late1"]


def test_sites_that_start_at_once_get_one_address_each_and_outlast_a_revocation(tmp_path):
    play(many_sites, tmp_path)


async def a_thief_starts_sites(world, is_rolled_back):
    it, _ = await begin(world, 3)
    root = it.home.home.identity()
    backup = await protect(it)
    signers = {}
    derive = labels._agreed_signer

    def keeping(*arguments):
        signer = derive(*arguments)
        return signers.setdefault(f"/ipns/{PublicHead('', signer.public).name}", signer)

    async def claim_spare(client):
        """As a release that gave each key 16 addresses."""
        network, label = client.network, labels.spare_labels([client.network.key.public])[0]
        signer, path = derive_key(root, network.name, label).signer, f"/ipns/{client.heads.key(label).name}"
        record = sign_record(signer, path, 1, ends_ms=ENDS_MS, ttl_s=60, note=encode(History()))
        await RestorePoints(network, label).mark(b"spare")
        await record_delegation(client, "spare", Delegation(label, signer.public, record))

    async def block(client):
        signer = signers[blocked["address"]]
        record = sign_record(signer, "/ipns/nothing", SEQUENCE_MAX, ends_ms=ENDS_MS, ttl_s=1, note=encode(History()))
        await client.heads.offer(PublicHead("blocked", signer.public), record)

    await in_session(it, claim_spare)
    with patch.object(labels, "_agreed_signer", keeping):
        sites = {name: await publish(it, name, name=name) for name in ("spare", "early")}
        assert not files_with(signers[sites["early"]["address"]].seed, it.home.home.root)
        since = await now(world)
        snapshot = world.snapshot(world.ledger)
        sites["later"] = await publish(it, "later", name="later")
        blocked = await publish(it, "blocked", name="blocked")
    await in_session(it, block)
    if is_rolled_back:  # only an unverified catalog has the later labels
        await roll_back(world, snapshot)
    it.home = world.new_host("new-laptop")
    said = str(await it.dds(it.home, "key revoke laptop --since", since, *backup, "--yes"))
    assert "only those that are yours: later'" in said and "blocked is left out" in said
    assert await addresses(it) == {name: each["address"] for name, each in sites.items()}
    assert [await shown(it, each) for each in sites.values()] == [*sites]
    assert await shown(it, await publish(it, "mine", name="blocked")) == "mine"


@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_a_revocation_names_the_addresses_that_a_thief_may_control_and_keeps_the_others(tmp_path, is_rolled_back):
    play(a_thief_starts_sites, tmp_path, is_rolled_back)
