"""One backup also brings back the wallets and nodes that were added after it."""

import shlex
from pathlib import Path

from dds.storage.homes.further_keys import FurtherKey, place_keys
from dds.storage.homes.home import Home
from dds.storage.homes.keyfile import load_key
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_restore import now
from tests.sim.test_working_keys import back_up
from tests.support.virtual_time import play


def keys_in(host, folder):
    return {path.stem.split("-")[0]: load_key(path).public for path in (host.home.root / folder).glob("*.key")}


async def keys_are_added_after_the_backup(world):
    it, _ = await begin(world)
    backup = await back_up(it)
    await it.dds(it.home, "wallet new --wallet before")
    await it.dds(it.home, "key protect", *backup, "--name", "laptop", "--yes")
    await it.dds(it.home, "wallet new --wallet after")
    await it.dds(it.home, "node init --capacity 1GiB")
    wallets = keys_in(it.home, "wallets")
    since = await now(world)
    await it.dds(it.home, "wallet new --wallet planted")
    hosts = [world.new_host(name) for name in ("second", "third", "fourth")]
    await it.dds(hosts[0], "key revoke laptop", "--since", since, *backup, "--yes")
    await it.dds(hosts[1], "key revoke laptop --unused", *backup, "--yes")
    await it.dds(hosts[2], "key restore", *backup[1:])
    aside = {"node": keys_in(it.home, "node")["node"], "unverified": keys_in(it.home, "wallets")["planted"]}
    for host in hosts:
        assert [keys_in(host, each) for each in ("wallets", "node", "recovered")] == [wallets, {}, aside]

    it.home = world.new_host("fifth")
    told = await say(it, "key restore", *backup[1:])
    assert "a thief may have made" in told and "node/node.key" in told
    source, target = shlex.split(told.split("run: mv -n ")[1].splitlines()[0])
    Path(source).rename(target)
    await it.dds(it.home, "wallet show --wallet planted")
    await it.dds(last := world.new_host("sixth"), "key restore", *backup[1:])
    assert keys_in(last, "wallets") == wallets | {"planted": aside["unverified"]}


def test_they_outlast_two_revocations_and_only_trusted_wallets_take_their_places(tmp_path):
    play(keys_are_added_after_the_backup, tmp_path)


def test_no_name_replaces_a_key_or_leaves_the_home(tmp_path):
    names = ["wallets/a.key", "wallets/a.key", "../outside.key", "identity.key", "ledger/ledger.key"]
    keys = [FurtherKey(name, bytes([at]) * 32) for at, name in enumerate(names)]
    assert [path.parent for path in place_keys(Home(tmp_path), keys)] == [tmp_path / "wallets", *[tmp_path / "recovered"] * 4]
    assert not place_keys(Home(tmp_path), keys)
