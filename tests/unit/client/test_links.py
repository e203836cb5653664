"""Links as people paste them: one reading for all of them, and a reason for what is none."""

from __future__ import annotations

import base64
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st
from libipld import encode_multibase

from dds.client.links import Link, parse_link, parse_path
from dds.primitives.cid import DAG_PB, RAW, cid_from_digest, cid_text, parse_cid
from dds.primitives.errors import InputError
from dds.primitives.foreign_cid import read_cid

HELLO = "bafkreifzjut3te2nhyekklss27nh3k72ysco7y32koao5eei66wof36n5e"
CID = parse_cid(HELLO)
QM = "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG"
QM_V1 = "bafybeie5nqv6kd3qnfjupgvz34woh3oksc3iau6abmyajn7qvtf6d2ho34"  # as `ipfs cid base32` has it


@pytest.mark.parametrize(
    "text",
    [
        HELLO,
        f"  {HELLO}\n",
        f"{HELLO}/",
        f"{HELLO}.",
        f"dds://{HELLO}),",
        f'"{HELLO}"',
        f"<{HELLO}>",
        f" '<dds://{HELLO}/>' ",
        f"\u200b“{HELLO}”",
        f"dds://{HELLO}",
        f"dds:{HELLO}",
        f"ipfs://{HELLO}/",
        f"IPFS://{HELLO}#top",
        f"ipfs://ipfs/{HELLO}",
        f"/ipfs/{HELLO}",
        f"ipfs/{HELLO}",
        f"https://gateway.example/ipfs/{HELLO}",
        f"http://127.0.0.1:8080/ipfs/{HELLO}/?download=true",
        f"https://{HELLO}.ipfs.gateway.example",
        f"http://{HELLO}.ipfs.localhost:8080/#x",
        f"https://gateway.ipfs.io/ipfs/{HELLO}",
        f"gateway.example/ipfs/{HELLO}",
        f"localhost:8080/ipfs/{HELLO}",
        f"{HELLO}.ipfs.gateway.example/",
        HELLO.upper(),
        f"https://{HELLO.upper()}.IPFS.gateway.example/",
    ],
)
def test_a_pasted_link_names_its_content_however_it_is_wrapped(text: str) -> None:
    assert parse_link(text) == Link(CID)


KEY = bytes(range(32))
KEY_TEXT = base64.b32encode(KEY).decode().lower().rstrip("=")
DAMAGE = {
    "full stop": lambda link: f"{link}.",
    "brackets in a sentence": lambda link: f"({link}),",
    "half a bracket": lambda link: f"{link})",
    "angle brackets": lambda link: f"<{link}>.",
    "RFC 1738": lambda link: f"<URL:{link}>",
    "Slack": lambda link: f"<{link}|the album>",
    "Markdown": lambda link: f"[the album]({link}).",
    "bold": lambda link: f"**{link}**",
    "italic": lambda link: f"_{link}_",
    "HTML mail as text": lambda link: f"the album<{link}>",
    "German quotes": lambda link: f"„{link}“",
    "Chinese full stop": lambda link: f"{link}。",
    "wrapped": lambda link: f"{link[:72]}\r\n{link[72:]}\r\n",
    "quoted reply": lambda link: f"> {link[:70]}\n> {link[70:]}",
    "quoted-printable": lambda link: f"{link[:75]}=\r\n{link[75:]}",
    "soft breaks": lambda link: f"\u2068{link[:40]}\u200b{link[40:50]}\u00ad{link[50:]}\u2069",
    "tracker at the end": lambda link: f"{link}?utm_source=mail&utm_medium=x",
    "tracker before the #": lambda link: link.replace("#", "?fbclid=Iw0#"),
    "encoded #": lambda link: link.replace("#", "%23"),
    "redirector": lambda link: f"https://safe.example/?url={quote(link, safe='')}&data=05%7C01",
    "two redirectors": lambda link: "https://a.example/url?q=" + quote(f"https://b.example/l?u={quote(link, safe='')}"),
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_link_survives_what_chat_and_mail_programs_do_to_it(damage: str) -> None:
    for rest, path, key in (
        ("", "", b""),
        ("/a%20(1)", "a (1)", b""),
        (f"#{KEY_TEXT}", "", KEY),
        (f"#{KEY_TEXT}/d/a%20b.txt", "d/a b.txt", KEY),
        (f"/d/a.txt#{KEY_TEXT}", "d/a.txt", KEY),
    ):
        link = parse_link(DAMAGE[damage](f"https://gateway.example/ipfs/{HELLO}{rest}"))
        assert (link.cid, link.key) == (CID, key) and path in link.paths, rest


def test_the_most_literal_reading_of_a_pasted_path_comes_first() -> None:
    assert parse_link(f"{HELLO}/a ").paths == ["a ", "a"]
    assert parse_link(f"dds://{HELLO}/a).").paths == ["a).", "a)", "a"]
    for name in ("o.csv#2", "what?", "a.", "(a)"):
        assert parse_link(f"{HELLO}/{name}").paths == [name]


@given(st.text(" \n\t.#?%&=20a()'\"<>*\u200b\udcff", min_size=1, max_size=8).filter(lambda name: name not in (".", "..")))
def test_a_programs_path_has_one_reading_and_every_character_counts(name: str) -> None:
    for start, key in ((HELLO, b""), (f"/ipfs/{HELLO}", b""), (f"{HELLO}#{KEY_TEXT}", KEY)):
        link = parse_path(f"{start}/{name}/{name}")
        assert (link.cid, link.paths, link.key) == (CID, [f"{name}/{name}"], key)


def test_a_program_may_still_give_a_url_or_a_contentid_from_a_file() -> None:
    assert parse_path(f"{HELLO}\n") == parse_path(f"ipfs/{HELLO}") == Link(CID)
    assert parse_path(f"dds://{HELLO}/a%20b.").paths == ["a b."] and parse_path(f"dds://{HELLO}/a ").paths == ["a "]
    assert parse_path(f"{HELLO}/d#{KEY_TEXT}/a") == Link(CID, "d/a", key=KEY)
    assert parse_path(f"{HELLO}/d#{KEY_TEXT}", is_public=True) == Link(CID, f"d#{KEY_TEXT}")
    with pytest.raises(InputError, match=r"'\.\.'"):
        parse_path(f"{HELLO}/../a")


@given(st.binary(min_size=32, max_size=32), st.sampled_from([RAW, DAG_PB]), st.sampled_from("bBfFkKzuvV"))
def test_a_content_id_is_read_in_every_common_base(digest: bytes, codec: int, base: str) -> None:
    cid = cid_from_digest(digest, codec)
    text = encode_multibase(base, cid)
    assert read_cid(text) == cid
    assert parse_link(f"dds://{text}/a") == Link(cid, "a")


def test_a_cid_of_version_0_names_the_same_block_as_its_version_1() -> None:
    assert cid_text(read_cid(QM)) == QM_V1
    assert parse_link(f"https://gateway.example/ipfs/{QM}/readme").cid == read_cid(QM_V1)


def test_an_address_is_decoded_and_ends_at_its_query() -> None:
    for start in ("dds://", "https://gateway.example/ipfs/"):
        assert parse_link(f"{start}{HELLO}/a%20b//%C3%A9%3F.txt?filename=x.pdf&y#z") == Link(
            CID, "a b/é?.txt", filename="x.pdf"
        )
    assert parse_link(f"dds://{HELLO}/%ff").path == "\udcff"


def test_a_path_is_taken_letter_by_letter_or_else_as_part_of_an_address() -> None:
    """A mirrored site has such names, and they were always reached so."""
    assert parse_link(f"{HELLO}/a%20b?page=2") == Link(CID, "a%20b?page=2", "a b")
    assert parse_link(f"/ipfs/{HELLO}/a#b") == Link(CID, "a#b", "a")
    assert parse_link(f"ipfs://{HELLO}/a%20b") == Link(CID, "a b", "a%20b")
    assert parse_link(f"{HELLO}/a b") == Link(CID, "a b")
    assert parse_link(f"{HELLO}/100%") == Link(CID, "100%")


@pytest.mark.parametrize(
    "name", ["..%2F..%2Fx", "%2Fetc%2Fpasswd", ".profile", "..", "a%00b", "a%0Ab", "x" * 256, "", "%E2%80%AEx"]
)
def test_a_link_does_not_name_a_file_that_is_hidden_or_elsewhere(name: str) -> None:
    assert parse_link(f"https://gateway.example/ipfs/{HELLO}?filename={name}") == Link(CID)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "empty"),
        ('""', "empty"),
        ("hello world", "not a ContentID"),
        ("notes.txt", "names no ContentID"),
        ("https://example.org/about", "names no ContentID"),
        ("https://example.org/ipfs/", "names no ContentID"),
        ("ftp://example.org/x", "ftp"),
        ("ipns://docs.example", "IPNS"),
        ("/ipns/k51qzi5uqu5dlvj2baxnqndepeb86cbk3ng7n3i46uzyxzyqj2xjonzllnv0v/a", "is truncated: it has"),
        ("https://k51qzi5uqu5dlvj2baxnqnde.ipns.gateway.example/", "is truncated: it has"),
        ("k51qzi5uqu5dlvj2baxnqndepeb86cbk3ng7n3i46uzyxzyqj2xjonzllnv0v", "is truncated: it has"),
        ("k51qzi5uqu5dlvj2baxnqndepeb86cbk3ng7n3i46uzyxzyqj2xjonzllnv0v88", "is too long: it has"),
        ("/ipns/docs.example/x", "IPNS"),
        ("https://gateway.example/ipns/docs.example", "IPNS"),
        ("https://docs-example.ipns.gateway.example/", "IPNS"),
        ("k51qzi5uqu5dlvj2baxnqndepeb86cbk3ng7n3i46uzyxzyqj2xjonzllnv0v8", "IPNS"),
        (HELLO[:-3], "truncated"),
        (HELLO + "a", "extra or wrong character"),
        (QM[:-1], "not a ContentID"),
        (QM.lower(), "case-sensitive"),
        (encode_multibase("b", b"\x01\x78\x12\x20" + bytes(32)), "git-raw"),
        (encode_multibase("b", b"\x01\x85\x01\x12\x20" + bytes(32)), "dag-jose"),
        (encode_multibase("b", b"\x01\x55\x1e\x20" + bytes(32)), "blake3"),
        (f"{HELLO}/../x", "'..'"),
        (f"dds://{HELLO}/%2e%2e/x", "'..'"),
        (f"dds://{HELLO}/a%2fb", "slash"),
        ("z" + "2" * 100_000, "characters"),
    ],
)
def test_what_is_no_link_to_content_is_refused_by_its_cause(text: str, words: str) -> None:
    with pytest.raises(InputError) as caught:
        parse_link(text)
    assert words in caught.value.message
    assert len(caught.value.message) < 300


@given(st.text(max_size=80) | st.text("/?#%.:'\"<>abQmzk2", max_size=40).map(lambda text: f"ipfs://{HELLO}/{text}"))
def test_any_text_is_read_or_refused(text: str) -> None:
    try:
        link = parse_link(text)
    except InputError:
        return
    for path in link.paths:
        assert not {"..", "."} & set(path.split("/"))
        assert not path.startswith("/")
