"""What an operator does not serve: the list that people edit, and what a node with it answers."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from dds.apps.cli.common import exits
from dds.apps.cli.main import run
from dds.client.read.get import Reading
from dds.primitives.cid import cid_of, cid_text, parse_cid
from dds.primitives.errors import ContentRefused, InputError, PeerRefused
from dds.primitives.ids import SegmentID, id_text
from dds.storage.homes.home import NodeConfig, write_node_config
from dds.storage.homes.keyfile import create_key
from dds.storage.node_state.denylist import DenylistFile, Refused, parse_refused
from tests.integration.client.test_mend import holders, record_of, stored
from tests.support.ledger.ledger_desk import NODES, ledger_desk
from tests.support.network.node_sites import reader, sites

CONTENT, SEGMENT = cid_of(b"a content"), SegmentID(b"s" * 32)


def test_a_list_is_read_anew_when_somebody_edits_it_and_its_comments_stay(tmp_path: Path) -> None:
    refused = DenylistFile(tmp_path)
    assert not refused.look()
    assert refused.add([cid_text(CONTENT)], "by\norder") == [cid_text(CONTENT)] and not refused.add([cid_text(CONTENT)])
    with refused.path.open("a") as file:
        file.write(f"\n# mine\n{id_text(SEGMENT)} and a word\nnonsense\n")
    found = refused.look()
    assert (found.contents, found.segments) == ({CONTENT}, {SEGMENT})
    assert len(found.problems) == 1 and "nonsense" in found.problems[0]
    assert refused.remove([cid_text(CONTENT)]) == [cid_text(CONTENT)]
    assert refused.look().segments == {SEGMENT} and not refused.look().contents
    assert "# mine" in refused.path.read_text() and cid_text(CONTENT) not in refused.path.read_text()
    os.unlink(refused.path)
    assert not refused.look()
    with pytest.raises(InputError):
        refused.add(["bafy-nothing"])


V0 = "QmbWqxBEKC3P8tqsKc98xmWNzrzDtRLMiMPL8wBuTGsMnR"
V1 = "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"  # the same


@pytest.mark.parametrize(
    "raw",
    [
        *(f"{V1}\r\n".encode(encoding) for encoding in ("utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32")),
        *(b"# by cmd\r\n" + f"{V1}\r\n".encode(encoding) for encoding in ("utf-8-sig", "utf-16", "utf-16-le")),
        f"# Verfügung\r{V1}\r".encode("cp1252"),
        *(line.encode() for line in (V0, V1.upper(), f'- "{V1}", a note', f"\u200b{V1}\u00a0", f"{V1}#key", f"{V0};x")),
        *(f"{start}{V0}/".encode() for start in ("/ipfs/", "ipfs://", "dds://", "https://gw.test:81/ipfs/")),
        f"https://{V1}.ipfs.gw.test/?filename=a".encode(),
    ],
)
def test_an_entry_counts_however_it_was_saved_or_spelled(tmp_path: Path, raw: bytes) -> None:
    refused = DenylistFile(tmp_path)
    refused.path.write_bytes(raw)
    assert refused.look() == Refused(frozenset([parse_cid(V1)]))
    assert not refused.add([V0]) and refused.add([cid_text(CONTENT)]) and refused.remove([V0]) == [V1]
    assert refused.look() == Refused(frozenset([CONTENT]))
    assert (b"Verf\xfcgung" in refused.path.read_bytes()) == (b"Verf" in raw)


def test_nothing_in_the_list_is_dropped_silently(tmp_path: Path) -> None:
    for line in (f"{V1}/a.txt", f"{cid_text(CONTENT)}, {V0}", V0.lower(), V1[:-1], f"!{V1}", "//" + "a" * 64, "bafkqaaa"):
        found = parse_refused(line)
        assert len(found.problems) == 1 and parse_cid(V1) not in found.contents
    assert parse_refused("x\n" * 1000).problems[-1] == "980 more lines have problems"
    refused = DenylistFile(tmp_path)
    refused.add([V1])
    assert refused.look()
    refused.path.unlink()
    refused.path.mkdir()
    assert refused.look().contents and "cannot read" in refused.look().problems[0]


def test_a_list_of_any_length_applies_and_can_be_edited(tmp_path: Path) -> None:
    refused = DenylistFile(tmp_path)
    refused.path.write_text(f"# {'x' * 1022}\n" * 17_000 + f"{V1}\n")
    assert refused.look() == Refused(frozenset({parse_cid(V1)}))
    assert refused.add([cid_text(CONTENT)]) and refused.look().contents == {parse_cid(V1), CONTENT}


def test_where_a_refused_content_lies_is_known_after_a_restart(tmp_path: Path) -> None:
    DenylistFile(tmp_path).add([cid_text(CONTENT)])
    refused = DenylistFile(tmp_path)
    assert refused.unknown() == {CONTENT} and not refused.segments()
    refused.note(CONTENT, [SEGMENT])
    again = DenylistFile(tmp_path)
    assert again.segments() == {SEGMENT} and not again.unknown()
    with pytest.raises(ContentRefused):
        again.check(segment=SEGMENT)
    again.remove([cid_text(CONTENT)])
    assert not again.segments()
    assert parse_refused("# nothing\n\n") == parse_refused("")


async def test_who_refuses_is_passed_over_and_not_taken_for_a_liar(tmp_path: Path) -> None:
    async with sites(tmp_path, 6) as nodes, reader(nodes) as network:
        content, segment = await stored(network, nodes, tmp_path)
        site = holders(nodes, segment)[0][0]
        refused = site.service._refused = DenylistFile(tmp_path)
        refused.add([cid_text(content)])
        refused.look()
        refused.note(content, [segment])
        path = f"/v1/fragments/{record_of(nodes, segment).records[0][0].root.hex()}"
        with pytest.raises(PeerRefused) as error:
            await network.client.get(site.node_id, path, max_bytes=1 << 23, timeout_s=9)
        assert (error.value.status, error.value.remote_code) == (451, "refused")
        async with reader(nodes) as other:
            reading = Reading(other, content)
            (tmp_path / "out").unlink(missing_ok=True)
            await reading.to_path(tmp_path / "out", "", None, overwrite=True)
            assert (tmp_path / "out").read_bytes() == (tmp_path / "file").read_bytes() and not reading.fetcher.culprits


def test_the_commands_say_what_they_need(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    home = tmp_path / "node"
    home.mkdir(mode=0o700)
    write_node_config(home / "node.toml", NodeConfig("one", "net", roles=("ecn",)))
    at = ("--home", str(home), "--json", "node")
    assert run([*at, "refuse"]) == run([*at, "refuse", "--list", cid_text(CONTENT)]) == exits.BAD_INPUT
    assert run([*at, "leave", "--yes"]) == exits.BAD_INPUT and "keeps nothing for others" in capsys.readouterr().err
    assert run([*at, "lost", "--report"]) == exits.BAD_INPUT
    write_node_config(home / "node.toml", NodeConfig("one", "net"))
    assert run([*at, "leave", "--yes"]) == exits.BAD_INPUT and "needs a ledger" in capsys.readouterr().err
    with ledger_desk(tmp_path / "desk") as desk:
        paid = desk.home.client_config()
        write_node_config(home / "node.toml", NodeConfig("one", paid.network, ledger=paid.ledger))
        create_key(home / "node.key", NODES[0].seed)
        assert run([*at, "leave"]) == exits.BAD_INPUT and "--yes" in capsys.readouterr().err
        assert run([*at, "leave", "--yes", "--no-wait"]) == exits.OK
        assert json.loads(capsys.readouterr().out)["leaving"]
        assert run([*at, "leave", "--yes"]) == exits.UNAVAILABLE  # it does not run
    assert run([*at, "leave", "--cancel"]) == run([*at, "leave", "--cancel"]) == exits.OK
    first, second = map(json.loads, capsys.readouterr().out.splitlines())
    assert (first["was_leaving"], second["was_leaving"]) == (True, False)
    assert run([*at, "refuse", cid_text(CONTENT)]) == exits.OK
    assert json.loads(capsys.readouterr().out)["changed"] == [cid_text(CONTENT)]
