"""What the versions of a folder keep and cost, on the real programs in virtual time."""

from collections import Counter
from random import Random

from dds import platforms
from dds.primitives.cid import cid_text
from dds.storage.trees.source import compute_cid
from dds.transport.client import PeerClient
from harness.sim.tester.objects import Objects
from tests.integration.storage.test_restoring import BOTH
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play
from tests.vectors.test_metadata_vectors import make_tree


def count_requests(world):
    """By machine."""
    counts = Counter()
    attempt = PeerClient._attempt
    PeerClient._attempt = lambda *given, **more: (
        counts.update([world.scheduler.current.machine.name]) or attempt(*given, **more)
    )
    return counts


def folder_of(it, files, size):
    random = Random(files)
    return it.users.write({f"{at // 50}/{at}.jpg": random.randbytes(size) for at in range(files)}, f"photos-{files}")


async def one_new_file(world):
    it = await village(world, 4, with_content=False)
    requests = count_requests(world)
    calls = Counter()

    def counting(call):
        def counted(name, *given, **more):
            calls[call.__name__] += isinstance(name, bytes) and name.endswith(b".jpg")
            return call(name, *given, **more)

        return counted

    platforms.open = counting(platforms.open)
    platforms.lstat = counting(platforms.lstat)
    costs = []
    for files in 200, 2000:
        folder = folder_of(it, files, 1500)
        await it.dds(it.home, "put", folder, "--yes")
        (folder / "0/new.jpg").write_bytes(Random(-files - 1).randbytes(5000))
        requests.clear()
        calls.clear()
        put = await it.dds(it.home, "put", folder, "--yes")
        assert put["unread_files"] == files and calls["lstat"] <= 3 * (files + 1), calls
        costs.append((calls["open"], requests[it.home.name], put["sent_bytes"]))
    assert all(0 < large <= 1.5 * small for small, large in zip(*costs, strict=True)), costs


async def forty_versions(world):
    it = await village(world, 4, with_content=False)
    requests = count_requests(world)
    folder = folder_of(it, 100, 20_000)
    puts = [await it.dds(it.home, "put", folder, "--yes")]
    for day in range(40):
        (folder / f"{day % 2}/day-{day}.jpg").write_bytes(Random(day).randbytes(20_000))
        puts.append(await it.dds(it.home, "put", folder, "--yes"))
    assert not (await it.dds(it.home, "put", folder, "--yes"))["sent_bytes"]
    for version in 0, 5, 40:
        world.connect(friend := world.new_host(f"friend-{version}"))
        await it.dds(friend, "get", puts[version]["content"], "-o", world.root / f"out-{version}")
    assert compute_cid(world.root / "out-40") == compute_cid(folder)
    figures = requests["friend-0"], requests["friend-40"], [(each["segments"], each["stored_bytes"]) for each in puts]
    assert max(each["segments"] for each in puts) <= 7, figures
    assert requests["friend-40"] <= requests["friend-0"] + 25, figures
    assert sum(each["stored_bytes"] for each in puts[1:]) <= 4 * 40 * 20_000, figures


async def erasing_a_folded_file(world):
    it = await village(world, 4, with_content=False)
    folder = folder_of(it, 100, 20_000)
    puts = [await it.dds(it.home, "put", folder, "--yes")]
    while len(puts) < 2 or puts[-1]["segments"] > puts[-2]["segments"]:
        (folder / f"0/day-{len(puts)}.jpg").write_bytes(Random(len(puts)).randbytes(20_000 + len(puts)))
        puts.append(await it.dds(it.home, "put", folder, "--yes"))
    folded = cid_text(compute_cid(folder / "0/day-1.jpg"))
    await it.dds(it.home, "rm", puts[-1]["content"], "--yes")
    assert "stays stored as a part of photos" in (await world.dds(it.home, "rm", folded, "--erase", "--yes")).error


async def dates_and_modes(world):
    it = await village(world, 4, with_content=False)
    tree = make_tree(world.root / "tree")
    (tree / "set-id").chmod(0o755)
    (tree / "sticky").chmod(0o1775)  # the write bit of others depends on the umask
    options = "--preserve-mode", "--preserve-mtime"
    for kind in "private", "public":
        put = await it.dds(it.home, "put", tree, f"--{kind}", *options, "--yes")
        await it.dds(it.home, "get", put["link"], "-o", world.root / kind)
        assert compute_cid(world.root / kind, BOTH) == compute_cid(tree, BOTH)
        again = await it.dds(it.home, "get", put["link"], "-o", world.root / kind)
        assert again["present_bytes"] == put["content_bytes"]
    assert (await it.dds(it.home, "cid", tree, *options))["content"] == put["content"]
    await Objects(it.users).start_daemon(it.home)
    assert (await it.dds(it.home, "put", tree, "--public", "--ack", "local", *options, "--yes"))["content"] == put["content"]


def test_a_second_put_opens_asks_and_sends_as_little_for_ten_times_the_files(tmp_path):
    play(one_new_file, tmp_path)


def test_a_read_does_not_need_a_segment_of_every_earlier_version(tmp_path):
    play(forty_versions, tmp_path)


def test_erasing_a_folded_file_finds_the_copy_in_earlier_versions(tmp_path):
    play(erasing_a_folded_file, tmp_path)


def test_dates_and_modes_survive_a_put_and_a_repeated_get(tmp_path):
    play(dates_and_modes, tmp_path)
