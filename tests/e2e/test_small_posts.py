"""Small posts on a paid network. Through the log they outlast every kill; through the home's daemon they go together. Each
stays a content of its own that is read, renewed, shared and removed by itself."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dds.apps.cli.common import exits
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.primitives.cid import cid_text, parse_cid
from dds.primitives.units import KIB
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import Home
from tests.e2e.devnet_cli import Program, running_devnet, write_random

pytestmark = [pytest.mark.e2e]

CLASS = ("--class", "custom", "-k", "4", "-m", "2")
POSTS = 6
DAY_MS = 24 * 3_600_000


@pytest.fixture(scope="module")
def dds(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Program]:
    home = tmp_path_factory.mktemp("posts") / "home"
    shape = ("--nodes", "7", "--regions", "4", "--operators", "7", "--epoch", "3600")
    with running_devnet(home, *shape, "--ledger", "embedded") as program:
        yield program


def other_home(dds: Program, directory: Path) -> Program:
    """Somebody else's, on the same network."""
    directory.mkdir(mode=0o700)
    shutil.copy(dds.home / "config.toml", directory)
    return Program(directory)


def keep(dds: Program, posts: list[Path]) -> dict[str, Path]:
    """One put after the other, as an application makes them; the ContentIDs."""

    async def work() -> dict[str, Path]:
        async with open_client(Home.open(dds.home)) as client:
            options = PutOptions(class_name="custom", k=4, m=2, ack="local")
            made = {}
            for post in posts:
                result = await client.put(post, options)
                assert not result.on_network and result.sent_by_ms is not None
                made[cid_text(result.content)] = post
            return made

    return asyncio.run(work())


def read_all(reader: Program, posts: dict[str, Path], copies: Path) -> None:
    copies.mkdir()

    async def work() -> None:
        async with open_client(Home.open(reader.home)) as client:
            for content, post in posts.items():
                await client.get(parse_cid(content), copies / post.name)
                assert (copies / post.name).read_bytes() == post.read_bytes()

    asyncio.run(work())


def rows(dds: Program) -> dict[str, dict[str, Any]]:
    return {row["content"]: row for row in dds.json("list")["contents"]}


def segments(dds: Program, content: str) -> set[str]:
    return {part["segment"] for part in dds.json("stat", content)["segments"]}


def test_the_daemons_posts_cost_the_ledger_one_segment_and_each_lives_by_itself(dds: Program, tmp_path: Path) -> None:
    dds.run("daemon", "start")
    files = [write_random(tmp_path / f"post-{number}", 4 * KIB, seed=500 + number) for number in range(POSTS)]
    posts = keep(dds, files[1:])
    told = dds.run("put", "--yes", "--ack", "local", *CLASS, files[0])
    first = told.stdout.decode().strip()
    assert b"on this machine only" in told.stderr and b"queued for upload by" in told.stderr
    posts[first] = files[0]

    waiting = dds.json("daemon", "status")["on_this_machine_only"]
    assert {row["content"] for row in waiting} == set(posts)
    assert {row["content"] for row in dds.json("list")["on_this_machine_only"]} == set(posts)
    assert "dds daemon send" in dds.error("renew", first, code=exits.BAD_INPUT)["hint"]

    regretted = dds.text("put", "--yes", "--ack", "local", *CLASS, write_random(tmp_path / "regretted", 100, seed=499))
    dds.run("rm", regretted, "--yes")

    reader = other_home(dds, tmp_path / "reader")
    read_all(reader, {first: posts[first]}, tmp_path / "early")  # from the daemon: no node has it yet
    assert set(dds.json("daemon", "send")["sent"]) == set(posts)
    assert dds.json("daemon", "status")["on_this_machine_only"] == []
    dds.run("daemon", "stop")  # from here on only the network has them

    before = rows(dds)
    assert set(before) == set(posts) and len({row["paid_until_ms"] for row in before.values()}) == 1
    last, removed, renewed = list(posts)[:3]
    (segment,) = segments(dds, last)
    assert all(segments(dds, each) == {segment} for each in (first, removed, renewed))
    read_all(reader, posts, tmp_path / "copies")

    # One of them is kept for longer: its segment is, and so are the others, for nothing more.
    dds.run("renew", renewed, "--term", "60d", "--yes")
    after = rows(dds)
    assert after[renewed]["paid_until_ms"] >= before[renewed]["paid_until_ms"] + 29 * DAY_MS

    # Another publisher puts the same post, and pays for it: what the first one does no longer matters to it.
    friend = other_home(dds, tmp_path / "friend")
    dds.run("wallet", "send", friend.json("wallet", "new")["account_checked"], "1000", "--yes")
    theirs = friend.json("put", "--yes", *CLASS, posts[removed])
    assert theirs["content"] == removed and theirs["payment"]["rent"] > 0

    gone = dds.json("rm", removed, "--yes")
    assert (gone["segments"], gone["shared_segments"]) == (0, 1)
    left = rows(dds)
    assert set(left) == set(posts) - {removed}
    assert left[last]["paid_until_ms"] == after[last]["paid_until_ms"]
    read_all(other_home(dds, tmp_path / "third"), posts, tmp_path / "again")


def test_killing_the_writer_and_all_nodes_loses_no_acknowledged_post(dds: Program, tmp_path: Path) -> None:
    writer, restored = other_home(dds, tmp_path / "writer"), other_home(dds, tmp_path / "restored")
    dds.run("wallet", "send", writer.json("wallet", "new")["account_checked"], "1000", "--yes")
    files = [write_random(tmp_path / f"post-{number}", 8 * KIB, seed=number) for number in range(12)]
    os.mkfifo(tmp_path / "never")  # the put cannot end before it is killed
    with writer.start("--json", "put", "--yes", *files, tmp_path / "never") as put:
        assert put.stdout is not None
        told = [json.loads(put.stdout.readline()) for _ in range(6)]
        put.kill()
        told += [json.loads(line) for line in put.stdout if line.endswith(b"\n")]
    assert {(each["class_name"], each["segments"]) for each in told} == {("log", 0)}
    names, posts = dds.names(), {each["content"]: Path(each["path"]) for each in told}
    dds.run("devnet", "kill", *names)
    dds.run("devnet", "start", *names[told[0]["parity"] :])
    read_all(other_home(dds, tmp_path / "reader"), posts, tmp_path / "copies")

    shutil.copy(writer.home / "identity.key", restored.home)
    set_catalog_mode(Home.open(restored.home), CatalogMode.RESTORING)
    assert set(rows(restored)) >= set(posts)
    dds.heal()
    assert writer.json("put", "--yes", "--segment", write_random(tmp_path / "alone", 100, seed=99))["segments"] == 1
    writer.run("renew", files[0].name, "--yes")  # packs them
    assert segments(writer, told[0]["content"]) == segments(writer, told[-1]["content"])


def test_photos_of_one_command_share_a_segment_and_come_back_in_their_order(dds: Program, tmp_path: Path) -> None:
    files = [write_random(tmp_path / f"photo-{number}", 100 * KIB, seed=700 + number) for number in range(3)]
    photos = dict(zip(dds.text("put", "--yes", *files).splitlines(), files, strict=True))
    photos = {line.split()[0]: file for line, file in photos.items()}
    assert len(set().union(*(segments(dds, each) for each in photos))) == 1
    read_all(other_home(dds, tmp_path / "reader"), photos, tmp_path / "copies")
