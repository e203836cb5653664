"""On a paid devnet the nodes archive a cold object and bring it back while its creator is gone, and witnesses find the node
that passes its audits and serves no reader."""

from __future__ import annotations

import asyncio
import io
import shutil
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dds.client.links import parse_link
from dds.client.session import open_client
from dds.ledger.records import MOVE_BUDGETS, NUMBERS, STANDINGS, number_key
from dds.ledger_client.client import open_ledger
from dds.primitives.cid import cid_text
from dds.primitives.ids import NodeID, parse_id
from dds.primitives.money import TOKEN
from dds.primitives.units import KIB
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import Home, load_node_config, write_client_config, write_node_config
from dds.transport.client import PeerClient
from tests.e2e.devnet_cli import Program, running_devnet, write_random
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e]

CUSTOM = ("--class", "custom", "-k", "2", "-m", "2", "--term", "500")
POLL_S = 0.5
WITNESSES, REFUSING = ("node-00", "node-01", "node-02"), "node-03"
SLOW = WITNESSES[2]


@pytest.fixture(scope="module")
def dds(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Program]:
    shape = ("--nodes", "4", "--asn", "12", "--regions", "3", "--operators", "3", "--epoch", "5")
    with running_devnet(tmp_path_factory.mktemp("tiering") / "home", *shape, "--ledger", "embedded") as program:
        yield program


async def until(condition: Callable[[], Awaitable[bool]]) -> None:
    """Poll what other processes do."""
    async with asyncio.timeout(HANG_S):
        while not await condition():
            await asyncio.sleep(POLL_S)


async def until_empty(client: PeerClient, nodes: list[dict[str, Any]], role: str) -> None:
    """Until no node of the role holds anything outside its trash."""
    for row in (row for row in nodes if role in row["roles"]):
        node = NodeID(parse_id(row["id"]))
        client.learn(node, [parse_host_port(row["address"])])

        async def is_empty(node: NodeID = node) -> bool:
            page = (await client.get(node, "/metrics", max_bytes=1 << 20, timeout_s=HANG_S)).decode()
            (line,) = [each for each in page.splitlines() if each.startswith('dds_store_bytes{kind="committed"}')]
            return not float(line.split()[-1])

        await until(is_empty)


async def test_a_private_object_goes_to_the_archive_and_back_while_its_creator_is_gone(dds: Program, tmp_path: Path) -> None:
    source, nodes = write_random(tmp_path / "cold", 300_000, seed=1), dds.nodes()
    link = parse_link(dds.text("put", "--private", *CUSTOM, source))
    content, creator = cid_text(link.cid), Home.open(dds.home)
    write_client_config(creator.config_file, replace(creator.client_config(), archive="6+6"))  # every archive node gets a share
    config, account = creator.client_config(), parse_id(dds.json("wallet", "show")["account"])
    assert "budget" in dds.error("tier", "auto", code=2)["message"]
    assert dds.json("tier", "auto", "--budget", "1", "--after", "1", "--rent-limit", "200", "-y")["allowed"] == [content]

    # No program of the creator runs during either move. The reader has neither its identity nor its catalog.
    (tmp_path / "reader").mkdir(mode=0o700)
    shutil.copy(creator.config_file, tmp_path / "reader")
    async with (
        open_ledger(config.ledger, network=config.network) as ledger,
        PeerClient(None, network=config.network) as asking,
        open_client(Home.open(tmp_path / "reader")) as reader,  # one session: what it knows of holders grows old
    ):

        async def reads_until_it_is_back() -> bool:
            out = io.BytesIO()
            await reader.get(link.cid, out, key=link.key)
            assert out.getvalue() == source.read_bytes()
            return (await ledger.find_many([(MOVE_BUDGETS, account)]))[0].moves >= 2

        await until_empty(asking, nodes, "ssn")
        await until(lambda: asyncio.to_thread(has_sealed, dds))
        (row,) = dds.json("tier", "status")["contents"]
        assert (row["class_name"], row["automatic"]["archived"]) == ("archive", 1)
        assert dds.json("tier", "run")["moved"] == []
        assert dds.json("tier", "auto", "--after", "1000")["read_bytes"] == 0  # so that it stays once it is back
        await until(reads_until_it_is_back)
        await asyncio.to_thread(the_creator_looks_and_withdraws, dds, content, tmp_path)
        await until_empty(asking, nodes, "asn")
        await reads_until_it_is_back()


def the_creator_looks_and_withdraws(dds: Program, content: str, tmp_path: Path) -> None:
    creator, log = Home.open(dds.home), dds.json("tier", "log")
    assert [(each["what"].partition(";")[0], each["contents"]) for each in log["moves"]] == [
        ("from custom to archive", [content]),
        ("from archive to custom", [content]),
    ]
    spent = sum(each["cost"] for each in log["moves"])
    assert 0 < spent == log["budget"]["spent"] and "from archive to custom" in dds.text("tier", "log")
    write_client_config(creator.config_file, replace(creator.client_config(), archive_after_days=30))
    assert b"back automatically" in dds.run("put", *CUSTOM, write_random(tmp_path / "next", 100_000, seed=3)).stderr
    assert dds.json("tier", "auto", "--off") == {"segments": 2, "returned": TOKEN - spent}
    dds.run("placement", "explain", content)  # exits with status 5 unless the holders follow from the lease's selection
    assert dds.json("ledger", "verify")["problems"] == []


def has_sealed(dds: Program) -> bool:
    """Every archive node, and no other."""
    formats = dds.home.glob("devnet/nodes/*/store/FORMAT")
    return all(("format 2" in file.read_text()) == file.parts[-3].startswith("asn") for file in formats)


async def test_a_node_that_answers_audits_and_refuses_readers_loses_standing_and_a_slow_one_does_not(
    dds: Program, tmp_path: Path
) -> None:
    dds.run("put", *CUSTOM, write_random(tmp_path / "file", 100_000, seed=2))
    nodes = {row["name"]: parse_id(row["id"]) for row in dds.nodes()}
    dds.run("devnet", "kill", *nodes)
    changes: dict[str, dict[str, Any]] = {name: {"probe_period_s": 1} for name in WITNESSES}
    changes[SLOW] |= {"upload_bytes_per_s": 256 * KIB, "free_read_bytes_per_day": 0, "read_debt_bytes_max": 1}
    changes[REFUSING] = {"free_read_bytes_per_day": 0, "read_debt_bytes_max": 0}
    for name, change in changes.items():
        file = dds.home / "devnet" / "nodes" / name / "node.toml"
        write_node_config(file, replace(load_node_config(file), **change))
    dds.run("devnet", "start", *changes)
    config = Home.open(dds.home).client_config()
    async with open_ledger(config.ledger, network=config.network) as ledger:
        numbers = await ledger.find_many([(NUMBERS, nodes[name]) for name in (REFUSING, SLOW)])
        keys = [(STANDINGS, number_key(each.number)) for each in numbers]
        seen: list[list[Any]] = []

        async def is_found_while_it_answers_audits() -> bool:
            seen.append(await ledger.find_many(keys))
            before, (refusing, slow) = seen[max(0, len(seen) - 2)], seen[-1]
            has_fallen = None not in (*before, refusing, slow) and refusing.refusing_ppm > before[0].refusing_ppm
            return has_fallen and refusing.unreadable > 0 and slow.refusing_ppm <= before[1].refusing_ppm

        await until(is_found_while_it_answers_audits)
    said = dds.json("explain", REFUSING, "--limit", "1000")
    assert "could not read" in said["serving"] and "not-serving" in {each["name"] for each in said["events"]}
