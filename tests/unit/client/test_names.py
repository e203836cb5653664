"""Links with a name, and how long a session believes a record."""

from __future__ import annotations

import asyncio

import pytest

from dds.client.links import parse_link
from dds.client.named_links import find_name
from dds.client.replicated.heads.names import NameCache
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.errors import FormatError, NotFoundError
from dds.primitives.ipns_names import ed25519_key, key_text
from dds.wire.ipns import Record

NAME, OTHER = (key_text(ed25519_key(bytes([number]) * 32)) for number in range(2))
CONTENT = cid_text(cid_of(b"site"))


@pytest.mark.parametrize(
    "form", ["{}/a", "/ipns/{}/a", "ipns://{}/a", "dds://{}/a", "https://gw.test/ipns/{}/a?x", "http://{}.ipns.localhost:80/a"]
)
def test_a_name_stands_wherever_a_contentid_may(form: str) -> None:
    named = find_name(form.format(NAME))
    assert named is not None and named.name == NAME
    link = parse_link(named.at(CONTENT, "/base"))
    assert (cid_text(link.cid), link.path) == (CONTENT, "base/a")
    assert find_name(f"{CONTENT}/ipns/{NAME}") is None


@pytest.mark.parametrize(
    "form",
    [
        "[{0}]({0})",
        "[ipns://{0}/](https://gw.test/ipns/{0}/).",
        "“/ipns/{0}”",
        "_ipns://{0}_",
        "/ipns/{0}.",
        "<https://gw.test/ipns/{0}|blog>",
        "https://out.test/?url=https%3A%2F%2Fgw.test%2Fipns%2F{0}&x=1",
        "https://out.test/?url=https://gw.test/ipns/{0}&x=1",
    ],
)
def test_a_pasted_name_survives_what_a_contentid_survives(form: str) -> None:
    for name in (NAME, NAME.upper(), f"{NAME[:30]}\u200b{NAME[30:]}", f"{NAME[:30]}=\r\n{NAME[30:]}"):
        named = find_name(form.format(name))
        assert named is not None and named.name == NAME
        link = parse_link(named.at(CONTENT, "/base"))
        assert cid_text(link.cid) == CONTENT and "base" in link.paths


async def test_readers_share_one_lookup_and_believe_it_for_its_ttl() -> None:
    paths, asked, now_ms = {NAME: f"/ipfs/{CONTENT}"}, [], 0

    async def resolve(name: str) -> Record | None:
        asked.append(name)
        return Record(b"", paths[name], 1 << 42, 60) if name in paths else None

    names, named = NameCache(resolve, lambda: now_ms), find_name(NAME)
    assert named is not None
    assert await asyncio.gather(names.follow(named), names.follow(named)) == [CONTENT] * 2
    paths[NAME], now_ms = f"/ipns/{OTHER}", 45_000
    assert (await names.record(NAME)).ttl_s == 15 and asked == [NAME]
    now_ms = 60_000
    with pytest.raises(NotFoundError, match=OTHER):
        await names.follow(named)
    paths[OTHER], now_ms = f"/ipns/{NAME}", 70_000
    with pytest.raises(FormatError, match="does not lead to content"):
        await names.follow(named)
