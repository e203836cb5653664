"""What `dds list` says about versions that share data, and about a put that is not finished."""

import asyncio

from dds import platforms
from dds.apps.cli.main import run
from dds.client.results import UnfinishedPut
from dds.client.write import unfinished
from dds.primitives.cid import cid_text
from dds.primitives.money import short_tokens
from dds.primitives.units import MIB
from tests.support.network.bucket_kit import noise, session
from tests.support.network.paid_network import paid_network
from tests.support.network.s3_kit import OPTIONS


async def test_the_stated_saving_is_what_a_removal_saves(tmp_path, capsys, monkeypatch):
    async def listed():
        assert await asyncio.to_thread(run, ["--home", str(client.home.root), "list", "--no-health"]) == 0, capsys.readouterr()
        return "".join(capsys.readouterr())

    monkeypatch.setattr(platforms, "on_terminate", lambda *_: None)  # the command runs in a thread
    (folder := tmp_path / "photos").mkdir()
    async with paid_network(tmp_path, 3) as paid, session(paid, "owner") as client:
        with monkeypatch.context() as patch:
            job = UnfinishedPut(str(folder), False, False, MIB, 3 * MIB, 0, 0, 0)
            patch.setattr(unfinished, "unfinished_puts", lambda _: [job])
            text = await listed()
        assert f"unfinished put of {folder}" in text and "resume" in text and "has no objects" not in text
        for name, size in ("a", 3 * MIB), ("b", 200_000):
            (folder / name).write_bytes(noise(name, size))
            content = (await client.put(folder, OPTIONS)).content
        before = await client.contents(health=False)
        (new,) = (row for row in before.contents if row.content == content)
        assert 0 < new.unshared_rent_month < new.rent_month / 2
        assert f"{short_tokens(new.unshared_rent_month)} for photos {cid_text(content)}" in await listed()
        await client.remove([content])
        after = await client.contents(health=False)
        assert abs(before.rent_month - after.rent_month - new.unshared_rent_month) <= 2  # rounding
        assert "shared data" not in await listed()
