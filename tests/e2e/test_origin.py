"""What an origin promises, through the program and against real node processes: it serves before the network can, and what it
has taken over is finished whatever happens to it."""

from __future__ import annotations

import asyncio
import os
import random
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from dds.client.discovery.network import open_network
from dds.devnet.devnet import CAPACITY_BYTES
from dds.devnet.layout import DevnetLayout
from dds.devnet.shape import Shape
from dds.primitives.cid import parse_cid
from dds.primitives.errors import DDSError, PeerRefused
from dds.primitives.ids import NodeID, parse_id
from dds.primitives.keys import SigningKey
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import Home, load_node_config, write_node_config
from dds.transport.client import PeerClient
from dds.wire.codec import encode
from dds.wire.origin import OriginPut
from tests.e2e.devnet_cli import Program, running_devnet, running_origin, same_file, sizes, wait_until, write_random
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

MIB = 1 << 20
NODES = 9
FAST = ("--ack", "fast", "--class", "custom", "-k", "4", "-m", "3")
LIVE_OF_FAST = 6  # k + ceil(2m/3)


@pytest.fixture(scope="module")
def dds(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Program]:
    with running_devnet(tmp_path_factory.mktemp("origin") / "home", "--nodes", str(NODES), "--epoch", "3600") as program:
        program.run("node", "init", "--role", "origin")
        yield program


def a_reader(dds: Program, home: Path) -> Program:
    """Another person on the same network, who knows nothing of the first one's puts."""
    home.mkdir(mode=0o700)
    shutil.copy(dds.home / "config.toml", home)
    return Program(home)


@pytest.fixture(scope="module")
def reader(dds: Program, tmp_path_factory: pytest.TempPathFactory) -> Program:
    return a_reader(dds, tmp_path_factory.mktemp("reader") / "home")


def test_a_reader_is_served_by_the_put_itself_while_the_nodes_take_their_time(tmp_path: Path) -> None:
    """Six nodes that receive 64 KiB a second: the put takes a minute, a get at the same time two or three seconds."""
    home = Home.open(tmp_path / "home")
    DevnetLayout(home).create(Shape(nodes=6, operators=6, epoch_ms=3_600_000), CAPACITY_BYTES, None)
    for file in home.devnet_dir.glob("nodes/*/node.toml"):
        write_node_config(file, replace(load_node_config(file), download_bytes_per_s=MIB // 16))
    with running_devnet(home.root) as dds:
        reader = a_reader(dds, tmp_path / "reader")
        source, out = write_random(tmp_path / "source", 5 * MIB, seed=1), tmp_path / "out"
        content = dds.text("cid", source)
        with dds.start("put", "--class", "custom", "-k", "4", "-m", "2", source) as put:
            wait_until(lambda: reader.attempt("get", content, "-o", out) == 0)
            assert put.poll() is None, "the put cannot have ended"
            assert same_file(source, out)
            wait_until(lambda: asyncio.run(origins_of(reader, content)))
            put.terminate()
            printed, err = put.communicate(timeout=HANG_S)
        assert (put.returncode, printed) == (143, b""), err.decode()
        wait_until(lambda: not asyncio.run(origins_of(reader, content)))  # sooner than its record expires


async def origins_of(reader: Program, content: str) -> list[NodeID]:
    """Whom the DHT names to a newcomer."""
    async with open_network(SigningKey(b"\x08" * 32), Home(reader.home).client_config()) as network:
        return (await network.content_providers(parse_cid(content))).origins


def test_fast_needs_a_daemon_and_says_so(dds: Program, tmp_path: Path) -> None:
    (tmp_path / "in").write_text("in")
    error = dds.error("put", "--ack", "fast", tmp_path / "in", code=2)
    assert "no" in error["message"] and "--role origin" in error["hint"]


def test_after_a_fast_put_any_two_of_its_nodes_may_die_and_a_killed_daemon_still_finishes(
    dds: Program, reader: Program, tmp_path: Path
) -> None:
    """The whole life of a job on a network that is one node short: enough, killed, source gone, restarted, done."""
    source = write_random(tmp_path / "source", 11 * MIB, seed=2)
    expected = Path(shutil.copy(source, tmp_path / "expected"))
    names = dds.names()
    dds.run("devnet", "kill", *names[LIVE_OF_FAST:])
    with running_origin(dds) as daemon:
        told = dds.json("put", *FAST, source)
        content = told["content"]
        assert told["losses_survived"] == 2
        assert any("finishes the rest" in note for note in told["notes"])
        daemon.kill()
    source.unlink()
    dds.run("devnet", "kill", *random.SystemRandom().sample(names[:LIVE_OF_FAST], 2))
    reader.run("get", content, "-o", tmp_path / "out")
    assert same_file(expected, tmp_path / "out")
    dds.heal()
    with running_origin(dds) as daemon:
        wait_until(lambda: daemon.state_of(content) == "done")
        dds.json_when(lambda told: told["losses_survived"] == 3, "stat", content)


def test_a_daemon_killed_after_copying_and_again_while_sending_finishes_when_it_runs_again(
    dds: Program, reader: Program, tmp_path: Path
) -> None:
    source = write_random(tmp_path / "source", 20 * MIB, seed=7)
    content = dds.text("cid", source)
    before, stored = copies(dds), fragments(dds)
    with running_origin(dds) as daemon, dds.start("put", *FAST, source) as put:
        wait_until(lambda: copies(dds) - before)
        daemon.kill()
        put.communicate(timeout=HANG_S)
    source.unlink()
    with running_origin(dds) as daemon:
        wait_until(lambda: len(fragments(dds) - stored) > 8)
        daemon.kill()
    with running_origin(dds) as daemon:
        wait_until(lambda: daemon.state_of(content) == "done")
    reader.run("get", content, "-o", tmp_path / "out")
    assert reader.text("cid", tmp_path / "out") == content


def copies(dds: Program) -> set[Path]:
    """Contents that the daemon has copied whole."""
    return set((dds.home / "node" / "origin").glob("*/index"))


def fragments(dds: Program) -> set[Path]:
    """Large fragments at the nodes."""
    return {path for path, size in sizes(dds.home, "devnet/nodes/*/store/frags/*/*.frag").items() if size >= MIB}


def test_no_bad_source_becomes_a_job_and_only_the_home_hands_jobs_over_or_sees_them(dds: Program, tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("of this user")
    put = encode(OriginPut(os.fsencode(secret), "standard", None, None, "fixed", False, False))
    with running_origin(dds) as daemon:
        before = len(daemon.jobs())
        os.mkfifo(tmp_path / "fifo")
        error = dds.error("put", "--ack", "fast", tmp_path, code=2)
        assert (error["code"], "named pipe" in error["message"]) == ("input", True)
        state = Home(dds.home).node.read_state()
        assert state is not None
        node, address = NodeID(parse_id(state.id)), parse_host_port(state.address)

        async def refused(key: SigningKey | None) -> list[int]:
            statuses: list[int] = []
            async with PeerClient(key, network=network_of(dds)) as client:
                client.learn(node, [address])
                for request in (
                    client.post(node, "/v1/origin/jobs", put, max_bytes=4096, timeout_s=HANG_S),
                    client.get(node, "/v1/origin/jobs", max_bytes=4096, timeout_s=HANG_S),
                    client.get(node, "/v1/origin/jobs/00", max_bytes=4096, timeout_s=HANG_S),
                    client.put(node, f"/v1/uploads/{'0' * 32}/{'0' * 64}", b"x", timeout_s=HANG_S),
                ):
                    with pytest.raises(DDSError) as caught:
                        await request
                    assert isinstance(caught.value, PeerRefused)
                    statuses.append(int(str(caught.value.fields["status"])))
            return statuses

        node_key = SigningKey(bytes.fromhex((dds.home / "node" / "node.key").read_text()))
        assert asyncio.run(refused(SigningKey(b"\x09" * 32))) == [403, 403, 403, 404]  # it stores for nobody, either
        assert asyncio.run(refused(node_key)) == [403, 403, 403, 404]
        assert asyncio.run(refused(None)) == [401, 401, 401, 404]
        assert len(daemon.jobs()) == before


def network_of(dds: Program) -> str:
    return Home(dds.home).client_config().network
