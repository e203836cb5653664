"""A ledger whose host lets old blocks go, as its users see it: checkpoints, archives, and what is told from when on."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dds.apps.cli.common import exits
from dds.apps.cli.main import run
from dds.engines.replica import Replica
from dds.primitives.cid import cid_of
from dds.primitives.hashing import sha256
from dds.primitives.ids import id_text
from dds.primitives.money import TOKEN
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import ClientConfig, write_client_config
from dds.storage.ledger_state.ledger_home import LedgerConfig, LedgerHome, create_ledger_home
from dds.wire.ledger import OpenContract, Transfer
from tests.integration.client.test_home_terms import content, store
from tests.support.ledger.ledger_desk import CREATOR, EPOCH_MS, HOST_KEY, NETWORK, OPERATOR, LedgerDesk, genesis, ledger_desk

Capture = pytest.CaptureFixture[str]
DAY_EPOCHS = 24


@pytest.fixture
def desk(tmp_path: Path) -> Iterator[LedgerDesk]:
    """A transfer a day, for seven days."""
    with ledger_desk(tmp_path, keep_ms=3 * DAY_EPOCHS * EPOCH_MS) as made:
        made.send(CREATOR, OpenContract("standard", 2, 1, 30, 10_000, 10 * TOKEN))
        for _ in range(7):
            pass_day(made)
        yield made


def pass_day(desk: LedgerDesk) -> None:
    desk.pass_epochs(DAY_EPOCHS)
    desk.send(CREATOR, Transfer(OPERATOR.public, TOKEN))
    assert desk.keeper is not None
    desk.keeper.take_due()


def prune(desk: LedgerDesk) -> int:
    """As the host does; the first block that stays."""
    assert desk.keeper is not None
    asyncio.run(desk.keeper.once())
    return desk.replica.store.kept().first_height


def told(desk: LedgerDesk, capsys: Capture, *argv: str) -> Any:
    capsys.readouterr()
    assert desk.run(*argv, "--json") == exits.OK
    return json.loads(capsys.readouterr().out)


def test_verify_begins_with_a_checkpoint_or_as_far_back_as_there_are_blocks(
    desk: LedgerDesk, tmp_path: Path, capsys: Capture
) -> None:
    height = desk.replica.height
    assert desk.run("ledger", "verify") == exits.OK
    said = capsys.readouterr().out
    assert "no block was replayed" in said and f"blocks up to {height} were not checked" in said and "valid" not in said
    desk.send(CREATOR, Transfer(OPERATOR.public, TOKEN))
    quick, whole = told(desk, capsys, "ledger", "verify"), told(desk, capsys, "ledger", "verify", "--all")
    assert (quick["from_height"], quick["transactions"], whole["from_height"]) == (height, 1, 0)
    assert {**quick, "from_height": 0, "transactions": 0} == {**whole, "transactions": 0} and whole["transactions"] == 9
    first = prune(desk)
    assert first > 1 and told(desk, capsys, "ledger", "verify", "--all")["from_height"] >= first - 1
    assert desk.run("ledger", "verify") == exits.OK
    assert f"from the checkpoint of block {height}\n" in capsys.readouterr().out
    file = str(tmp_path / "state")
    assert desk.run("ledger", "checkpoint", file) == exits.OK
    assert f"at block {desk.replica.height};" in capsys.readouterr().err and desk.replica.height > height
    for _ in range(3):
        desk.send(CREATOR, Transfer(OPERATOR.public, TOKEN))
        assert told(desk, capsys, "ledger", "checkpoint", file, "--force")["height"] == desk.replica.height
    assert desk.keeper.shelf.heights()[-3:] == [height, desk.replica.height - 1, desk.replica.height]
    height = desk.replica.height
    pass_day(desk)
    found = told(desk, capsys, "ledger", "verify", "--from", file)
    assert (found["from_height"], found["height"], found["transactions"]) == (height, desk.replica.height, 1)


def test_what_the_host_let_go_is_explained_from_an_archive(desk: LedgerDesk, tmp_path: Path, capsys: Capture) -> None:
    file, account = str(tmp_path / "archive"), id_text(CREATOR.public)
    before = told(desk, capsys, "explain", account)
    assert told(desk, capsys, "ledger", "archive", file)["height"] == desk.replica.height
    first = prune(desk)
    after = told(desk, capsys, "explain", account)
    assert after["check"] == before["check"] and after["check"]["holds"] and after["since_ms"] and not before["since_ms"]
    assert after["count"] < before["count"] and "earlier" in {event["name"] for event in after["events"]}
    assert told(desk, capsys, "explain", account, "--from", file) == before
    pass_day(desk)
    with (tmp_path / "archive").open("ab") as cut_off:
        cut_off.write(b'{"height": 12, "time')
    assert told(desk, capsys, "ledger", "archive", file)["added"] == desk.replica.height - before["events"][-1]["height"]
    assert told(desk, capsys, "explain", account, "--from", file)["count"] == before["count"] + 1
    found = told(desk, capsys, "ledger", "verify", "--from", file)
    assert (found["height"], found["from_height"], found["root"]) == (desk.replica.height, 0, desk.replica.root.hex())
    younger = str(tmp_path / "younger")
    assert told(desk, capsys, "ledger", "archive", younger)["added"] <= desk.replica.height - first + 1
    assert told(desk, capsys, "ledger", "verify", "--from", younger)["root"] == found["root"]


def test_a_lost_ledger_is_restored_from_a_file_or_a_host(desk: LedgerDesk, tmp_path: Path, capsys: Capture) -> None:
    prune(desk)
    file = tmp_path / "state"
    assert told(desk, capsys, "ledger", "checkpoint", str(file))["root"] == desk.replica.root.hex()
    host, address = id_text(HOST_KEY.public), desk.home.client_config().ledger
    for number, asked in enumerate(([str(file), "--host", host], [address])):
        home = tmp_path / f"restored{number}"
        home.mkdir(mode=0o700)
        write_client_config(home / "config.toml", ClientConfig(NETWORK))
        if number == 0:
            assert run(["--home", str(home), "ledger", "restore", str(file)]) == exits.BAD_INPUT
            assert run(["--home", str(home), "ledger", "restore", str(file), "--host", id_text(bytes(32))]) == exits.INTEGRITY
            assert not (home / "ledger" / "ledger.sqlite").exists()
        assert run(["--home", str(home), "ledger", "restore", *asked]) == exits.OK
        replica = Replica.open(LedgerHome(home / "ledger").store_file, genesis())
        assert replica.head() == desk.replica.head() and replica.recompute_root() == replica.root
        replica.close()
        assert run(["--home", str(home), "ledger", "restore", *asked]) == exits.BAD_INPUT
        assert not list((home / "ledger").glob("*.checkpoint*"))


def test_a_validators_ledger_is_not_restored_behind_cometbfts_back(desk: LedgerDesk, tmp_path: Path, capsys: Capture) -> None:
    made = create_ledger_home(tmp_path / "validator" / "ledger", genesis(), LedgerConfig("abci"))
    address = desk.home.client_config().ledger
    assert run(["--home", str(tmp_path / "validator"), "ledger", "restore", address]) == exits.BAD_INPUT
    assert "statesync" in capsys.readouterr().err and not made.store_file.exists()


def test_why_a_segment_lies_where_it_lies_is_derived_from_an_archive_once_its_draw_is_pruned(
    tmp_path: Path, capsys: Capture
) -> None:
    with ledger_desk(tmp_path, keep_ms=3 * DAY_EPOCHS * EPOCH_MS) as desk:
        desk.send(CREATOR, OpenContract("standard", 2, 1, 8766, 10_000, 100 * TOKEN))
        pass_day(desk)
        pass_day(desk)
        desk.store("standard", b"one")
        segment, file = id_text(sha256(b"one")), str(tmp_path / "archive")
        for _ in range(2):
            pass_day(desk)
        before = told(desk, capsys, "placement", "explain", segment)
        assert before["rederived"]
        for _ in range(4):
            pass_day(desk)
        assert told(desk, capsys, "ledger", "archive", file)["added"] == desk.replica.height
        prune(desk)
        assert desk.run("placement", "explain", segment) == exits.NOT_FOUND
        assert "from an archive" in capsys.readouterr().err
        assert told(desk, capsys, "placement", "explain", segment, "--from", file) == before


def test_contracts_are_found_after_their_opening_was_pruned(desk: LedgerDesk, capsys: Capture) -> None:
    before = told(desk, capsys, "contract", "list")
    prune(desk)
    assert told(desk, capsys, "contract", "list") == before


def test_what_a_contract_pays_for_is_known_without_any_old_event(tmp_path: Path, capsys: Capture) -> None:
    with ledger_desk(tmp_path) as desk:
        desk.run("contract", "open", "custom", "-k", "2", "-m", "1", "--deposit", "9", "--term", "8766", "-y")
        store(desk, "a", "b")
        content(desk, "site", a=3)
        desk.pass_epochs(100 * DAY_EPOCHS)
        desk.send(CREATOR, Transfer(OPERATOR.public, TOKEN))
        before = told(desk, capsys, "contract", "show", "custom")
        with desk.replica.store.transaction() as db:
            db.execute("DELETE FROM events")
        content(desk, "page", b=3)
        after = told(desk, capsys, "contract", "show", "custom")
        assert len(after["paying"]) == 2 and after == before
        assert told(desk, capsys, "contract", "list")["contracts"] == [after]
        with Catalog(desk.home.catalog_file) as catalog:
            catalog.forget_content(cid_of(b"page"))
        partly = told(desk, capsys, "contract", "show", "custom")
        assert (len(partly["paying"]), partly["unnamed"], partly["segments"]) == (1, 1, 2)
        assert partly["rent_per_epoch"] == pytest.approx(before["rent_per_epoch"], rel=0.1)  # at today's price
        assert desk.run("contract", "show", "custom") == exits.OK
        assert "1 of the segments were stored from another home" in capsys.readouterr().out
