"""The gateway as browsers and IPFS tools meet it: real requests to a real server, over contents in memory."""

from __future__ import annotations

import asyncio
import io
import random
import shutil
import subprocess
import tarfile
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from pathlib import Path

import aiohttp
import pytest

from dds.client.read.memory_cache import MemoryCache
from dds.content.block import Ref
from dds.content.builder import DirectoryBuilder, FileBuilder, build_symlink
from dds.content.car import CarReader
from dds.content.dagpb import PBLink, PBNode, encode_node
from dds.content.reader import read_tree, run
from dds.content.unixfs import DataType, Metadata, UnixFSData, encode_unixfs
from dds.gateway import front, listing
from dds.gateway.front import Times
from dds.gateway.interfaces import refused_by
from dds.primitives.cid import CID, DAG_CBOR, DAG_PB, RAW, cid_of, cid_text, codec_of
from dds.primitives.errors import DDSError, FormatError, IntegrityError, NotEnoughFragments, PeerTimeout
from dds.primitives.foreign_cid import as_dag_json, cid_in_text
from dds.primitives.units import KIB, MIB
from dds.storage.node_state.denylist import DenylistFile
from tests.support.content.content_dags import Store, Tree, stored, tree_of
from tests.support.network.gateway_kit import Browser, ContentsHere, Got, browsing
from tests.support.patience import HANG_S

PAGE = b"<!doctype html><script src=app.js></script>"
SITE: Tree = {
    b"index.html": PAGE,
    b"film": random.Random(1).randbytes(500),
    "ą".encode(): {b"<b>&\xff": b"text", b"deep": {b"file.txt": b"I am text"}},
    b"link": "film",
    b"data": b' {"a": [1]}',
}


@pytest.fixture
def site() -> tuple[Store, Ref]:
    return stored(SITE, chunk_bytes=100)


def of_car(car: bytes) -> list[CID]:
    """The blocks of a CAR in their order, each checked."""
    reader = CarReader()
    blocks = [CID(section.cid) for section in reader.feed(car)]
    reader.finish()
    return blocks


async def test_a_file_comes_whole_in_part_or_not_again(site: tuple[Store, Ref]) -> None:
    store, root = site
    film, address = SITE[b"film"], f"/ipfs/{cid_text(root.cid)}/film"
    async with browsing(ContentsHere(store.blocks)) as browser:
        whole = await browser.get(address)
        assert (whole.status, whole.body, whole.headers["Content-Length"]) == (200, film, "500")
        assert whole.headers["Cache-Control"] == "public, max-age=29030400, immutable"
        assert whole.headers["X-Ipfs-Path"] == address and whole.headers["Accept-Ranges"] == "bytes"
        first, last = whole.headers["X-Ipfs-Roots"].split(",")
        assert (first, f'"{last}"') == (cid_text(root.cid), whole.headers["ETag"])
        head = await browser.get(address, method="HEAD")
        assert (head.status, head.body, head.headers["Content-Length"]) == (200, b"", "500")
        part = await browser.get(address, Range="bytes=150-349")
        assert (part.status, part.body, part.headers["Content-Range"]) == (206, film[150:350], "bytes 150-349/500")
        beyond = await browser.get(address, Range="bytes=500-")
        assert (beyond.status, beyond.headers["Content-Range"]) == (416, "bytes */500")
        again = await browser.get(address, If_None_Match=f'W/"x", {whole.headers["ETag"]}')
        assert (again.status, again.body) == (304, b"")
        saved = await browser.get(address + "?download=true&filename=a%22b.pdf")
        assert saved.headers["Content-Disposition"].startswith('attachment; filename="a_b.pdf"')
        assert saved.headers["Content-Type"] == "application/pdf"
        data = await browser.get(address.replace("film", "data"))
        assert data.headers["Content-Type"] == "application/json"
        assert (await browser.get(address.replace("film", "link"))).body == b"film"


async def test_a_range_asks_for_no_more_than_its_own_blocks(site: tuple[Store, Ref]) -> None:
    store, root = site
    contents = ContentsHere(store.blocks)
    async with browsing(contents) as browser:
        await browser.get(f"/ipfs/{cid_text(root.cid)}/film?filename=a.mp4", Range="bytes=120-130")
        assert [cid for cid in contents.asked if codec_of(cid) == RAW] == [cid_of(SITE[b"film"][100:200])]


async def test_a_directory_is_its_index_or_a_listing(site: tuple[Store, Ref]) -> None:
    store, root = site
    here = f"/ipfs/{cid_text(root.cid)}"
    async with browsing(ContentsHere(store.blocks)) as browser:
        moved = await browser.get(here + "?a=b")
        assert (moved.status, moved.headers["Location"]) == (301, here + "/?a=b")
        index = await browser.get(here + "/")
        assert (index.status, index.body, index.headers["ETag"]) == (200, PAGE, f'"{cid_text(root.cid)}"')
        page = await browser.get(here + "/%C4%85/")
        assert page.status == 200 and page.headers["ETag"].startswith('"DirIndex-')
        assert "immutable" not in page.headers["Cache-Control"]
        assert "default-src 'none'" in page.headers["Content-Security-Policy"]
        assert f'<a href="{here}/%C4%85/%3Cb%3E&amp;%FF">&lt;b&gt;&amp;\\xff</a>' in page.text
        assert page.text.index(">deep<") < page.text.index("&lt;b&gt;"), "directories come first"
        assert f'<a href="{here}/%C4%85/..">..</a>' in page.text
        assert (await browser.get(here + "/%C4%85/", If_None_Match=page.headers["ETag"])).status == 304
        assert (await browser.get(here + "/%C4%85/%3Cb%3E&%FF")).body == b"text"
        assert (await browser.get(here + "/%C4%85/?format=dag-json")).status == 406
        assert (await browser.get(here + "/none")).status == 404


async def test_a_large_directory_is_shown_by_pages_and_opens_no_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "ROWS_MAX", 50)
    names = {b"%04d.txt" % number: b"%d" % number for number in range(6000)}
    store, root = stored(dict(names))
    contents = ContentsHere(store.blocks)
    async with browsing(contents) as browser:
        here, seen = f"/ipfs/{cid_text(root.cid)}/", set[bytes]()
        for number in (1, 2, 120):
            got = await browser.get(f"{here}?page={number}")
            found = {name for name in names if b">" + name + b"</a>" in got.body}
            assert len(found) == 50 and not found & seen
            assert (f'href="?page={number + 1}"' in got.text) == (number < 120)
            seen |= found
        assert not any(codec_of(cid) == RAW for cid in contents.asked)
        for wrong in ("0", "x", "1001", "9" * 99):
            assert (await browser.get(f"{here}?page={wrong}")).status == 400


async def test_each_content_has_an_origin_of_its_own_or_a_sandbox(site: tuple[Store, Ref]) -> None:
    store, root = site
    cid = cid_text(root.cid)
    async with browsing(ContentsHere(store.blocks)) as browser:
        shared = await browser.get(f"/ipfs/{cid}/")
        assert "sandbox" in shared.headers["Content-Security-Policy"]
        assert "allow-same-origin" not in shared.headers["Content-Security-Policy"]
        assert (await browser.get(f"/ipfs/{cid}/film", Service_Worker="script")).status == 400
        moved = await browser.get(f"/ipfs/{cid}/%C4%85/?x", host="localhost:81")
        assert moved.headers["Location"] == f"http://{cid}.ipfs.localhost:81/%C4%85/?x"
        host = f"{cid}.ipfs.localhost:81"
        own = await browser.get("/", host=host)
        assert own.body == PAGE and "Content-Security-Policy" not in own.headers
        assert (await browser.get("/film", host=host, Service_Worker="script")).status == 200
        assert (await browser.get(f"/ipfs/{cid}/", host=host)).status == 404
        assert (await browser.get("//%C4%85", host=host)).headers["Location"] == "/%C4%85/"
        listed = await browser.get("/%C4%85/", host=host)
        assert '<a href="/%C4%85/deep">deep</a>' in listed.text and f'href="//localhost:81/ipfs/{cid}/%C4%85"' in listed.text


async def test_a_site_turns_visitors_as_its_rules_say() -> None:
    rules = b"/old/* /new/:splat\n/gone /410.html 410\n/* /index.html 200"
    store, root = stored({b"_redirects": rules, b"index.html": PAGE, b"410.html": b"gone", b"there": b"!"}, chunk_bytes=100)
    broken, other = stored({b"_redirects": b"/* /x 999"})
    async with browsing(ContentsHere(store.blocks | broken.blocks)) as browser:

        async def get(path: str, cid: CID = root.cid, **headers: str) -> Got:
            return await browser.get(path, host=f"{cid_text(cid)}.ipfs.localhost", **headers)

        old = await get("/old/a/b?c=d")
        assert (old.status, old.headers["Location"]) == (301, "/new/a/b?c=d")
        gone = await get("/gone", If_None_Match="*")
        assert (gone.status, gone.body) == (410, b"gone")
        page = await get("/app/page")
        assert (page.status, page.body) == (200, PAGE)
        assert (await get("/app/page", If_None_Match=page.headers["ETag"])).status == 304
        assert (await get("/there")).body == b"!"
        assert (await get("/x", other.cid)).status == 404
        assert (await browser.get(f"/ipfs/{cid_text(root.cid)}/gone")).status == 404, "only where it has its own origin"


async def test_a_car_has_what_proves_the_path_and_what_was_asked_for(site: tuple[Store, Ref]) -> None:
    store, root = site
    here = f"/ipfs/{cid_text(root.cid)}"
    async with browsing(ContentsHere(store.blocks)) as browser:

        async def car(path: str, **headers: str) -> Sequence[CID]:
            got = await browser.get(here + path, **headers)
            assert got.status == 200 and got.headers["Content-Type"].startswith(
                "application/vnd.ipld.car; version=1; order=dfs"
            )
            assert got.headers["X-Content-Type-Options"] == "nosniff"
            return of_car(got.body)

        whole = await car("?format=car")
        assert set(whole) == set(store.blocks) and len(whole) == len(store.blocks) and whole[0] == root.cid
        blocks = {cid: store.blocks[cid] for cid in whole}
        assert tree_of(run(read_tree(root), lambda ref: blocks[ref.cid])) == SITE
        film = await car("/film?format=car")
        leaves = [cid_of(SITE[b"film"][at : at + 100]) for at in range(0, 500, 100)]
        assert film[0] == root.cid and film[2:] == leaves
        assert await car("/film?format=car&dag-scope=block") == film[:2]
        assert await car("/film?format=car&entity-bytes=150:-201") == [*film[:2], *leaves[1:3]]
        assert await car("/film?format=car&entity-bytes=900:*") == film[:2]
        assert await car("?dag-scope=entity", Accept="application/vnd.ipld.car") == [root.cid]
        raw = await browser.get(here, Accept="application/vnd.ipld.raw")
        assert (raw.body, raw.headers["Content-Location"]) == (store.blocks[root.cid], here + "?format=raw")
        probe = await browser.get("/ipfs/bafkqaaa?format=raw", method="HEAD")
        assert (probe.status, probe.headers["Content-Length"]) == (200, "0")
        assert of_car((await browser.get("/ipfs/bafkqaaa?format=car")).body) == []


async def test_a_car_repeats_blocks_only_when_asked_and_directories_of_shards_are_proven() -> None:
    names: Tree = {b"%0240d" % number: b"same" for number in range(1200)}
    store, root = stored(names)
    here = f"/ipfs/{cid_text(root.cid)}"
    async with browsing(ContentsHere(store.blocks)) as browser:
        once = of_car((await browser.get(here + "?format=car")).body)
        assert len(once) == len(set(once)) == len(store.blocks)
        each = of_car((await browser.get(here + "?format=car&car-dups=y")).body)
        assert each.count(cid_of(b"same")) == 1200
        shards = of_car((await browser.get(here + "?format=car&dag-scope=entity")).body)
        assert set(shards) == set(store.blocks) - {cid_of(b"same")}
        one = of_car((await browser.get(here + f"/{42:0240}?format=car")).body)
        assert one[0] == root.cid and one[-1] == cid_of(b"same") and 2 < len(one) < 5


async def test_a_tar_has_the_tree(site: tuple[Store, Ref]) -> None:
    store, root = site
    async with browsing(ContentsHere(store.blocks)) as browser:
        got = await browser.get(f"/ipfs/{cid_text(root.cid)}/%C4%85?format=tar")
        assert got.headers["Content-Type"] == "application/x-tar" and got.headers["ETag"].startswith('W/"')
        with tarfile.open(fileobj=io.BytesIO(got.body)) as archive:
            found = {member.name: member for member in archive}
            assert set(found) == {"ą", "ą/deep", "ą/deep/file.txt", "ą/<b>&\udcff"}
            file = archive.extractfile("ą/deep/file.txt")
            assert file is not None and file.read() == b"I am text"
            assert found["ą/deep"].isdir()
        whole = await browser.get(f"/ipfs/{cid_text(root.cid)}?format=tar")
        with tarfile.open(fileobj=io.BytesIO(whole.body)) as archive:
            assert archive.getmember(f"{cid_text(root.cid)}/link").linkname == "film"


@pytest.mark.parametrize("mtime_ns", [0, 1_600_000_000_123_456_789, -1, -86_400_500_000_000, -(10**18), 10**19])
async def test_a_tar_has_the_stored_dates_and_the_harmless_bits_of_the_modes(tmp_path: Path, mtime_ns: int) -> None:
    store = Store()
    modes = {b"secret": 0o600, b"program": 0o6755, b"open": 0o666}
    directory = DirectoryBuilder(store.out, [*modes, b"link", b"plain"], sharded=False, metadata=Metadata(0o2750, mtime_ns))
    for name in directory.order:
        if name == b"link":
            directory.add(name, build_symlink(store.out, b"secret", Metadata(None, mtime_ns)))
            continue
        file = FileBuilder(store.out, Metadata(modes[name], mtime_ns) if name in modes else None)
        for byte in name:
            file.add(bytes([byte]))
        directory.add(name, file.finish())
    cid = cid_text(directory.finish().cid)
    async with browsing(ContentsHere(store.blocks)) as browser:
        whole, one = [(await browser.get(f"/ipfs/{cid}{path}?format=tar")).body for path in ("", "/secret")]
    with tarfile.open(fileobj=io.BytesIO(whole)) as archive:
        found = {member.name.removeprefix(cid): member for member in archive}
    with tarfile.open(fileobj=io.BytesIO(one)) as archive:
        found["alone"] = archive.getmember("secret")
    expected = {"": 0o750, "/secret": 0o600, "/program": 0o755, "/open": 0o664, "/link": 0o777, "/plain": 0o644, "alone": 0o600}
    assert {name: member.mode for name, member in found.items()} == expected
    assert found.pop("/plain").mtime == 0
    assert {Decimal(member.pax_headers.get("mtime", member.mtime)) * 10**9 for member in found.values()} == {mtime_ns}
    if shutil.which("tar") and 0 <= mtime_ns < 2**31 * 10**9:  # every file system has these dates
        await asyncio.to_thread(subprocess.run, ["tar", "-xp", "-C", tmp_path], input=whole, check=True)
        assert {(tmp_path / cid / name).lstat().st_mtime_ns for name in ("", "secret", "link")} == {mtime_ns}


async def test_what_is_not_served_says_so(site: tuple[Store, Ref]) -> None:
    store, root = site
    here, film = f"/ipfs/{cid_text(root.cid)}", cid_of(PAGE)

    def refused(cid: CID) -> tuple[int, str] | None:
        return (451, "ordered by a court") if cid == film else None

    contents = ContentsHere(store.blocks)
    async with browsing(contents, refused=refused) as browser:
        cached = await browser.get(here + "/film", Cache_Control="only-if-cached")
        assert cached.status == 412 and not contents.asked
        for address in ("/", "/index.html", "/index.html?format=raw"):
            got = await browser.get(here + address)
            assert (got.status, got.text) == (451, "ordered by a court\n")
        assert (await browser.get(here + "/film", Cache_Control="only-if-cached")).status == 200
        unknown = await browser.get(f"/ipfs/{cid_text(cid_of(b'nobody'))}", Accept="text/html")
        assert unknown.status == 404 and "nobody has it" in unknown.text and "no-store" in unknown.headers["Cache-Control"]
        for method in ("POST", "PUT", "DELETE"):
            assert (await browser.get(here, method=method)).status == 405
        assert (await browser.get(here, method="OPTIONS")).headers["Access-Control-Allow-Origin"] == "*"
        assert (await browser.get("/" + "a" * 9 * KIB)).status == 400


async def test_a_failure_is_told_before_the_first_byte_or_ends_the_connection() -> None:
    data = random.Random(3).randbytes(500 * KIB)
    store, root = stored(data, chunk_bytes=100 * KIB)
    del store.blocks[cid_of(data[-100 * KIB :])]
    address = f"/ipfs/{cid_text(root.cid)}?filename=a.mp4"
    async with browsing(ContentsHere(store.blocks)) as browser:
        told = await browser.get(address, Range="bytes=-5")
        assert (told.status, told.text.splitlines()[0]) == (404, "nobody has it")
        with pytest.raises(aiohttp.ClientPayloadError):
            await browser.get(address)
        assert (await browser.get(address, Range=f"bytes=0-{400 * KIB - 1}")).body == data[: 400 * KIB]


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (NotEnoughFragments("9 left"), 502),
        (PeerTimeout("late", peer=None), 504),
        (IntegrityError("wrong"), 502),
        (FormatError("odd"), 404),
    ],
)
async def test_why_content_is_not_to_be_had_is_told(site: tuple[Store, Ref], error: DDSError, status: int) -> None:
    class Failing(ContentsHere):
        async def take(self, refs: Sequence[Ref]) -> list[bytes]:
            raise error

    async with browsing(Failing(site[0].blocks)) as browser:
        got = await browser.get(f"/ipfs/{cid_text(site[1].cid)}/")
        assert (got.status, got.text) == (
            status,
            error.message + "\n" if status < 500 else "this gateway cannot fetch this content now\ntry again later\n",
        )
        assert ("Retry-After" in got.headers) == (status > 500)


async def test_many_slow_readers_share_what_they_hold_and_are_let_go(monkeypatch: pytest.MonkeyPatch) -> None:
    untimed: list[front._StallTimer] = []  # their clocks start when the test says so: until then no reader is let go
    monkeypatch.setattr(front._StallTimer, "__enter__", lambda timer: untimed.append(timer) or timer)
    data = random.Random(2).randbytes(24 * MIB)
    store, root = stored(data, chunk_bytes=MIB)
    contents = ContentsHere(store.blocks, MemoryCache(8 * MIB))
    address = f"/ipfs/{cid_text(root.cid)}?filename=a.mp4"
    async with browsing(contents, times=Times(stalled_s=1.0), streams_max=8) as browser:
        slow = [await _begin(browser, address) for _ in range(8)]
        busy = await browser.get(address)
        assert (busy.status, busy.headers["Retry-After"]) == (503, "10")
        assert (await browser.get(address, Range="bytes=0-9")).body == data[:10], "what is short is still answered"
        assert sum(map(len, contents.shelf._blocks.values())) <= 8 * MIB
        for timer in untimed:
            timer._check()
        await _ended(contents)  # none has got all of it: they took nothing for too long
        for reader, writer in slow:
            assert await _rest(reader) < len(data)
            writer.close()
        assert (await browser.get(address)).body == data


async def _begin(browser: Browser, address: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    reader, writer = await asyncio.open_connection("127.0.0.1", browser.port, limit=KIB)
    writer.write(f"GET {address} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode())
    assert (await reader.readline()).startswith(b"HTTP/1.1 200")
    return reader, writer


async def _rest(reader: asyncio.StreamReader) -> int:
    """How many bytes still come."""
    taken = 0
    with suppress(ConnectionError):
        while piece := await reader.read(MIB):
            taken += len(piece)
    return taken


async def _ended(contents: ContentsHere) -> None:
    """No stream has anything in hand any more."""
    async with asyncio.timeout(HANG_S):
        while contents.shelf._pinned:
            await asyncio.sleep(0.05)


async def test_data_is_given_as_it_is_and_its_links_are_followed() -> None:
    film = b"a film"
    link = cid_of(film)
    cbor = b"\xa1\x64more\x82\x01\xa1\x65thing\xd8\x2a\x58\x25\x00" + link  # {more: [1, {thing: link}]}
    json = b'{"more":[1,{"thing":{"/":"' + cid_text(link).encode() + b'"}}]}'
    kept = cid_of(json, DAG_CBOR)
    cases = (("dag-cbor", cbor, cid_of(cbor, DAG_CBOR)), ("dag-json", json, CID(as_dag_json(kept))))
    async with browsing(ContentsHere({link: film, cid_of(cbor, DAG_CBOR): cbor, kept: json})) as browser:
        for (form, data, cid), other in zip(cases, ("dag-json", "dag-cbor"), strict=True):
            here = f"/ipfs/{cid_text(cid)}"
            got = await browser.get(here)
            assert (got.body, got.headers["Content-Type"]) == (data, f"application/vnd.ipld.{form}")
            assert (await browser.get(f"{here}?format={form[4:]}")).headers["Content-Type"] == f"application/{form[4:]}"
            assert (await browser.get(f"{here}?format={other}")).status == 406
            assert f">{cid_text(link)}</a>" in (await browser.get(here, Accept="text/html")).text
            thing = await browser.get(here + "/more/1/thing")
            assert (thing.body, thing.headers["X-Ipfs-Roots"]) == (film, f"{cid_text(cid)},{cid_text(link)}")
            assert of_car((await browser.get(here + "/more/1/thing?format=car")).body) == [cid, link]
            assert [(await browser.get(here + path)).status for path in ("/more/1", "/more/2", "/less")] == [501, 404, 404]


async def test_a_content_of_version_0_keeps_its_names() -> None:
    """Programs that check a CAR look for a block by the very CID that the link to it has."""
    leaf = cid_of(b"text")
    file = encode_node(PBNode((PBLink(leaf, b"", 4),), encode_unixfs(UnixFSData(DataType.FILE, filesize=4, blocksizes=(4,)))))
    short = cid_of(file, DAG_PB)[2:]
    directory = b"\x12\x2c\x0a\x22" + short + b"\x12\x04a.md\x18\x00\x0a\x02\x08\x01"
    root = cid_of(directory, DAG_PB)
    names = [cid_in_text(root[2:]), cid_in_text(short)]
    assert names[0].startswith("Qm")
    async with browsing(ContentsHere({root: directory, cid_of(file, DAG_PB): file, leaf: b"text"})) as browser:
        got = await browser.get(f"/ipfs/{names[0]}/a.md")
        assert (got.body, got.headers["X-Ipfs-Roots"], got.headers["ETag"]) == (b"text", ",".join(names), f'"{names[1]}"')
        assert of_car((await browser.get(f"/ipfs/{names[0]}/a.md?format=car")).body) == [root[2:], short, leaf]


async def test_what_the_operator_refuses_is_gone_from_the_next_request_on(site: tuple[Store, Ref], tmp_path: Path) -> None:
    store, root = site
    operator = DenylistFile(tmp_path)
    async with browsing(ContentsHere(store.blocks), refused=refused_by(operator), revision=operator.revision) as browser:
        here = f"/ipfs/{cid_text(root.cid)}/film"
        assert [(await browser.get(here)).status for _ in range(2)] == [200, 200]
        operator.add([cid_text(root.cid)])
        assert (await browser.get(here)).status == 410


async def test_a_denied_part_is_served_by_no_route() -> None:
    first, secret = random.Random(5).randbytes(200 * KIB), b"secret" * 30_000
    store, root = stored({b"a": first, b"in": {b"bad.txt": secret, b"good": b"good"}, b"link": "in/bad.txt"}, 100 * KIB)
    denied, here = set[CID](), f"/ipfs/{cid_text(root.cid)}"
    async with browsing(ContentsHere(store.blocks), refused=lambda cid: (410, "no") if cid in denied else None) as browser:
        denied.add(stored(secret, 100 * KIB)[1].cid)
        for path in ("/in/bad.txt", "/in/bad.txt?format=raw", "/in/bad.txt?format=car", "/in?format=tar", "/in?format=car"):
            assert (await browser.get(here + path, Range="bytes=-5")).status == 410
        assert (await browser.get("/link", host=f"{cid_text(root.cid)}.ipfs.localhost")).status == 410
        for form in ("tar", "car"):
            with suppress(aiohttp.ClientError):  # after the first file, only a reset can tell
                assert (await browser.get(f"{here}?format={form}")).status == 410
        listed = (await browser.get(here + "/in/")).text
        assert ">good<" in listed and "bad.txt" not in listed and "1 entry is blocked" in listed
        denied.clear()
        assert (await browser.get(here + "/in/bad.txt", Range="bytes=-5")).status == 206


async def test_an_address_as_proxies_get_it_is_answered_here(site: tuple[Store, Ref]) -> None:
    async with browsing(ContentsHere(site[0].blocks)) as browser:
        address = f"http://{cid_text(site[1].cid)}.ipfs.localhost/film"
        async with browser.session.get(address, proxy=f"http://127.0.0.1:{browser.port}") as response:
            assert await response.read() == SITE[b"film"]


async def test_a_range_is_given_whatever_is_missing_beside_it(site: tuple[Store, Ref]) -> None:
    store, root = site
    film, address = SITE[b"film"], f"/ipfs/{cid_text(root.cid)}/film?filename=a.mp4"
    del store.blocks[cid_of(film[100:200])]
    async with browsing(ContentsHere(store.blocks)) as browser:
        for start in (0, 200):
            part = film[start : start + 100]
            assert (await browser.get(address, Range=f"bytes={start}-{start + 99}")).body == part
            car = await browser.get(f"{address}&format=car&entity-bytes={start}:{start + 99}")
            assert of_car(car.body)[2:] == [cid_of(part)]


async def test_nothing_is_read_ahead_before_the_first_block_is_there() -> None:
    class Slow(ContentsHere):
        async def take(self, refs: Sequence[Ref]) -> list[bytes]:
            await asyncio.sleep(0)  # whatever was begun beside it has its turn
            ahead.append(self.shelf.streams)
            return await super().take(refs)

    data, ahead = random.Random(4).randbytes(3 * MIB), list[int]()
    store, root = stored(data, chunk_bytes=MIB)
    async with browsing(Slow(store.blocks)) as browser:
        assert (await browser.get(f"/ipfs/{cid_text(root.cid)}?filename=a.mp4")).body == data
    assert ahead[:2] == [0, 0] and any(ahead)
