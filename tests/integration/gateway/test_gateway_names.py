"""Names under /ipns/ and the door /routing/v1: by the operator's files, signed records, and a DNS server of the test's own."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import dns.message
import dns.rcode
import dns.rrset
import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from dds.gateway.dnslink import DnsLinks
from dds.gateway.names import Names
from dds.gateway.routing import Routing
from dds.primitives.cid import CID, cid_of, cid_text
from dds.primitives.errors import ConfigError, FormatError
from dds.primitives.hashing import sha256
from dds.primitives.ipns_names import ed25519_key, key_text, label_of, peer_text, read_name
from dds.primitives.keys import SigningKey
from dds.primitives.varint import encode_varint
from dds.wire.dagcbor import encode_dag_cbor
from dds.wire.ipns import open_record
from tests.support.content.content_dags import stored
from tests.support.network.gateway_kit import Browser, ContentsHere, browsing

SIGNER = SigningKey(bytes(32))
KEY = ed25519_key(SIGNER.public)
NAME = key_text(KEY)
ENDS, ENDS_MS = b"1970-01-02T00:00:00.000000001Z", 86_400_000
RECORD = "application/vnd.ipfs.ipns-record"
STORE, ROOT = stored(
    {b"site": {b"index.html": b"<p>home", b"_redirects": b"/old /new 302", b"in": {b"a.txt": b"a"}}, b"no": b"refused"},
    chunk_bytes=100,
)
HERE = f"/ipfs/{cid_text(ROOT.cid)}"


def message(fields: dict[int, bytes | int]) -> bytes:
    return b"".join(
        bytes([number << 3]) + encode_varint(it)
        if isinstance(it, int)
        else bytes([number << 3 | 2]) + encode_varint(len(it)) + it
        for number, it in fields.items()
    )


def signed(path: str, sign: Callable[[bytes], bytes] = SIGNER.sign) -> dict[int, bytes | int]:
    data = encode_dag_cbor({"Value": path.encode(), "Validity": ENDS, "ValidityType": 0, "Sequence": 1, "TTL": 1800 * 10**9})
    return {8: sign(b"ipns-signature:" + data), 9: data}


@asynccontextmanager
async def gateway(names: Names) -> AsyncIterator[Browser]:
    def refused(cid: CID) -> tuple[int, str] | None:
        return (410, "no") if cid == cid_of(b"refused") else None

    contents = ContentsHere(STORE.blocks)
    async with browsing(
        contents, names=names, refused=refused, doors={"routing": Routing(contents, refused, names, KEY)}
    ) as it:
        yield it


class Zone(asyncio.DatagramProtocol):
    """A DNS server with TXT records; it fails for a name that has an empty list."""

    def __init__(self, texts: dict[str, list[str]]) -> None:
        self.texts, self.asked = texts, set[str]()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def datagram_received(self, data: bytes, address: Any) -> None:
        reply = dns.message.make_response(dns.message.from_wire(data))
        name = reply.question[0].name.to_text()
        self.asked.add(name)
        if texts := self.texts.get(name):
            reply.answer.append(dns.rrset.from_text_list(name, 100, "IN", "TXT", texts))
        else:
            reply.set_rcode(dns.rcode.NXDOMAIN if texts is None else dns.rcode.SERVFAIL)
        self.transport.sendto(reply.to_wire(), address)


def test_a_name_has_one_spelling_and_is_never_a_path() -> None:
    assert NAME.startswith("k51") and peer_text(KEY).startswith("12D3KooW")
    assert read_name(peer_text(KEY)) == read_name(cid_text(CID(b"\x01\x70" + KEY))) == NAME
    assert read_name("My-Site.test.") == read_name("my--site-test") == "my-site.test"
    assert read_name(label_of("xn--a.b-c.test")) == "xn--a.b-c.test"
    for wrong in ("", "..", "../identity.key", "a/b.test", "-test", "127.0.0.1", "k51", "é.test", "a.test\n", "a." * 200 + "b"):
        assert read_name(wrong) is None


def test_a_record_counts_only_as_its_key_has_signed_it() -> None:
    new = signed(HERE)
    old: dict[int, bytes | int] = {1: HERE.encode(), 2: b"never looked at", 3: 0, 4: ENDS, 5: 1, 6: 1800 * 10**9}
    for fields in (new, old | new):
        record = open_record(KEY, message(fields))
        assert (record.path, record.ends_ms, record.ttl_s) == (HERE, ENDS_MS, 1800)
    other = SigningKey(b"o" * 32)
    forged = signed(HERE, other.sign)
    wrong = [old, old | new | {1: b"/x"}, forged, forged | {7: ed25519_key(other.public)[2:]}, new | {10: bytes(10_240)}]
    for raw in (*map(message, wrong), *(message(new)[:end] for end in range(len(message(new))))):
        with pytest.raises(FormatError):
            open_record(KEY, raw)


def test_a_record_of_an_rsa_key_holds() -> None:
    secret = rsa.generate_private_key(65537, 2048)
    der = secret.public_key().public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    public = message({1: 0, 2: der})
    key = b"\x12\x20" + sha256(public)
    fields = signed(HERE, lambda data: secret.sign(data, padding.PKCS1v15(), hashes.SHA256())) | {7: public}
    assert open_record(key, message(fields)).path == HERE
    with pytest.raises(FormatError, match="not signed"):
        open_record(key, message(fields | {9: signed("/x")[9]}))


async def test_a_key_leads_where_its_record_says_until_that_ends(tmp_path: Path) -> None:
    now_ms, raw = 0, message(signed(HERE + "/site"))
    async with gateway(Names(tmp_path, clock_ms=lambda: now_ms)) as browser:
        address, routed = f"/ipns/{NAME}/in/a.txt", f"/routing/v1/ipns/{NAME}"
        assert (await browser.get(address)).status == 501
        none = await browser.get(routed, Accept=RECORD)
        assert none.status == 200 and none.headers["Content-Type"] != RECORD
        (tmp_path / f"{peer_text(KEY)}.ipns-record").write_bytes(raw)
        got = await browser.get(address)
        assert (got.body, got.headers["X-Ipfs-Path"], got.headers["Cache-Control"]) == (b"a", address, "public, max-age=1800")
        assert (await browser.get(address, If_None_Match=got.headers["ETag"])).status == 304
        assert "sandbox" in (await browser.get(f"/ipns/{NAME}/")).headers["Content-Security-Policy"]
        assert (await browser.get("/", host=f"{NAME}.ipns.localhost")).body == b"<p>home"
        moved = await browser.get(f"/ipns/{peer_text(KEY)}/in/?x")
        assert (moved.status, moved.headers["Location"]) == (302, f"/ipns/{NAME}/in/?x")
        for where in (f"/ipns/{NAME}", routed):
            record = await browser.get(where, Accept=RECORD)
            assert (record.body, record.headers["Content-Type"]) == (raw, RECORD)
        assert (await browser.get(routed, Accept="application/json")).status == 406
        now_ms = ENDS_MS - 5000
        assert (await browser.get(address)).headers["Cache-Control"] == "public, max-age=5"
        now_ms = ENDS_MS
        assert (await browser.get(address)).status == 502


async def test_the_operators_name_is_a_site_from_the_next_request_on(tmp_path: Path) -> None:
    async with gateway(Names(tmp_path)) as browser:
        for path, host in (("/ipns/my-site.test/", ""), ("/", "my--site-test.ipns.localhost")):
            unknown = await browser.get(path, host=host)
            assert unknown.status == 501 and "asks no DNS" in unknown.text
        (tmp_path / "top.test").write_text(cid_text(ROOT.cid) + "\r\n")
        (tmp_path / "my-site.test").write_text("/ipns/top.test/site\n")
        for host in ("my-site.test:81", "my--site-test.ipns.localhost", "my-site.test.ipns.localhost"):
            assert (await browser.get("/", host=host)).body == b"<p>home"
            assert (await browser.get("/old", host=host)).headers["Location"] == "/new"
            assert '<a href="/in/a.txt">' in (await browser.get("/in/", host=host)).text
            assert (await browser.get(HERE + "/", host=host)).status == 404, "no other content in its origin"
            for said in ({}, {"X_Forwarded_Host": "localhost"}):
                assert (await browser.get(f"/routing/v1/peers/{NAME}", host=host, **said)).status == 404, "nor a door"
        for text, status in ((HERE + "/no", 410), ("/ipns/my-site.test", 502), ("nonsense", 502), ("/etc/x", 502)):
            (tmp_path / "my-site.test").write_text(text)
            assert (await browser.get("/", host="my-site.test:81")).status == status


async def test_a_dnslink_is_asked_for_and_kept_as_long_as_it_says() -> None:
    zone = Zone({"_dnslink.a.test.": ['"b=c"', f'"dnslink={HERE}" "/site"'], "_dnslink.broken.test.": []})
    transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(lambda: zone, local_addr=("127.0.0.1", 0))
    now_ms = 0
    try:
        links = DnsLinks(f"127.0.0.1:{transport.get_extra_info('sockname')[1]}", lambda: now_ms)
        async with gateway(Names(dns=links.find, clock_ms=lambda: now_ms)) as browser:
            assert (await browser.get("/ipns/a.test/")).body == b"<p>home"
            now_ms = 30_000
            assert (await browser.get("/ipns/a.test/")).headers["Cache-Control"] == "public, max-age=70"
            assert zone.asked == {"_dnslink.a.test."}
            zone.texts["_dnslink.a.test."], now_ms = [f'"dnslink={HERE}/site/in/a.txt"'], 70_000
            kept = await browser.get("/", host="a.test")
            assert (kept.body, kept.headers["Cache-Control"]) == (b"<p>home", "public, max-age=30")
            now_ms = 100_000
            assert (await browser.get("/ipns/a.test/")).body == b"a"
            assert [(await browser.get(f"/ipns/{name}.test/")).status for name in ("none", "broken")] == [404, 502]
            assert (await browser.get(HERE + "/site/", host="none.test")).body == b"<p>home", "any other name of the gateway"
    finally:
        transport.close()
    for wrong in ("resolver.test", "127.0.0.1:x", "[::1"):
        with pytest.raises(ConfigError):
            DnsLinks(wrong)


async def test_the_gateway_names_itself_as_provider_of_what_it_serves() -> None:
    asked = f"/routing/v1/providers/{cid_text(ROOT.cid)}"
    async with gateway(Names()) as browser:

        async def found(path: str, **headers: str) -> list[dict[str, Any]]:
            got = await browser.get(path, **headers)
            assert (got.headers["Content-Type"], got.headers["Access-Control-Allow-Origin"]) == ("application/json", "*")
            return json.loads(got.body)[path.split("/")[3].title()]

        address = f"/ip4/127.0.0.1/tcp/{browser.port}/http"
        own = {"Schema": "peer", "ID": peer_text(KEY), "Addrs": [address], "Protocols": ["transport-ipfs-gateway-http"]}
        assert await found(asked) == await found(f"/routing/v1/peers/{NAME}") == [own]
        assert (await browser.get(asked, Accept="application/x-ndjson")).text == json.dumps(own) + "\n"
        assert await found(asked, host=f"localhost:{browser.port}") == [own]
        behind = await found(asked + "?filter-addrs=tls", X_Forwarded_Host="gw.test", X_Forwarded_Proto="https")
        assert behind[0]["Addrs"] == ["/dns/gw.test/tcp/443/https"]
        assert (await found(asked, host="[::1]:81"))[0]["Addrs"] == ["/ip6/::1/tcp/81/http"]
        for query in ("addrs=HTTP%2Cquic", "addrs=!ip6", "protocols=unknown,transport-ipfs-gateway-http"):
            assert await found(f"{asked}?filter-{query}") == [own]
        for query in ("addrs=https", "addrs=tcp,!ip4", "protocols=transport-bitswap"):
            assert await found(f"{asked}?filter-{query}") == []
        for cid in (cid_of(b"nobody"), cid_of(b"refused"), CID(b"\x01\x55\x13\x40" + bytes(64))):
            assert await found(f"/routing/v1/providers/{cid_text(cid)}") == []
        assert await found(f"/routing/v1/peers/{peer_text(ed25519_key(bytes(32)))}") == []
        for path, status in (("providers/x", 422), ("providers/", 422), ("peers/%ff", 422), ("x", 400), ("dht/closest", 501)):
            assert (await browser.get(f"/routing/v1/{path}")).status == status
        assert [(await browser.get(asked, method=method)).status for method in ("PUT", "OPTIONS")] == [501, 204]
        block = await browser.get(HERE + "?format=raw", host="localhost")
        assert block.body == STORE.blocks[ROOT.cid], "at the address that was named, without being sent on"
