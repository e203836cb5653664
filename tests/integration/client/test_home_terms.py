"""What a home says of the terms of its contents, makes longer and ends: the real commands against a real ledger."""

from __future__ import annotations

import asyncio
import json
import sqlite3
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import UTC
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest

from dds.apps.cli.admin.doctor import check_contents
from dds.apps.cli.common import exits
from dds.apps.cli.common.ends_notice import tell_ends
from dds.apps.cli.common.session import Session
from dds.apps.cli.content.own_contents import older_versions
from dds.apps.cli.content.renew import quote_lines, result_line
from dds.client.objects.renewal import RenewalOffer, Renewed
from dds.client.objects.withdrawing import Withdrawal
from dds.client.payment.books import read_books
from dds.ledger.params import Params
from dds.ledger.pins import first_pin
from dds.ledger.records import ACCOUNTS, CONTRACTS, SEGMENTS, SponsorEntry, contract_id
from dds.ledger.rent import quote, rent
from dds.ledger_client.client import LedgerClient, open_ledger
from dds.primitives.cid import CID, cid_of, cid_text
from dds.primitives.errors import PeerUnreachable
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID, id_text
from dds.protocol.terms import LedgerSnapshot, is_unpaid, paid_until_ms
from dds.runtime.dates import date_text, iso_text
from dds.runtime.ports import free_ports
from dds.storage.client_state.catalog import Catalog, ContentNote, TierNote
from dds.storage.client_state.term_records import DAY_MS, End, Need, ends_soon
from dds.storage.homes.home import write_client_config
from dds.wire.histories import VersionNote
from dds.wire.ledger import ExtendSegments, Sponsor, Transfer, Unsponsor
from dds.wire.ledger_api import TxOutcome
from tests.integration.storage.test_catalog import add
from tests.support.ledger.ledger_desk import (
    BEGAN_MS,
    CREATOR,
    EPOCH_MS,
    NETWORK,
    NODES,
    OPERATOR,
    SLOT_BYTES,
    STRANGER,
    LedgerDesk,
    ledger_desk,
)

TERM = 100  # epochs, of the contract
GRACE = 10  # epochs that the repair reserve of such a term pays
LAG = 2  # of the rent clock behind judged epochs: epoch 0 has no committee, and the last one is not closed
NOTICE = 14 * 24  # epochs
Capture = pytest.CaptureFixture[str]


@pytest.fixture
def desk(tmp_path: Path) -> Iterator[LedgerDesk]:
    with ledger_desk(tmp_path) as made:
        made.run("contract", "open", "custom", "-k", "2", "-m", "1", "--deposit", "1", "--term", str(TERM), "-y")
        yield made


def segment(name: str) -> SegmentID:
    return SegmentID(sha256(name.encode()))


def store(desk: LedgerDesk, *names: str) -> None:
    """Segments of two stripes each, paid for TERM epochs from the next one on."""
    for name in names:
        desk.store("custom-2-1", name.encode())
        with Catalog(desk.home.catalog_file) as catalog:
            catalog.keeping.set_pins({segment(name): [first_pin(desk.replica.find(SEGMENTS, segment(name)).reservation)]})


def content(desk: LedgerDesk, name: str, **stripes: int) -> CID:
    """A content of this home that needs these stripes of these segments."""
    note = ContentNote(cid_of(name.encode()), name, 1 << 20, "custom", "file", BEGAN_MS)
    with Catalog(desk.home.catalog_file) as catalog:
        catalog.add_content(note, TierNote(2, 1))
        catalog.terms.set_needs(note.cid, {segment(each): Need(bits, 2, 3) for each, bits in stripes.items()})
    return note.cid


def sponsor(desk: LedgerDesk, name: str) -> SponsorEntry:
    found = desk.replica.find(SEGMENTS, segment(name))
    assert found is not None
    return next(entry for entry in found.sponsors if entry.contract == contract_id(CREATOR.public, "custom-2-1"))


def balance(desk: LedgerDesk) -> int:
    account = desk.replica.find(ACCOUNTS, CREATOR.public)
    assert account is not None
    return account.balance


def escrow(desk: LedgerDesk) -> int:
    contract = desk.replica.find(CONTRACTS, contract_id(CREATOR.public, "custom-2-1"))
    assert contract is not None
    return contract.escrow


def answer(desk: LedgerDesk, capsys: Capture, *argv: str, code: int = exits.OK) -> Any:
    capsys.readouterr()
    assert desk.run("--json", *argv) == code
    return json.loads(capsys.readouterr().out)


def remove(desk: LedgerDesk, capsys: Capture, name: str) -> Any:
    """These objects exist only on the ledger: no node runs that could take a withdrawal."""
    with patch.object(Withdrawal, "run", AsyncMock()):
        return answer(desk, capsys, "rm", name, "--yes")


def pass_epochs(desk: LedgerDesk, count: int) -> None:
    """And let the ledger know, by a block."""
    desk.pass_epochs(count)
    desk.send(OPERATOR, Transfer(STRANGER.public, 1))


def judge_until(desk: LedgerDesk, epoch: int) -> None:
    desk.pass_epochs(desk.now_ms[0] == BEGAN_MS)
    desk.judge(epoch - desk.replica.params.epoch_of(desk.now_ms[0]))
    pass_epochs(desk, 0)


def when(epoch: int) -> str:
    return iso_text(BEGAN_MS + epoch * EPOCH_MS)


def test_a_time_is_told_in_the_readers_zone_and_to_machines_in_utc() -> None:
    until = paid_until_ms(Params(genesis_ms=1_800_000_000_000, epoch_ms=5_000), 720)
    assert until == 1_800_003_600_000
    assert (iso_text(until), date_text(until, UTC)) == ("2027-01-15T09:00:00Z", "2027-01-15 09:00 UTC")
    assert iso_text(paid_until_ms(Params(), 1 << 40)).startswith("9999-")


def test_who_puts_a_changed_folder_is_told_that_the_older_ones_stay(desk: LedgerDesk) -> None:
    def put(name: str, body: bytes, put_ms: int) -> CID:
        with Catalog(desk.home.catalog_file) as catalog:
            catalog.add_content(ContentNote(cid_of(body), name, 1, "custom", "directory", put_ms))
            catalog.histories.write(cid_of(body), VersionNote(name.encode(), name, put_ms))
        return cid_of(body)

    session = Session(desk.home.root)
    assert not older_versions(session, put("site", b"1", 1))
    put("other", b"2", 2)
    second = put("site", b"3", 3)
    (told,) = older_versions(session, put("site", b"4", 4))
    assert told.startswith("note: 2 older versions of site are still stored") and f"dds rm {cid_text(second)}" in told
    assert not older_versions(session, put("-", b"5", 5)) + older_versions(session, put("-", b"6", 6))


def test_a_content_is_paid_until_the_first_end_among_the_stripes_that_it_needs(desk: LedgerDesk, capsys: Capture) -> None:
    store(desk, "a")
    judge_until(desk, 10)
    store(desk, "b")
    content(desk, "early", a=1, b=2)
    content(desk, "late", b=1)
    content(desk, "late", b=1)  # put twice
    found = answer(desk, capsys, "list", "--no-health")
    assert [(row["name"], row["paid_until"], row["term"]) for row in found["contents"]] == [
        ("early", when(1 + TERM + LAG), "paid"),
        ("late", when(11 + TERM), "paid"),
    ]
    assert found["size_bytes"] == 2 << 20
    assert sum(row["rent_month"] for row in found["contents"]) == found["rent_month"] > 0
    assert desk.run("contract", "set", "custom", "--no-renew") == exits.OK  # or the dates would count on the escrow
    capsys.readouterr()
    assert desk.run("list", "--no-health") == exits.OK
    said = capsys.readouterr().out
    date = date_text(BEGAN_MS + (1 + TERM + LAG) * EPOCH_MS)
    assert date in said and "2 objects, 2.0 MiB" in said
    assert answer(desk, capsys, "contract", "show", "custom")["paid_until"] == when(1 + TERM + LAG)
    for command in ("list", "show"):
        assert desk.run("contract", command, *(["custom"] if command == "show" else [])) == exits.OK
        assert date in capsys.readouterr().out


def test_a_home_lists_what_it_has_noted_when_nobody_answers(desk: LedgerDesk, capsys: Capture) -> None:
    store(desk, "a")
    content(desk, "one", a=3)
    known = answer(desk, capsys, "list", "--no-health")["contents"]
    nobody = f"{id_text(NODES[0].public)}@127.0.0.1:{free_ports(1)[0]}"
    write_client_config(desk.home.config_file, replace(desk.home.client_config(), bootstrap=(nobody,)))
    found = answer(desk, capsys, "list")
    assert [(row["name"], row["term"], row["paid_until"], row["health"]) for row in found["contents"]] == [
        ("one", "paid", known[0]["paid_until"], "unknown")
    ]
    assert "last known terms" in found["notes"][0]


def test_a_segment_is_unpaid_when_its_last_sponsor_has_ended(desk: LedgerDesk) -> None:
    store(desk, "a")
    desk.run("contract", "withdraw", "custom", "all")
    wanted = [segment("a"), segment("never")]

    def unpaid() -> list[bool]:
        async def ask() -> LedgerSnapshot:
            async with open_ledger(desk.home.client_config().ledger, network=NETWORK) as ledger:
                return await read_books(ledger, OPERATOR.public, wanted)

        books = asyncio.run(ask())
        return [is_unpaid(books, each) for each in wanted]

    assert unpaid() == [False, True]
    judge_until(desk, TERM + GRACE + LAG)
    assert unpaid() == [False, True]
    judge_until(desk, 1 + TERM + GRACE + LAG)
    assert unpaid() == [True, True]


def test_renewing_pays_longer_and_twice_is_twice_as_long(desk: LedgerDesk, capsys: Capture) -> None:
    store(desk, "a", "b")
    cid = content(desk, "one", a=3, b=3)
    content(desk, "two", b=3)
    first = answer(desk, capsys, "renew", "one", "two", "--term", "50", "--yes")
    assert [sponsor(desk, name).end_epoch for name in ("a", "b")] == [1 + TERM + 50] * 2  # what both need is paid once
    assert {row["after_ms"] for row in first["contents"]} == {BEGAN_MS + (1 + TERM + 50) * EPOCH_MS}
    answer(desk, capsys, "renew", cid_text(cid), "--term", "50", "--yes")
    assert sponsor(desk, "a").end_epoch == 1 + TERM + 100
    assert answer(desk, capsys, "list", "--no-health")["contents"][0]["paid_until"] == when(1 + TERM + 100)


def test_a_renewal_that_broke_half_way_pays_only_for_the_rest_when_it_is_run_again(desk: LedgerDesk, capsys: Capture) -> None:
    store(desk, "a", "b")
    content(desk, "one", a=3, b=3)
    desk.send(CREATOR, ExtendSegments(contract_id(CREATOR.public, "custom-2-1"), [segment("a")], 50))  # as far as it came
    answer(desk, capsys, "renew", "one", "--term", "50", "--yes")
    assert [sponsor(desk, name).end_epoch for name in ("a", "b")] == [1 + TERM + 50] * 2


def test_a_renewal_that_was_cut_off_after_it_had_paid_does_not_pay_again(
    desk: LedgerDesk, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    store(desk, "a")
    content(desk, "one", a=3)
    send = LedgerClient._send

    async def unheard(client: LedgerClient, raws: Sequence[bytes], *, again: bool = False) -> list[TxOutcome]:
        await send(client, raws, again=again)
        raise PeerUnreachable("went away", peer="the ledger")

    with monkeypatch.context() as patch:
        patch.setattr(LedgerClient, "_send", unheard)
        assert desk.run("renew", "one", "--term", "50", "--yes") == exits.UNAVAILABLE
    assert sponsor(desk, "a").end_epoch == 1 + TERM + 50
    for more, repeated in ((50, True), (100, False)):
        (row,) = answer(desk, capsys, "renew", "one", "--term", "50", "--yes")["contents"]
        assert (row["repeated"], row["after_ms"]) == (repeated, BEGAN_MS + (1 + TERM + more) * EPOCH_MS)
        assert sponsor(desk, "a").end_epoch == 1 + TERM + more


def test_a_renewal_costs_no_more_than_its_quote_and_is_paid_from_the_account(desk: LedgerDesk, capsys: Capture) -> None:
    store(desk, "a")
    content(desk, "one", a=3)
    judge_until(desk, 30)
    before, in_escrow = balance(desk), escrow(desk)
    assert desk.run("renew", "--all", "--yes") == exits.OK
    said = capsys.readouterr().err
    quoted = quote(Params(), [2 * SLOT_BYTES] * 3, 1325 * 105 // 100, 720).total  # a quote allows for a rise of 5 %
    assert 0 < before - balance(desk) <= quoted and escrow(desk) == in_escrow
    assert "quote: at most" in said and "renewed for" in said
    assert sponsor(desk, "a").end_epoch == 1 + TERM + 720


def test_a_declined_renewal_changes_nothing(desk: LedgerDesk, capsys: Capture) -> None:
    store(desk, "a")
    content(desk, "one", a=3)
    assert desk.run("--json", "renew", "--all") == exits.BAD_INPUT
    assert "--yes" in json.loads(capsys.readouterr().err.splitlines()[-1])["error"]["hint"]
    assert sponsor(desk, "a").end_epoch == 1 + TERM


def test_what_is_about_to_end_is_renewed_and_what_is_gone_says_put_again(desk: LedgerDesk, capsys: Capture) -> None:
    store(desk, "b")
    desk.run("contract", "set", "custom", "--term", "10")
    store(desk, "a")
    desk.run("contract", "withdraw", "custom", "all")
    content(desk, "gone", a=3, b=3)
    content(desk, "ending", b=3)
    judge_until(desk, LAG)
    answer(desk, capsys, "list", "--no-health")
    judge_until(desk, TERM + GRACE + LAG)  # the last epoch of b's grace
    rows = {row["name"]: row for row in answer(desk, capsys, "list", "--no-health")["contents"]}
    assert (rows["gone"]["term"], rows["ending"]["in_grace"]) == ("ended", True)
    assert rows["gone"]["paid_until"] == when(11 + LAG)
    found = answer(desk, capsys, "renew", "--all", "--term", "50", "--yes", code=exits.FAILED)
    renewed = {row["name"]: row for row in found["contents"]}
    assert "have deleted them" in renewed["gone"]["problem"] and "dds put" in renewed["gone"]["hint"]
    assert renewed["ending"]["problem"] is None
    assert sponsor(desk, "b").end_epoch == 1 + TERM + GRACE + 50  # not longer for the sake of one that is gone


def test_stripes_that_only_others_pay_for_are_joined_for_as_long_as_was_asked(desk: LedgerDesk, capsys: Capture) -> None:
    """The other publisher's contract keeps the segment for years; ours has ended."""
    desk.run(
        "contract", "open", "custom", "-k", "2", "-m", "1", "--deposit", "1", "--term", "50000", "-y", "--wallet", "operator"
    )
    store(desk, "a")
    content(desk, "one", a=1)
    desk.send(OPERATOR, Sponsor(contract_id(OPERATOR.public, "custom-2-1"), segment("a"), (3).to_bytes(8, "little")))
    desk.send(CREATOR, Unsponsor(contract_id(CREATOR.public, "custom-2-1"), [segment("a")]))
    judge_until(desk, now := TERM + 5)
    for term, asked in ((3, now + 3), (300, now + 303)):  # shorter than the contract's, and longer
        found = answer(desk, capsys, "renew", "one", "--term", str(term), "--yes")
        (row,), entry = found["contents"], sponsor(desk, "a")
        assert row["problem"] is None and row["beside"] is (term == 3)
        end = entry.end_epoch + LAG
        assert entry.stripes & 1 and BEGAN_MS + end * EPOCH_MS >= row["after_ms"]
        assert asked <= end <= asked + 1  # who joins does so from the next epoch on
        assert found["rent"] <= rent(SLOT_BYTES * 3, 1325 * 2, term + 2)
    contract = desk.replica.find(CONTRACTS, contract_id(CREATOR.public, "custom-2-1"))
    assert contract is not None and contract.term_epochs == TERM


@pytest.mark.parametrize("beside", [False, True])
def test_renewing_an_unlisted_object_mentions_other_payers_only_if_there_are_some(beside: bool) -> None:
    row = Renewed(cid_of(b"one"), "one", BEGAN_MS, BEGAN_MS + EPOCH_MS, adopted=True, beside=beside)
    quote, result = quote_lines(RenewalOffer([row], EPOCH_MS, 1, 1, 1, 0, 0)), result_line(row)
    assert ("others also pay" in quote[-1]) == ("other payers" in result) == beside and "now appears in 'dds list'" in result


def test_removing_ends_the_rent_of_what_no_other_content_needs(desk: LedgerDesk, capsys: Capture) -> None:
    desk.run("contract", "set", "custom", "--term", "1000")
    store(desk, "own", "shared")
    content(desk, "going", own=3, shared=1)
    content(desk, "staying", shared=2)
    judge_until(desk, 5)
    assert desk.run("rm", "going") == exits.BAD_INPUT  # nobody is there to ask
    assert "stored together with other objects of yours, so you keep paying" in capsys.readouterr().err
    assert sponsor(desk, "own").end_epoch == 1001
    found = remove(desk, capsys, "going")
    assert (found["segments"], found["shared_segments"], found["refund_from"]) == (1, 1, when(7 + NOTICE))
    assert (sponsor(desk, "own").end_epoch, sponsor(desk, "shared").end_epoch) == (6 - LAG + NOTICE, 1001)
    assert [row["name"] for row in answer(desk, capsys, "list", "--no-health")["contents"]] == ["staying"]


def test_what_comes_back_is_about_what_was_said(desk: LedgerDesk, capsys: Capture) -> None:
    desk.run("contract", "set", "custom", "--term", "1000")
    store(desk, "a")
    content(desk, "one", a=3)
    said, before = remove(desk, capsys, "one")["refund"], escrow(desk)
    judge_until(desk, NOTICE + 6)
    assert 0 < said <= escrow(desk) - before <= said * 1.02


def test_a_removed_segment_is_not_counted_on_by_the_next_put(desk: LedgerDesk, capsys: Capture) -> None:
    with Catalog(desk.home.catalog_file) as catalog:
        known = add(catalog, "chunks")
        catalog.add_content(ContentNote(cid_of(b"x"), "x", 1, "custom", "file", 1))
        catalog.terms.set_needs(cid_of(b"x"), {known: Need(1, 2, 3)})
    remove(desk, capsys, "x")
    with Catalog(desk.home.catalog_file) as catalog:
        assert catalog.segment(known) is None


def test_a_name_that_nothing_or_several_versions_have_is_not_removed(desk: LedgerDesk, capsys: Capture) -> None:
    content(desk, "one")
    with Catalog(desk.home.catalog_file) as catalog:
        catalog.add_content(ContentNote(cid_of(b"other"), "one", 1, "custom", "file", 1))
    for name, said in (("one", "one has 2 versions, so nothing was removed"), ("none", "was not stored from this home")):
        assert desk.run("rm", name, "--yes") == exits.BAD_INPUT
        assert said in capsys.readouterr().err


def test_what_ends_soon_is_said_in_one_line_and_never_to_machines(desk: LedgerDesk, capsys: Capture) -> None:
    now = time.time_ns() // 1_000_000
    cids = [content(desk, name) for name in ("soon", "later", "short", "over", "long over")]
    ends = (now + 5 * DAY_MS, now + 8 * DAY_MS, now + DAY_MS, now - DAY_MS, now - 30 * DAY_MS)
    with Catalog(desk.home.catalog_file) as catalog:
        for cid, ends_ms in zip(cids, ends, strict=True):
            begun = now - DAY_MS if ends_ms == now + DAY_MS else now - 60 * DAY_MS  # a term of two days is half over
            catalog.terms.note_end(cid, ends_ms, begun)
            catalog.terms.note_end(cid, ends_ms, now)  # listed since: that begins no new term
    capsys.readouterr()
    tell_ends(desk.home, "dds renew --all")
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(f"warning: 1 object expires soon, on {date_text(now + 5 * DAY_MS)}")
    assert f"1 object expired, on {date_text(now - DAY_MS)}" in line and line.endswith("dds renew --all")
    renewal, check = check_contents(desk.home)
    assert renewal.found == f"stored until {date_text(now + DAY_MS)} or later; automatic renewal is off"
    assert check.grade == "warn" and "its term ended on" in check.found and "2 more" in check.found and "dds get" in check.todo


def test_a_term_begins_with_the_put_and_anew_when_it_is_renewed(tmp_path: Path) -> None:
    note, month = ContentNote(cid_of(b"x"), "x", 1, "custom", "file", 1_000), 30 * DAY_MS
    with Catalog(tmp_path / "catalog.sqlite") as catalog:
        catalog.add_content(note)
        catalog.terms.note_end(note.cid, month, 25 * DAY_MS)  # first seen late
        assert catalog.terms.end(note.cid) == End(month, note.put_ms)
        catalog.terms.note_end(note.cid, month + 5_000, 26 * DAY_MS)  # an epoch more than was thought
        assert catalog.terms.end(note.cid) == End(month + 5_000, note.put_ms)
        catalog.terms.note_end(note.cid, 2 * month, 27 * DAY_MS)
        assert catalog.terms.end(note.cid) == End(2 * month, 27 * DAY_MS)
    assert ends_soon(tmp_path / "catalog.sqlite", 2 * month - 8 * DAY_MS).ending == 0
    assert ends_soon(tmp_path / "catalog.sqlite", 2 * month - 6 * DAY_MS).ending == 1


def test_a_catalog_of_an_older_release_opens_and_gets_its_terms(tmp_path: Path) -> None:
    path, note = tmp_path / "catalog.sqlite", ContentNote(cid_of(b"old"), "old", 1, "custom", "file", 5)
    with Catalog(path) as catalog:
        catalog.add_content(note)
    with sqlite3.connect(path) as db:
        db.execute("DROP TABLE ends")
        db.execute("DROP TABLE needs")
        db.execute("PRAGMA user_version = 1")
    db.close()
    assert ends_soon(path, 0).ending == 0 == ends_soon(tmp_path / "none", 0).ending
    need = {segment("a"): Need((1 << 64) - 1, 10, 16)}
    with Catalog(path) as catalog:
        assert catalog.contents() == [note] and catalog.terms.ends() == {}
        catalog.terms.set_needs(note.cid, need)
        assert catalog.terms.needs() == {note.cid: need}
        catalog.add_content(ContentNote(note.cid, "old", 1, "custom", "file", 6))  # put again: elsewhere, maybe
        assert catalog.terms.needs() == {}
