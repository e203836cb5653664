"""`dds get --all` over the network and from stopped nodes: on the real programs in virtual time."""

import asyncio
import json
import shutil
from sqlite3 import connect
from unittest.mock import patch

from dds.client.stores.catalog.sync import CatalogSync
from dds.primitives.errors import UnavailableError
from dds.primitives.hashing import sha256
from harness.sim.tester.uploads import KEYS
from tests.e2e.test_way_out import written
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_read_quotes import FILM, archive, balance
from tests.sim.test_restore import data, wait_days
from tests.sim.test_working_keys import back_up, protect
from tests.support.network.bucket_kit import put
from tests.support.virtual_time import play

HOSTILE = ("../../escape", "/etc/passwd", "a", "a/b", "a//b", "a/./b", "A", "x" * 1000, "line\nbreak", "index.json")


async def get_all(it, *words, home=None, out="out", status=0):
    """Returns the result, the index's rows by path, and the files."""
    answer = await it.world.dds(home or it.home, "get --all", out := it.world.root / "rescue" / out, *words)
    assert answer.status == status, answer
    rows = json.loads((out / "index.json").read_text())["files"]
    return answer.results[0], {each["path"]: each for each in rows}, written(out)


def stores_of(world, hosts):
    return [word for each in hosts for word in ("--store", each.home.root)]


async def a_home_gets_everything_with_and_without_the_ledger(world):
    it, me = await begin(world)
    await me.put("report", data(1))
    await me.put("report", data(2))
    diary = await me.put("diary", data(3), "--private")
    await me.put("note", b"a post", "--append-log")
    await it.dds(it.home, "publish", it.users.write({"index.html": b"hello"}, "site"), "--name", "blog", "--yes")
    server = await it.buckets.start(it.home)
    store = server.hosted.store
    await server.program.call(store.create_bucket("media"))
    for key in HOSTILE:
        await server.program.call(put(store, key, key.encode()))
    await server.program.call(put(store, "folder/", b""))
    await it.buckets.stop()
    for key in KEYS:
        await it.reading._uploads.upload_blob(key, data(4))
    await it.reading._uploads.stop()
    await it.dds(it.home, "catalog off")
    await me.put("unsent", data(5))

    result, rows, files = await get_all(it)
    assert not (result["missing"] or result["uncertain"] or result["warnings"])
    assert [each.name for each in (world.root / "rescue").iterdir()] == ["out"]
    assert {rows[path]["name"]: files[path] for path in rows if rows[path]["kind"] == "bucket"} == {
        k: k.encode() for k in HOSTILE
    }
    assert (world.root / "rescue/out/buckets/media/folder").is_dir()
    assert [each["name"] for each in json.loads((world.root / "rescue/out/index.json").read_text())["folders"]] == ["folder/"]
    assert {path: raw for path, raw in files.items() if not path.startswith("buckets/")} == {
        "objects/report": data(2),
        "objects/diary": data(3),
        "objects/note": b"a post",
        "objects/unsent": data(5),
        "sites/blog/1/index.html": b"hello",
        (upload := f"uploads/{sha256(data(4)).hex()}"): data(4),
    }
    assert rows["objects/diary"]["link"] == diary["link"] and [each["key"] for each in rows[upload]["owners"]] == [*KEYS]

    world.power_off(world.ledger)
    result, _, again = await get_all(it, out="without-ledger")
    assert again == files and "the ledger does not answer" in result["warnings"][0] and not result["uncertain"]
    for host in world.nodes:
        world.power_off(host)
    assert (await get_all(it, *stores_of(world, world.nodes), out="stopped"))[2] == files


def test_a_home_gets_everything_with_and_without_the_ledger(tmp_path):
    play(a_home_gets_everything_with_and_without_the_ledger, tmp_path)


async def a_repetition_resumes_and_deletes_nothing(world):
    it, me = await begin(world)
    files = {f"objects/{n}": data(n) for n in range(12)}
    for n in range(12):
        await me.put(str(n), data(n))
    out = world.root / "rescue/out"
    program = world.launch(it.home, "get --all", out)
    while len([*out.glob("objects/*")]) < 2:
        await asyncio.sleep(0.001)
    program.process.end()
    assert 0 < len(left := written(out)) < len(files) and left.items() <= files.items()
    result, _, found = await get_all(it)
    assert found == files and result["present"] == len(left)

    await me.rm("0", "--erase")
    await me.put("1", data(21))
    (out / "objects/2").write_bytes(b"edited")
    result, rows, found = await get_all(it)
    earlier = {"earlier/3/objects/0": data(0), "earlier/3/objects/1": data(1), "earlier/3/objects/2": b"edited"}
    del files["objects/0"]
    assert found == files | earlier | {"objects/1": data(21)}
    assert {path for path, row in rows.items() if row["state"] != "current"} == earlier.keys()
    assert "has other files" in await say(it, "get --all", out.parent, status=2)
    await it.dds(it.home, "get --all -o", out.parent.parent / "by option")
    assert written(out.parent.parent / "by option").items() == found.items() - earlier.items()
    for words in [], ["-o", "-"], [out, "-o", out]:
        assert "directory to write into" in await say(it, "get --all", *words, status=2)
    assert "need --all" in await say(it, "get", "1", "--store", out, status=2)
    assert "holds no node" in await say(it, "get --all", out, "--store", out, status=2)
    assert "inside each other" in await say(
        it, "get --all", world.nodes[0].home.node.root / "out", *stores_of(world, world.nodes), status=2
    )


def test_a_repetition_resumes_and_deletes_nothing(tmp_path):
    play(a_repetition_resumes_and_deletes_nothing, tmp_path)


async def what_is_lost_is_named_and_the_rest_is_written(world):
    it, me = await begin(world)
    await me.put("safe", data(1), "--private")
    await me.put("fragile", data(2), "--class", "custom", "-k", "3", "-m", "1")
    backup = await back_up(it)
    for host in world.nodes[2:]:
        world.power_off(host)
    result, rows, files = await get_all(it, *backup, home=(new := world.new_host("new")), status=4)
    assert files == {"objects/safe": data(1)} and rows.keys() == files.keys()
    assert "objects/fragile" in [each["what"] for each in result["missing"]]
    assert not [*new.home.root.glob("*.key")]
    result, _, files = await get_all(it, *backup, *stores_of(world, world.nodes), home=new)
    assert files == {"objects/safe": data(1), "objects/fragile": data(2)} and result["present"] == 1

    for host in world.nodes[2:]:
        await world.start(host).started()
    await world.pass_epochs(2)
    await it.dds(it.home, "key protect --name laptop --yes", *backup)
    await me.put("diary", data(3), "--private")
    for host in world.nodes:  # bare stores have no names
        world.power_off(host)
        host.home.node.store_dir.rename(world.root / f"{host.name}-store")
    bare = [word for each in world.root.glob("*-store") for word in ("--store", each)]
    result, rows, files = await get_all(it, *backup, *bare, "--key", "laptop", home=new, out="bare", status=4)
    assert {data(1), data(2), data(3)} <= {*files.values()} and {each["state"] for each in rows.values()} == {"unlisted"}
    assert [each["what"] for each in result["missing"]] == ["names, sites, buckets, owners and the newest small objects"]
    assert "no heads or logs" in result["warnings"][0]


def test_what_is_lost_is_named_and_the_rest_is_written(tmp_path):
    play(what_is_lost_is_named_and_the_rest_is_written, tmp_path)


async def no_replaced_key_passes_for_current(world):
    async def interrupted(*_, **__):
        raise UnavailableError("interrupted")

    it, me = await begin(world)
    await me.put("photo", data(1))
    await me.put("mistake", data(2))
    backup = await protect(it)
    server = world.new_host("server")
    await it.dds(it.home, "key add server --budget 1 --out", server.home.root, *backup)
    await me.put("photo", data(3), home=server)
    old = world.new_host("old")
    shutil.copytree(it.home.home.root, old.home.root, dirs_exist_ok=True)

    with patch.object(CatalogSync, "pull", interrupted):
        assert not (await world.dds(it.home, "key revoke laptop --unused", *backup, "--yes")).ok
    result, _, files = await get_all(it, *backup, home=(new := world.new_host("new")), out="unfinished", status=4)
    of_server = {"keys/server/objects/photo": data(3)}
    assert files == of_server | {"superseded/laptop-0/objects/photo": data(1), "superseded/laptop-0/objects/mistake": data(2)}
    assert [each["what"] for each in result["missing"]] == ["the catalog of the key laptop-1"] and result["superseded"] == 2

    await it.dds(it.home, "key revoke laptop --unused", *backup, "--yes")
    await me.rm("mistake")
    for words in (), stores_of(world, world.nodes):
        assert (await get_all(it, *backup, *words, home=new, out=f"new-{len(words)}"))[2] == of_server | {
            "objects/photo": data(1)
        }
        result, rows, _ = await get_all(it, *words, home=old, out=f"old-{len(words)}", status=4)
        assert {each["state"] for each in rows.values()} == {"superseded"} and "--backup" in result["missing"][0]["why"]


def test_no_replaced_key_passes_for_current(tmp_path):
    play(no_replaced_key_passes_for_current, tmp_path)


async def expired_data_is_read_from_the_nodes_disks(world):
    it, me = await begin(world, renews=False)
    backup = await back_up(it)
    await me.put("photo", data(1), "--term", "7d")
    await me.put("note", b"a post", "--append-log")
    for days in 25, 30, 20:
        await wait_days(world, days)
    stores = [each.home.node.store_dir / "index.db" for each in world.nodes]
    assert any(connect(each).execute("SELECT 1 FROM holds WHERE released_ms IS NOT NULL").fetchone() for each in stores)
    for host in (world.ledger, *world.nodes):
        world.power_off(host)
    _, _, files = await get_all(it, *backup, *stores_of(world, world.nodes), home=world.new_host("new"))
    assert files == {"objects/photo": data(1), "objects/note": b"a post"}

    for host in world.nodes:  # the logs are beside the store
        shutil.rmtree(host.home.node.store_dir)
    result, _, files = await get_all(it, *backup, *stores_of(world, world.nodes), out="without-stores", status=4)
    assert files == {"objects/note": b"a post"} and "the log of small objects" in [each["what"] for each in result["uncertain"]]


def test_expired_data_is_read_from_the_nodes_disks(tmp_path):
    play(expired_data_is_read_from_the_nodes_disks, tmp_path)


async def a_restored_ledger_hides_nothing(world):
    it, me = await begin(world)
    backup = await back_up(it)
    before = world.snapshot(world.ledger)
    await me.put("photo", data(1))
    await me.put("note", b"a post", "--append-log")
    world.restore_ledger(world.ledger, before)
    assert await world.start(world.ledger).started()
    result, _, files = await get_all(it, *backup, home=world.new_host("new"))
    assert files == {"objects/photo": data(1), "objects/note": b"a post"} and not result["warnings"]


def test_a_restored_ledger_hides_nothing(tmp_path):
    play(a_restored_ledger_hides_nothing, tmp_path)


async def reads_beyond_the_allowance_are_quoted_once(world):
    it = await archive(world)
    before = await balance(it)
    result, _, files = await get_all(it, status=4)
    assert "--yes" in result["missing"][0]["why"] and not files and await balance(it) == before
    text = await say(it, "get --all", world.root / "rescue/out", status=4)
    assert text.index("writing ") < text.index("costs at most") < text.index("That was not accepted") < text.index("0 items")
    assert [*(await get_all(it, "--yes"))[2].values()] == [FILM] and await balance(it) < before


def test_reads_beyond_the_allowance_are_quoted_once(tmp_path):
    play(reads_beyond_the_allowance_are_quoted_once, tmp_path)


async def half_of_the_nodes_are_lost(world):
    it, me = await begin(world, 6)
    await me.put("photo", data(1))
    for host in world.nodes[3:]:
        world.power_off(host)
    result, _, files = await get_all(it, home=await it.users.restore(it.owner))
    assert files == {"objects/photo": data(1)}
    assert "the log of the buckets" in [each["what"] for each in result["uncertain"]]


def test_logs_that_never_existed_are_not_missing_after_the_stated_losses(tmp_path):
    play(half_of_the_nodes_are_lost, tmp_path)
