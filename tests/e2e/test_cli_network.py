"""What the data path promises, through the program and against 22 real node processes."""

import asyncio
import json
import os
import random
import shutil
import signal
import subprocess
from collections.abc import Iterator
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path

import pytest

from dds.devnet.layout import DevnetLayout
from dds.primitives.cid import cid_text
from dds.primitives.ids import account_text
from dds.storage.fragments.store_identity import accept_next_store
from dds.storage.homes.home import Home
from harness.outages import bytes_of, put_all, read_all
from tests.e2e.devnet_cli import COMMAND, Program, running_devnet, same_file, sizes, wait_until, write_random
from tests.support.network.slow_nodes import wait_for_slow_nodes
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

MIB = 1 << 20
LARGE_BYTES = 128 * MIB  # more than a get holds at a time
SIX = 6
OBJECTS = 8  # `make outages` reads more, and without every region and operator
SHAPE = ("--nodes", "22", "--regions", "6", "--operators", "11", "--capacity", "1GiB", "--epoch", "3600")


@pytest.fixture(scope="module")
def dds(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Program]:
    with running_devnet(tmp_path_factory.mktemp("network") / "home", *SHAPE) as program:
        yield program


@pytest.fixture(scope="module")
def large(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_random(tmp_path_factory.mktemp("input") / "large", LARGE_BYTES, seed=1)


@pytest.fixture(autouse=True)
def healthy(dds: Program) -> None:
    """Every test starts with all nodes."""
    dds.heal()


@pytest.fixture(scope="module")
def stored(dds: Program, large: Path) -> str:
    """The large file's ContentID. Six nodes are killed the moment its put has returned."""
    pids = {row["name"]: row["pid"] for row in dds.nodes()}
    victims = random.SystemRandom().sample(sorted(pids), SIX)
    content = dds.text("put", "--yes", large)
    for name in victims:
        os.kill(pids[name], signal.SIGKILL)
    out = large.with_name("back")
    dds.run("get", content, "-o", out)
    assert same_file(large, out), f"wrong bytes after {victims} were killed"
    out.unlink()
    return content


def is_writing(directory: Path) -> bool:
    """Whether a get has bytes in its temporary file already."""
    return any(sizes(directory, ".dds-*.part/data").values())


def stored_bytes(dds: Program) -> int:
    """Of the nodes' large fragments together."""
    return sum(sizes(dds.home, "devnet/nodes/*/store/frags/*/*.frag").values())


def test_any_six_may_be_killed_the_moment_put_returns(dds: Program, stored: str, large: Path) -> None:
    assert dds.text("cid", large) == stored  # the fixture has fetched it with six nodes gone


def test_stat_counts_places_and_what_may_be_lost(dds: Program, tmp_path: Path) -> None:
    content = dds.text("put", "--class", "standard", write_random(tmp_path / "in", 3_000_000, seed=1))
    told = dds.json_when(lambda told: told["losses_survived"] == 6, "stat", content)
    assert (told["content"], told["content_bytes"], told["class_name"]) == (content, 3_000_000, "standard")
    assert all(segment["live"] == segment["n"] for segment in told["segments"])
    wait_until(lambda: "any 6 more nodes" in dds.text("stat", content))
    assert b"already" in dds.run("put", "--class", "standard", tmp_path / "in").stderr


def test_six_paused_in_mid_get_do_not_stop_it(dds: Program, stored: str, large: Path, tmp_path: Path) -> None:
    """How little time they cost is tested on a clock of its own: tests/sim/test_download_faults.py."""
    out = tmp_path / "out"
    (segment,) = dds.json("stat", stored)["segments"]
    first = next(holder["node"] for holder in segment["holders"] if holder["index"] == 0)  # every stripe has data there
    rows = {row["id"]: row for row in dds.nodes()}
    victims = [rows.pop(first), *random.SystemRandom().sample(list(rows.values()), SIX - 1)]
    with dds.start("get", "--verbose", stored, "-o", "-") as process:
        begun = os.read(process.stdout.fileno(), 1)  # the full pipe holds it back: most stripes are not asked for yet
        for row in victims:
            os.kill(row["pid"], signal.SIGSTOP)
        rest, err = process.communicate(timeout=HANG_S)
    out.write_bytes(begun + rest)
    for row in victims:
        os.kill(row["pid"], signal.SIGCONT)
    assert process.returncode == 0, err
    assert same_file(large, out)
    assert b"rebuilt from the remaining fragments" in err


def test_a_hundred_bytes_of_128_mib_move_less_than_3_mib(dds: Program, stored: str, large: Path, tmp_path: Path) -> None:
    for first in (0, 61 * MIB + 4_567, LARGE_BYTES - 100):
        out = tmp_path / str(first)
        told = dds.json("get", stored, "--range", f"{first}-{first + 99}", "-o", out)
        with large.open("rb") as file:
            file.seek(first)
            assert out.read_bytes() == file.read(100)
        assert told["content_bytes"] == 100
        assert told["moved_bytes"] < 3 * MIB


def test_a_second_put_of_the_same_sends_nothing(dds: Program, stored: str, large: Path) -> None:
    told = dds.json("put", large)
    assert told["content"] == stored
    assert told["sent_bytes"] < MIB // 4
    assert told["reused_bytes"] >= LARGE_BYTES


def test_a_file_that_grew_sends_what_is_new(dds: Program, stored: str, large: Path, tmp_path: Path) -> None:
    longer = tmp_path / "longer"
    longer.write_bytes(large.read_bytes() + random.Random(5).randbytes(MIB))
    told = dds.json("put", longer)
    assert told["content"] != stored
    assert told["sent_bytes"] < 2 * MIB + MIB // 2  # 1 MiB as 10+6, the DAG's upper nodes and the manifest
    out = tmp_path / "out"
    dds.run("get", told["content"], "-o", out)
    assert same_file(longer, out)


def test_a_killed_put_is_resumed_by_the_next_one(dds: Program, tmp_path: Path) -> None:
    source = write_random(tmp_path / "source", 40 * MIB, seed=7)
    before = stored_bytes(dds)
    with dds.start("put", "--limit-rate", "8M", source) as process:  # else it might end before the kill
        wait_until(lambda: stored_bytes(dds) > before + 16 * MIB)
        process.kill()
    told = dds.json("put", source)
    assert told["content"] == dds.text("cid", source)
    assert told["sent_bytes"] < told["encoded_bytes"] - 8 * MIB  # what the nodes had already was not sent again
    out = tmp_path / "out"
    dds.run("get", told["content"], "-o", out)
    assert same_file(source, out)


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_an_interrupted_get_leaves_nothing_half_written(
    dds: Program, stored: str, tmp_path: Path, number: signal.Signals, code: int
) -> None:
    with dds.start("get", stored, "--limit-rate", "16MB/s", "-o", tmp_path / "out") as process:
        wait_until(lambda: is_writing(tmp_path))
        process.send_signal(number)
        out, err = process.communicate(timeout=HANG_S)
    assert process.returncode == code, err
    assert (out, [path.suffix for path in tmp_path.iterdir()]) == (b"", [".part"])
    assert b"Traceback" not in err


def test_two_puts_of_the_same_at_once_both_succeed(dds: Program, tmp_path: Path) -> None:
    source = write_random(tmp_path / "source", 8 * MIB, seed=8)
    running = [dds.start("put", source) for _ in range(2)]
    told = [process.communicate(timeout=HANG_S) for process in running]
    assert [process.returncode for process in running] == [0, 0], told
    assert {out.decode().strip() for out, _ in told} == {dds.text("cid", source)}


def test_top_shows_who_is_gone_and_ends_at_q(dds: Program, tmp_path: Path) -> None:
    dds.run("put", "--yes", write_random(tmp_path / "small", MIB, seed=9))
    victim = dds.names()[0]
    dds.run("devnet", "kill", victim)
    found = dds.json_when(lambda told: {row["name"] for row in told["nodes"] if row["state"] != "running"} == {victim}, "top")
    assert all(row["used_bytes"] and row["capacity_bytes"] for row in found["nodes"] if row["state"] == "running")
    assert found["contents"]["healthy"] and sum(found["segments"].values())
    screen, terminal = os.openpty()
    process = subprocess.Popen([*COMMAND, "top"], env=dds.environment, stdin=terminal, stdout=terminal, stderr=terminal)
    os.close(terminal)
    try:
        shown = b""
        while victim.encode() not in shown:
            shown += os.read(screen, 1 << 16)
        os.write(screen, b"q")
        assert process.wait(HANG_S) == 0
    finally:
        process.kill()
        process.wait()
        os.close(screen)


def test_a_browser_opens_a_site_through_the_gateway(dds: Program, tmp_path: Path) -> None:
    site = tmp_path / "site"
    site.mkdir()
    (site / "index.html").write_text("<h1>A site</h1>")
    film = write_random(site / "film.mp4", 3 * MIB, seed=6).read_bytes()
    content = dds.text("put", site)

    def get(path: str, **headers: str) -> HTTPResponse:
        connection = HTTPConnection("127.0.0.1", port, timeout=HANG_S)
        connection.request("GET", path, headers=headers)
        return connection.getresponse()

    with dds.start("--json", "gateway", "run", "--port", "0") as gateway:
        assert gateway.stdout is not None
        port = json.loads(gateway.stdout.readline())["port"]
        try:
            moved = get(f"/ipfs/{content}/", Host=f"localhost:{port}").headers["Location"]
            assert moved == f"http://{content}.ipfs.localhost:{port}/"
            assert get("/", Host=f"{content}.ipfs.localhost:{port}").read() == b"<h1>A site</h1>"
            part = get(f"/ipfs/{content}/film.mp4", Range=f"bytes={MIB - 5}-{MIB + 4}")
            assert part.read() == film[MIB - 5 : MIB + 5]
            own = part.headers["X-Ipfs-Roots"].split(",")[1]
            assert get(f"/ipfs/{own}").read() == film  # no content by itself, but known from its directory
            (tmp_path / "site.car").write_bytes(get(f"/ipfs/{content}?format=car").read())
            assert dds.text("import", tmp_path / "site.car") == content
        finally:
            gateway.send_signal(signal.SIGINT)
        assert gateway.wait(HANG_S) == 130


def outage(dds: Program, *argv: str) -> set[str]:
    """The names of those that an outage took down, or brought back."""
    return {row["name"] for row in dds.json("devnet", "outage", *argv)["nodes"]}


def test_objects_outlive_a_region_an_operator_and_twice_six_nodes_and_a_seventh_is_a_clear_error(
    dds: Program, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wait_for_slow_nodes(monkeypatch)
    home, output = Home.open(tmp_path / "home"), tmp_path / "out"
    home.config_file.write_bytes(Home(dds.home).config_file.read_bytes())
    dds.run("wallet", "send", account_text(home.identity().public), 10, "--yes")
    owner, stored = Program(home.root), asyncio.run(put_all(home, ["standard"] * OBJECTS))
    assert len({each.content for each in stored}) == OBJECTS
    for label, value, numbers in (("--region", "region-2", (2, 8, 14, 20)), ("--operator", "operator-7", (7, 18))):
        gone = outage(dds, label, value)
        assert gone == set(dds.names("stopped")) == {f"node-{number:02}" for number in numbers}
        assert asyncio.run(read_all(home, stored)) == []
        assert outage(dds, "--restore") == gone

    large = next(cid_text(each.content) for each in stored if len(bytes_of(each.number)) >= 3_000_000)
    (segment,) = owner.json("stat", large)["segments"]
    first = [holder["node"] for holder in segment["holders"]]
    for row in dds.json("devnet", "kill", *first[:6])["nodes"]:  # they come back with empty disks, and wait for their operators
        files = DevnetLayout(Home(dds.home)).node_home(row["name"])
        shutil.rmtree(files.store_dir)
        accept_next_store(files)
    dds.heal()
    (row,) = owner.json("repair", large)["contents"]
    assert (row["state"], row["made"], row["live"], row["fragments"]) == ("repaired", 6, 16, 16)
    told = owner.json("repair", "--all")
    assert {row["state"] for row in told["contents"]} <= {"repaired", "whole"} and not told["hopeless"]
    dds.run("devnet", "kill", *first[6:12])
    assert asyncio.run(read_all(home, stored)) == []

    dds.run("devnet", "kill", first[12])
    error = owner.error("get", large, "-o", output, code=4)
    assert (error["code"], error["missing"], error["need"]) == ("not-enough-fragments", 1, 10)
    spoken = owner.run("get", large, "-o", output, code=4).stderr.decode()
    assert spoken.startswith("dds: ") and "1 too few" in spoken and "Traceback" not in spoken
    assert all(f"{holder['index']} at " in spoken for holder in segment["holders"][6:13])  # where they were
    assert list(tmp_path.iterdir()) == [home.root]
