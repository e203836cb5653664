"""The disk cache over real nodes: who uses it, and that it never vouches for the network."""

from __future__ import annotations

import asyncio
import io
import json
import random
from dataclasses import replace
from pathlib import Path

import aiohttp
import pytest

from dds.apps.cli.main import run
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.gateway.hosting import Settings, hosting
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.errors import UnavailableError
from dds.primitives.units import MIB
from dds.storage.homes.home import Home, write_client_config
from dds.storage.node_state.denylist import DenylistFile
from dds.storage.node_state.home_cache import GENERATION, cache_usage
from tests.support.network.gateway_kit import Browser
from tests.support.network.node_sites import home_of, sites

OPTIONS = PutOptions(class_name="custom", k=2, m=1)
FILM = random.Random(1).randbytes(MIB + 100_000)


def set_cache(home: Home, mode: str) -> None:
    write_client_config(home.config_file, replace(home.client_config(), cache=mode))


async def test_a_restarted_gateway_serves_from_disk_what_get_shows_to_be_lost(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dds.client.read.get.RETRY_DEADLINE_S", 0)
    async with sites(tmp_path, 3) as nodes, aiohttp.ClientSession() as session:
        home = home_of(tmp_path / "home", nodes, None)

        async def browse(path: str) -> bytes | int:
            async with open_client(home) as client, hosting(client, home, Settings()) as port:
                got = await Browser(session, port).get(f"/ipfs/{path}")
                return got.body if got.status == 200 else got.status

        async def dds(*words: str) -> dict[str, object]:
            assert await asyncio.to_thread(run, ["--home", str(home.root), "--json", *words]) == 0
            return json.loads(capfd.readouterr().out)

        async with open_client(home_of(tmp_path / "author", nodes)) as client:
            content = (await client.put(io.BytesIO(FILM), OPTIONS)).content
        set_cache(home, "off")
        assert await browse(cid_text(content)) == FILM and not home.cache_dir.exists()
        set_cache(home, "gateway")
        assert await browse(cid_text(content)) == FILM
        assert (await dds("cache", "status"))["blocks"] == 3

        for node in nodes[1:]:
            await node.stop()
        assert await browse(cid_text(content)) == FILM
        async with open_client(home) as client:
            with pytest.raises(UnavailableError):
                await client.get(content, io.BytesIO())

        set_cache(home, "all")
        async with open_client(home) as client:
            out = io.BytesIO()
            assert (await client.get(content, out)).cached_bytes > len(FILM) and out.getvalue() == FILM
            assert [segment.live for segment in (await client.stat(content)).segments] == [1]

        leaf = cid_text(cid_of(FILM[MIB:]))
        assert await browse(leaf) == FILM[MIB:]
        DenylistFile.of_home(home).add([cid_text(content)])
        async with open_client(home) as client:
            with pytest.raises(UnavailableError):
                await client.block(cid_of(FILM[MIB:]))
        assert cache_usage(home.cache_dir).blocks == 0, "its blocks are deleted"
        (home.cache_dir / GENERATION / "00" / "a block").touch()
        assert (await dds("cache", "clear"))["blocks"] == 1
        assert cache_usage(home.cache_dir).blocks == 0


async def test_private_content_is_cached_only_encrypted(tmp_path: Path) -> None:
    async with sites(tmp_path, 3) as nodes:
        home = home_of(tmp_path / "home", nodes)
        set_cache(home, "all")
        async with open_client(home) as client:
            content = (await client.put(io.BytesIO(FILM), replace(OPTIONS, private=True))).content
            assert not home.cache_dir.exists()
            await client.get(content, io.BytesIO(), key=client.keys.key_of)
            assert await (await client.open(content, key=client.keys.key_of)).read() == FILM
        stored = b"".join(path.read_bytes() for path in home.cache_dir.rglob("baf*"))
        assert len(stored) > len(FILM) and FILM[:32] not in stored and FILM[-32:] not in stored
        async with open_client(home) as client:
            out = io.BytesIO()
            assert (await client.get(content, out, key=client.keys.key_of)).cached_bytes > len(FILM)
            assert out.getvalue() == FILM
