"""The compact denylist format, and subscriptions to such lists."""

from hashlib import sha256
from pathlib import Path

import pytest
from aiohttp import web
from hypothesis import given
from hypothesis import strategies as st
from libipld import encode_multibase

from dds.gateway.deny_rules import DenyRules
from dds.gateway.subscriptions import Subscriptions
from dds.primitives.cid import DAG_PB, cid_of, cid_text
from dds.primitives.errors import ConfigError, FormatError
from dds.primitives.foreign_cid import read_cid
from dds.primitives.ipns_names import peer_text, read_key
from dds.runtime.http_server import listening
from tests.support.network.blossom_kit import Person

ONE, OTHER, NAME = cid_of(b"one", DAG_PB), cid_of(b"other"), Person("name").name


def rules_of(*lines: str) -> DenyRules:
    rules = DenyRules()
    assert rules.add_list("\r\n".join(lines).encode()) == []
    return rules


def hashed(text: str) -> str:
    return "//" + encode_multibase("z", b"\x12\x20" + sha256(text.encode()).digest())[1:]


def test_the_hashed_entries_of_the_specification_match() -> None:
    rules = rules_of(
        "//QmX9dhRcQcKUw3Ws8485T5a9dtjrSCQaUAHnG4iK9i4ceM",
        "//3f8b9febd851873b3774b937cce126910699ceac56e72e64b866f8e258d09572",
        "//c555c4de78827ba42527dd3dc5398db38d6c0a8c345a88e0158b2d100f317e50",
    )
    with_path = read_cid("bafybeiefwqslmf6zyyrxodaxx4vwqircuxpza5ri45ws3y5a62ypxti42e")
    assert rules.denies(read_cid("bafybeidjwik6im54nrpfg7osdvmx7zojl5oaxqel5cmsz46iuelwf5acja"))
    assert rules.denies(with_path, [b"path"]) and rules.denies_name("bad-domain-name.tld")
    assert not (rules.denies(with_path) or rules.denies(with_path, [b"path2"]) or rules.denies_name("example.org"))


def test_the_last_matching_rule_decides() -> None:
    top = f"/ipfs/{cid_text(ONE)}"
    rules = rules_of(
        *("version: 1", "name: a list", "---", "# a comment", ""),
        *(f"{top}/a%20b/* hint:value", f"!{top}/a%20b/free", f"{top}/exact/", f"/ipfs/{cid_text(cid_of(b'other', DAG_PB))}"),
        *(hashed(peer_text(read_key(NAME) or b"")), "/ipns/one.test", "!" + hashed("/ipns/one.test"), "/ipns/two.test/x*"),
    )
    paths = [b"a b"], [b"a b", b"c"], [b"exact"], [b"a b", b"free"], [b"exact", b"below"], []
    assert [rules.denies(ONE, each) for each in paths] == [True, True, True, False, False, False]
    assert rules.denies(OTHER), "in any codec"
    assert [rules.denies_name(each) for each in (NAME, "one.test", "two.test")] == [True, False, False]
    assert rules.denies_name("two.test", [b"xy"])
    with pytest.raises(FormatError, match="version"):
        rules.add_list(b"version: 2\n---\n")


@given(st.sampled_from([b"//", b"/ipfs/", b"/ipfs/Qm", b"/ipfs/b", b"/ipns/k", b"!", b"/"]), st.binary(max_size=20))
def test_a_bad_line_leaves_the_others_in_force(start: bytes, rest: bytes) -> None:
    rules = DenyRules()
    rules.add_list(start + rest + f"\n/ipfs/{cid_text(ONE)}".encode())
    assert rules.denies(ONE) and not rules.denies(OTHER)


async def test_a_subscription_follows_its_list_and_keeps_the_last_good_copy(tmp_path: Path) -> None:
    served = [f"/ipfs/{cid_text(ONE)}", f"/ipfs/{cid_text(OTHER)}", "<html>an error</html>"]

    async def handle(request: web.BaseRequest) -> web.Response:
        return web.Response(text=served.pop(0)) if served else web.Response(status=500)

    async with listening(handle, "127.0.0.1", [0]) as port:
        sources = [f"http://127.0.0.1:{port}/list.deny?token=secret"]
        running, restarted, seen = Subscriptions(sources, tmp_path), Subscriptions(sources, tmp_path), []
        for each in running, running, running, restarted:
            await each.refresh()
            seen.append((each.rules.denies(ONE), each.rules.denies(OTHER), each.revision))
        assert seen == [(True, False, 1), (False, True, 2), (False, True, 2), (False, True, 1)]
        with pytest.raises(ConfigError, match=r"list\.deny: status 500"):
            await Subscriptions(sources, tmp_path / "new").refresh()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\r", "\r\n"])
def test_a_list_applies_however_it_was_saved(encoding: str, end: str) -> None:
    top, rules = f"/ipfs/{cid_text(ONE)}", DenyRules()
    assert (
        rules.add_list(end.join(["# ours", f"{top}/*", f"+{top}/free", f"/ipfs/{cid_text(cid_of(b''))}"]).encode(encoding))
        == []
    )
    assert [rules.denies(ONE, [b"a"]), rules.denies(ONE, [b"free"]), rules.denies(cid_of(b""))] == [True, False, False]


@pytest.mark.parametrize("rest", ["", "version: 1\n---\n# rules\n"])
async def test_a_list_that_loses_all_its_rules_stays_in_force(tmp_path: Path, rest: str) -> None:
    for text, is_denied in (rest, False), (f"/ipfs/{cid_text(ONE)}", True), (rest, True):
        (tmp_path / "list").write_text(text)
        await (started := Subscriptions([str(tmp_path / "list")], tmp_path / "copies")).refresh()
        assert started.rules.denies(ONE) == is_denied
