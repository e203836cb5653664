"""Users publish through a paying gateway, over real nodes and a ledger in one process; a stranger's gateway serves it all."""

from __future__ import annotations

import asyncio
import io
import json
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from hashlib import sha256
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from dds.apps.cli.content.listing import describe
from dds.apps.cli.main import run
from dds.client import removing
from dds.client.objects.paid import paid_ends
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.client.uploads.removal import record_uploads
from dds.client.uploads.store import OPTIONS, Uploads, _Labelled
from dds.gateway import bodies
from dds.gateway.hosting import Hosted, Settings, host_gateway
from dds.primitives.cid import cid_of, cid_text, parse_cid
from dds.primitives.errors import UnavailableError
from dds.primitives.ipns_names import read_key
from dds.primitives.money import TOKEN
from dds.primitives.units import KIB, MIB
from dds.protocol.uploads import Policy
from dds.storage.node_state.denylist import DenylistFile
from dds.wire.ipns import open_record
from dds.wire.labels import RANK_BYTES, Label, blob_label, labelled_id, name_label, record_id
from dds.wire.ledger import Transfer
from tests.e2e.devnet_cli import Program
from tests.support.ledger.ledger_desk import CREATOR, STRANGER
from tests.support.network.blossom_kit import Person
from tests.support.network.gateway_kit import Got
from tests.support.network.node_sites import all_arrived, home_of
from tests.support.network.paid_network import PaidNetwork, paid_network
from tests.support.pages import REPOSITORY
from tests.support.patience import HANG_S

ANYONE = Policy(is_open=True, blob_bytes_max=2 * MIB, key_bytes_max=3 * MIB)
RECORD = {"Accept": "application/vnd.ipfs.ipns-record"}
FIRST, SECOND = Person("first"), Person("second")


def digest(data: bytes) -> str:
    return sha256(data).hexdigest()


@dataclass
class Gateway:
    client: ClientSession
    hosted: Hosted
    session: aiohttp.ClientSession

    @property
    def uploads(self) -> Uploads:
        assert self.hosted.keeper is not None and self.hosted.keeper.current is not None
        return self.hosted.keeper.current

    async def ask(self, method: str, path: str, data: Any = None, **headers: str) -> Got:
        async with self.session.request(method, path, data=data, headers=headers) as response:
            return Got(response.status, response.headers, await response.read())

    async def get(self, path: str, **headers: str) -> Got:
        return await self.ask("GET", path, **headers)

    async def upload(self, who: Person, data: bytes, **headers: str) -> Got:
        return await self.ask("PUT", "/upload", chunks(data), **who.token("upload", digest(data)), **sized(data), **headers)

    async def delete(self, who: Person, data: bytes) -> int:
        return (await self.ask("DELETE", f"/{digest(data)}", **who.token("delete", digest(data)))).status

    async def listed(self, who: Person, query: str = "") -> list[str]:
        return [each["sha256"] for each in json.loads((await self.get(f"/list/{who.key}{query}")).body)]

    async def publish(self, who: Person, record: bytes) -> int:
        return (await self.ask("PUT", f"/routing/v1/ipns/{who.name}", record)).status

    async def dds(self, *words: str) -> int:
        return await asyncio.to_thread(run, ["--home", str(self.client.home.root), "gateway", *words])

    async def answer_to_headers(self, who: Person, size: int, start: bytes = b"") -> bytes:
        """Send an upload without the rest of its body."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.hosted.port)
        token = who.token("upload", "0" * 64)["Authorization"]
        writer.write(
            f"PUT /upload HTTP/1.1\r\nHost: x\r\nAuthorization: {token}\r\nContent-Length: {size}\r\n\r\n".encode() + start
        )
        try:
            async with asyncio.timeout(HANG_S):
                return await reader.readline()
        finally:
            writer.close()


async def chunks(data: bytes) -> AsyncIterator[bytes]:
    yield data


def sized(data: bytes) -> dict[str, str]:
    return {"Content-Length": str(len(data))}


@asynccontextmanager
async def gateway(paid: PaidNetwork, name: str, policy: Policy | None = None, **settings: Any) -> AsyncIterator[Gateway]:
    """With a policy it has the operator's key and nothing else; without one, a stranger's."""
    home = home_of(paid.directory / name, paid.nodes, CREATOR if policy else None, paid.desk.home.client_config().ledger)
    async with (
        open_client(home) as client,
        host_gateway(client, home, Settings(uploads=policy, **settings)) as hosted,
        aiohttp.ClientSession(f"http://127.0.0.1:{hosted.port}", timeout=aiohttp.ClientTimeout(HANG_S)) as session,
    ):
        yield Gateway(client, hosted, session)


async def lie(paid: PaidNetwork, label: Label, value: bytes) -> None:
    """Another publisher stores a value under a rank above all others."""
    await paid.ledger.submit(CREATOR, Transfer(STRANGER.public, TOKEN))
    home = home_of(paid.directory / f"liar-{digest(value)}", paid.nodes, STRANGER, paid.desk.home.client_config().ledger)
    async with open_client(home) as liar:
        rank = b"\xff" * (RANK_BYTES - 1) + bytes([paid.desk.replica.height])
        await liar.storing.put_blocks("lie", _Labelled(labelled_id(label, value, rank), value), len(value), OPTIONS)


async def test_blobs_and_their_owners_outlive_the_gateway_that_took_them(tmp_path: Path) -> None:
    page, photo = b"<svg onload='alert(1)'></svg>", b"\x89PNG\r\n\x1a\n" + random.Random(1).randbytes(100 * KIB)
    film, own = random.Random(2).randbytes(MIB + 5), random.Random(3).randbytes(70 * KIB)
    (tmp_path / "own.txt").write_bytes(own)
    async with paid_network(tmp_path, 4) as paid:
        async with gateway(paid, "first", ANYONE) as first:
            assert first.client.posts.log.is_open, "the first post does not wait for the log"
            await first.client.put(tmp_path / "own.txt", PutOptions("custom", 1, 3))
            note = first.client.catalog.content(cid_of(own))
            answers = [await first.upload(FIRST, each) for each in (page, photo, film, own)]
            assert [each.status for each in answers] == [201] * 4
            shared = first.client.catalog.content(cid_of(own))
            assert [each.role for each in shared.references] == ["put", "upload"]
            assert replace(shared, put_ms=note.put_ms, several=()) == note, "the operator's file keeps its name and class"
            private = (await first.client.put(io.BytesIO(b"only the operator's"), PutOptions("custom", 1, 2))).content
            stored = [cid_of(page), cid_of(photo), cid_of(own), private]
            assert not await record_uploads(first.client, stored)
            roles = [{each.role for each in first.client.catalog.references(cid)} for cid in stored]
            assert ["upload" in each for each in roles] == [True, True, True, False]
            listing = describe(await first.client.contents(health=False))
            assert "gateway uploads" in listing and "own.txt" in listing and "S3" not in listing and "upload." not in listing
            by_content = f"/ipfs/{json.loads(answers[2].body)['cid']}"
            assert (await first.get(by_content)).body == film
            DenylistFile.of_home(first.client.home).add([digest(film).upper()])
            assert [(await first.get(path)).status for path in (f"/{digest(film)}", by_content)] == [410, 410]
            height = paid.desk.replica.height
            assert [(await first.upload(who, photo)).status for who in (SECOND, SECOND)] == [201, 200]
            assert (await first.upload(SECOND, b"a post")).status == 201 and paid.desk.replica.height == height
            assert (await first.upload(SECOND, b"")).status == 201 and (await first.get(f"/{digest(b'')}")).body == b""
            assert (await first.upload(SECOND, b"a typo")).status == 201 and await first.delete(SECOND, b"a typo") == 200
            await lie(paid, blob_label(sha256(film).digest()), cid_of(page))
        async with gateway(paid, "stranger") as other:
            for data, answer in zip((page, photo, film), answers, strict=False):
                told = json.loads(answer.body)
                assert (told["sha256"], told["size"]) == (digest(data), len(data))
                assert (await other.get("/" + told["url"].rpartition("/")[2])).body == data
                assert (await other.get(f"/ipfs/{told['cid']}")).body == data
            assert (await other.get(f"/{digest(film)}", Range=f"bytes={MIB}-")).body == film[MIB:]
            assert (await other.ask("HEAD", f"/{digest(photo)}.txt")).headers["Content-Type"] == "image/png"
            policy = (await other.get(f"/{digest(page)}")).headers["Content-Security-Policy"]
            assert policy.startswith("sandbox;") and "script" not in policy
            assert (await other.get(f"/{digest(b'never uploaded')}")).status == 404
            assert (await other.upload(FIRST, page)).status == 403
        async with gateway(paid, "second", ANYONE) as second:
            listed = await second.listed(FIRST)
            assert sorted(listed) == sorted(map(digest, (page, photo, film, own)))
            assert await second.listed(FIRST, f"?limit=2&cursor={listed[0]}") == listed[1:3]
            assert (await second.upload(FIRST, bytes(2 * MIB))).status == 429, "its quota is still used"
            assert [await second.delete(*each) for each in ((SECOND, film), (FIRST, photo), (FIRST, photo))] == [404, 200, 404]
            assert await second.delete(FIRST, film) == await second.delete(FIRST, own) == 200
            assert await second.uploads.sweep() == 3, "the film, its label, and the typo"
            assert [(await second.get(f"/{digest(each)}")).status for each in (photo, film)] == [200, 404]
            names = {row.content: row.name for row in (await second.client.contents(health=False)).contents}
            assert cid_of(photo) in names and parse_cid(json.loads(answers[2].body)["cid"]) not in names
            assert names[cid_of(own)] == "own.txt"
            await second.client.remove([cid_of(photo)])
            assert (await second.upload(FIRST, photo)).status == 201 and second.client.catalog.content(cid_of(photo))
            async with gateway(paid, "third", ANYONE):
                assert (await second.upload(SECOND, page)).status == 503
                with pytest.raises(UnavailableError, match="taken over"):
                    await second.hosted.supervise()


BLOSSOM = REPOSITORY / ".tools/blossom"
USE_PYTHON_BLOSSOM = """
import sys
from python_blossom import BlossomClient

url, secret, digest, timeout_s = sys.argv[1:]
with BlossomClient(secret, [url], timeout=float(timeout_s)) as client:
    told = client.upload_blob(url, b"from Python", mime_type="text/plain")
    assert client.list_blobs(url) == [told] and told["url"] == f"{url}/{digest}.txt"
    assert client.get_blob(url, told["sha256"]).content == b"from Python"
    client.delete_blob(url, told["sha256"])
    assert client.list_blobs(url) == []
"""


@pytest.mark.skipif(not (BLOSSOM / ".ready").exists(), reason="python-blossom is not installed: run `make blossom`")
async def test_python_blossom_uploads_lists_reads_and_deletes(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "first", ANYONE) as first:
        arguments = f"http://127.0.0.1:{first.hosted.port}", Person("python").secret.hex(), digest(b"from Python"), str(HANG_S)
        client = await asyncio.create_subprocess_exec(BLOSSOM / "bin/python", "-I", "-c", USE_PYTHON_BLOSSOM, *arguments)
        assert await client.wait() == 0


async def test_a_repair_of_the_owners_removes_no_upload_whose_record_is_lost(tmp_path: Path) -> None:
    async def repair(*options: str, code: int = 0) -> str:
        done = await asyncio.to_thread(Program(tmp_path / "repair").run, "gateway", "repair", *options, code=code)
        return done.stdout.decode()

    kept, again, unknown = b"kept", b"deleted, and uploaded again", b"its record is lost"
    async with paid_network(tmp_path, 4) as paid:
        async with gateway(paid, "first", ANYONE) as first:
            assert [(await first.upload(FIRST, each)).status for each in (kept, again)] == [201, 201]
            assert await first.delete(FIRST, again) == 200
            journal = first.uploads.store._journal
            anchor, gap = first.uploads.store._key.anchor.segment, journal.end
            assert [(await first.upload(FIRST, each)).status for each in (again, unknown)] == [201, 201]
            assert await first.publish(FIRST, FIRST.record(cid_text(cid_of(unknown)), 1)) == 200
            gap = gap, journal.end
            assert (await first.upload(SECOND, kept)).status == 201
            await all_arrived(first.client.network)
        for node in paid.nodes:
            for batch in [each for each in node.logs.listing(anchor) if each.first in range(*gap)]:
                node.logs.discard(anchor, batch)
        async with gateway(paid, "second", ANYONE) as second:
            assert (await second.upload(FIRST, b"refused")).status == 503
            assert "dds gateway repair --dry-run" in second.hosted.keeper._warnings[0]

        home_of(tmp_path / "repair", paid.nodes, CREATOR, paid.desk.home.client_config().ledger)
        assert "damaged\nmissing: 3 records of the log" in await repair("--dry-run")
        await repair(code=2)
        assert "repaired" in await repair("--yes") and "healthy\nchecked 1 index layer and 0 commits" in await repair()

        async with gateway(paid, "third", ANYONE) as third:
            assert await third.uploads.sweep() == 0
            assert [(await third.get(f"/{digest(each)}")).body for each in (kept, again, unknown)] == [kept, again, unknown]
            assert (await third.get(f"/ipns/{FIRST.name}")).body == unknown
            assert await third.listed(FIRST) == await third.listed(SECOND) == [digest(kept)]
            assert third.uploads.owners.total().objects == third.uploads.owners.user(FIRST.key).objects == 1
            assert await third.delete(FIRST, kept) == 200 and await third.uploads.sweep() == 0
            assert await third.delete(SECOND, kept) == 200 and await third.uploads.sweep() == 1
            assert (await third.upload(FIRST, unknown)).status == 201


async def test_an_upload_of_the_operators_expired_file_is_stored_again(tmp_path: Path) -> None:
    data = random.Random(4).randbytes(70 * KIB)
    (tmp_path / "own.txt").write_bytes(data)
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", ANYONE) as own:
        content = (await own.client.put(tmp_path / "own.txt", PutOptions("custom", 1, 3, term="2"))).content
        ended = own.client.catalog.terms.end(content).ends_ms
        await paid.pass_epochs(4)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(own.client.network, "now_ms", lambda: max(ended + 1, paid.desk.now_ms[0]))
            assert (await own.upload(FIRST, data)).status == 201
        assert own.client.catalog.terms.end(content).ends_ms > ended and own.client.catalog.content(content).name == "own.txt"


async def test_what_is_uploaded_again_is_stored_again_only_if_its_rent_has_stopped(tmp_path: Path) -> None:
    blobs = [random.Random(size).randbytes(size) for size in (KIB, 70 * KIB, MIB + 5)]
    record = FIRST.record(cid_text(cid_of(blobs[0])), 1)
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", ANYONE) as own:
        catalog = own.client.catalog

        async def upload_all(who: Person) -> dict[bytes, int]:
            assert {(await own.upload(who, each)).status for each in blobs} <= {200, 201}
            assert await own.publish(FIRST, record) == 200
            return {each.cid: each.put_ms for each in [*catalog.named("upload.*"), *catalog.posts.unpacked()]}

        assert await upload_all(FIRST) == await upload_all(FIRST)
        await own.client.pack()
        stored = {each.cid: each.put_ms for each in catalog.named("upload.*")}
        assert len(stored) == 5 and await upload_all(FIRST) == stored  # with the large blob's label

        await paid.stop_rent(catalog, stored)
        assert not await paid_ends(own.client.network, catalog, stored)
        await upload_all(SECOND)
        assert (await paid_ends(own.client.network, catalog, stored)).keys() == stored.keys()


async def test_a_name_follows_its_owners_records_on_every_gateway(tmp_path: Path) -> None:
    path = f"/routing/v1/ipns/{FIRST.name}"
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", ANYONE) as own, gateway(paid, "stranger") as other:
        contents = [json.loads((await own.upload(FIRST, b"version %d" % each)).body)["cid"] for each in range(3)]
        records = [FIRST.record(content, sequence) for sequence, content in enumerate(contents)]
        assert await other.publish(FIRST, records[0]) == 501
        assert await own.publish(SECOND, records[0]) == await own.publish(FIRST, FIRST.record(contents[0], 9, -1000)) == 400
        assert await own.publish(FIRST, bytes(11 * KIB)) == 413
        for sequence, record in enumerate(records):
            waiting = [asyncio.create_task(next_record(each, f"{path}?after={sequence - 1}", record)) for each in (own, other)]
            assert await own.publish(FIRST, record) == await own.publish(FIRST, record) == 200
            await asyncio.gather(*waiting)
            if sequence < 2:
                await own.client.pack()
        assert await own.publish(FIRST, records[1]) == 409
        site = [SECOND.record(content, sequence) for sequence, content in enumerate(contents)]
        await other_publishes(paid, site[1])
        assert await own.publish(SECOND, site[0]) == 409, "a record that this gateway has never seen is newer"
        assert (await own.get(f"{path}?after=2&wait=0", **RECORD)).body == records[2]
        for value in SECOND.record(contents[0], 7), records[0]:  # forged, and replayed
            await lie(paid, name_label(read_key(FIRST.name) or b""), value)
            async with gateway(paid, f"after-{digest(value)}") as new:
                assert (await new.get(f"/ipns/{FIRST.name}")).body == b"version 2"
        await own.client.pack()
        assert await own.uploads.sweep() == 2
        await own.client.compact(only_home=True)
        async with gateway(paid, "later") as later:
            assert (await later.get(f"/ipns/{FIRST.name}")).body == b"version 2"


async def test_a_record_sent_to_a_gateway_ends_the_cached_responses_of_its_name(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", ANYONE) as own:
        for sequence, text in enumerate((b"first", b"second")):
            content = json.loads((await own.upload(FIRST, text)).body)["cid"]
            assert await own.publish(FIRST, FIRST.record(content, sequence, ttl_s=3600)) == 200
            assert [(await own.get(f"/ipns/{FIRST.name}")).body for _ in range(2)] == [text, text]
        assert b"dds_gateway_cache_hits_total 2" in (await own.get("/metrics")).body


async def other_publishes(paid: PaidNetwork, record: bytes) -> None:
    key = read_key(SECOND.name) or b""
    await paid.ledger.submit(CREATOR, Transfer(STRANGER.public, TOKEN))
    home = home_of(paid.directory / "elsewhere", paid.nodes, STRANGER, paid.desk.home.client_config().ledger)
    async with open_client(home) as client:
        await client.storing.put_blocks(
            "record", _Labelled(record_id(key, open_record(key, record)), record), len(record), OPTIONS
        )


async def next_record(at: Gateway, path: str, expected: bytes) -> None:
    """The gateway must hold the request until the record is there, or for the whole wait."""
    now_s = asyncio.get_running_loop().time
    while (began_s := now_s()) and (await at.get(f"{path}&wait=60", **RECORD)).body != expected:
        assert now_s() - began_s > 59


async def test_what_is_not_allowed_is_refused_before_its_body(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    post, denied = b"a post", b"denied"
    (tmp_path / "list.deny").write_text(
        f"//{digest(cid_text(cid_of(denied)).encode() + b'/')}\n/ipns/{SECOND.name}\n/ipfs/{cid_text(cid_of(post))}/below"
    )
    policy = replace(ANYONE, is_open=False, total_bytes_max=MIB)
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", policy, denylists=[str(tmp_path / "list.deny")]) as own:
        refused = await own.upload(FIRST, post)
        assert refused.status == 403 and FIRST.key in refused.headers["X-Reason"]
        assert await own.publish(FIRST, FIRST.record("x", 1)) == 403
        assert await own.dds("admit", FIRST.key, SECOND.name) == await own.dds("admit", SECOND.key, "--quota", "1KiB") == 0
        assert [(await own.upload(*each)).status for each in ((FIRST, post), (SECOND, post), (SECOND, b"more"))] == [
            201,
            201,
            429,
        ]
        assert (await own.upload(FIRST, denied)).status == 403
        for path in f"/{digest(denied)}", f"/ipfs/{cid_text(cid_of(denied))}", f"/ipns/{SECOND.name}":
            assert (await own.get(path)).status == 410
        assert (await own.get(f"/ipfs/{cid_text(cid_of(post))}/below")).status == 410
        assert await own.publish(SECOND, SECOND.record("x", 1)) == 410
        token = FIRST.token("upload", digest(post))
        assert (await own.ask("PUT", "/upload", b"other bytes", **token)).status == 401
        assert (await own.ask("PUT", "/upload", b"other bytes", **token, **{"X-SHA-256": digest(post)})).status == 409
        assert (await own.ask("PUT", "/upload", chunks(post), **token)).status == 200
        assert (await own.ask("DELETE", f"/{digest(post)}", **token)).status == 401
        for size, status in (len(post), 200), (3 * MIB, 413), ("-1", 400):
            assert (await own.ask("HEAD", "/upload", **token, **{"X-Content-Length": str(size)})).status == status
        assert b" 413 " in await own.answer_to_headers(FIRST, 1 << 40)
        assert b" 507 " in await own.answer_to_headers(FIRST, MIB)
        with monkeypatch.context() as patch:
            patch.setattr(bodies, "PAUSE_S_MAX", 0.05)
            assert b" 408 " in await own.answer_to_headers(FIRST, 900 * KIB, b"the start")
        assert own.uploads.check(FIRST.key, 900 * KIB), "its reservation has ended"
        assert await own.dds("block", FIRST.key, "--delete") == 0
        assert (await own.upload(FIRST, post)).status == 403 and await own.listed(FIRST) == []
        assert (await own.get(f"/{digest(post)}")).body == post
        told = await asyncio.to_thread(Program(own.client.home.root).json, "gateway", "users")
        users = {row["key"]: (row["access"], row["used_bytes"]) for row in told["users"]}
        assert users == {FIRST.key: ("blocked", 0), SECOND.key: ("admitted", KIB), SECOND.name: ("admitted", 0)}


async def test_removing_the_operators_file_leaves_an_upload_that_only_the_store_of_owners_records(tmp_path: Path) -> None:
    (tmp_path / "own").write_bytes(own := random.Random(3).randbytes(70 * KIB))
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "first", ANYONE) as first:
        content = (await first.client.put(tmp_path / "own")).content
        await first.upload(FIRST, own)
        first.client.catalog.remove_references(content, lambda each: each.role == "upload")  # as an older release left it
        plan = await removing.remove(first.client, [content], how_to_force="")
        assert not plan.segments and [each.role for each in plan.staying[content]] == ["upload"]
        assert await first.uploads.sweep() == 0
