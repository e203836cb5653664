"""Putting content that is paid for, on a devnet with a ledger: quote, escrow, receipts, and the money back."""

from __future__ import annotations

import asyncio
import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dds import SyncClient
from dds.client.discovery import network
from dds.client.payment.executor import Executor
from dds.client.results import PutOptions, PutResult
from dds.client.session import open_client
from dds.client.write import dedup
from dds.ledger import records
from dds.ledger.records import SEGMENTS, Holding, Node, Segment, SponsorEntry, number_key
from dds.ledger_client.client import open_ledger
from dds.primitives.cid import parse_cid
from dds.primitives.errors import NotEnoughNodes
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID, account_text, id_text, parse_id
from dds.primitives.money import TOKEN
from dds.primitives.units import MIB
from dds.runtime import processes
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import Home, load_client_config, write_client_config
from tests.e2e.devnet_cli import Program, running_devnet, running_origin, same_file, sizes, wait_until, write_random
from tests.support.network.node_sites import unpaid_writes
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e]

CLASS = ("--class", "custom", "-k", "4", "-m", "2")
NODES = 8
PUBLISHERS = 9
EPOCH_S = 60  # every epoch audits all that the tests have stored


@pytest.fixture(scope="module")
def dds(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Program]:
    home = tmp_path_factory.mktemp("paid") / "home"
    shape = ("--nodes", str(NODES), "--regions", "4", "--operators", "8", "--epoch", str(EPOCH_S))
    with running_devnet(home, *shape, "--ledger", "embedded") as program:
        yield program


def wallet(dds: Program) -> dict[str, Any]:
    found: dict[str, Any] = dds.json("wallet", "show")
    return found


def reserved(dds: Program) -> int:
    return sum(contract["reserved"] for contract in dds.json("contract", "list")["contracts"])


def put(dds: Program, path: Path, *options: object) -> dict[str, Any]:
    made: dict[str, Any] = dds.json("put", *CLASS, *options, path)
    return made


def other_home(dds: Program, directory: Path, **changes: Any) -> Program:
    """A home of somebody else on the same network."""
    import dataclasses

    directory.mkdir(mode=0o700)
    config = load_client_config(dds.home / "config.toml")
    write_client_config(directory / "config.toml", dataclasses.replace(config, **changes))
    return Program(directory)


def test_a_put_costs_what_it_says_and_no_more_than_the_quote(dds: Program, tmp_path: Path) -> None:
    before = wallet(dds)
    path = write_random(tmp_path / "one", 3_000_000, seed=1)
    made = put(dds, path)
    payment, after = made["payment"], wallet(dds)
    assert payment["segments"] == 1 and payment["rent"] > 0
    assert payment["fee"] == -(-payment["rent"] // 50) and payment["reserve"] == -(-payment["rent"] // 10)
    spent = payment["rent"] + payment["fee"] + payment["reserve"]
    assert before["total"] - after["total"] == spent
    assert after["escrow"] >= 0 and before["balance"] - after["balance"] == spent + after["escrow"] - before["escrow"]
    again = put(dds, path)  # is paid by extending, not by storing
    assert again["sent_bytes"] == 0 and again["payment"]["segments"] == 0


def test_a_last_stripe_of_whole_copies_has_room_where_its_segment_was_reserved(dds: Program, tmp_path: Path) -> None:
    # With its index some 20,250 bytes are left behind the full stripe: below 5 x 4 KiB they are copied whole.
    made = dds.json("put", "--class", "custom", "-k", "5", "-m", "1", write_random(tmp_path / "edge", 5 * MIB + 19_600, seed=7))
    assert made["payment"]["segments"] == 1 and made["encoded_bytes"] - 6 * MIB == pytest.approx(2 * 20_250, rel=0.01)


def test_many_small_files_cost_no_more_than_was_quoted(dds: Program, tmp_path: Path) -> None:
    tree = tmp_path / "many"
    tree.mkdir()
    for number in range(1_500):
        (tree / f"{number}").write_bytes(sha256(number.to_bytes(4, "big"))[:20])
    quote = dds.json("put", "--explain", *CLASS, tree)["offer"]["quote"]
    payment = put(dds, tree)["payment"]
    assert 0 < payment["rent"] <= quote["rent"] < 2 * payment["rent"]


def test_eight_puts_at_once_in_one_session_all_succeed_and_the_books_add_up(dds: Program, tmp_path: Path) -> None:
    paths = [write_random(tmp_path / f"at-once-{number}", 20_000 + number, seed=100 + number) for number in range(8)]

    async def put_all() -> list[PutResult]:
        async with open_client(Home.open(dds.home)) as client:
            done = await asyncio.gather(*(client.put(path, PutOptions(class_name="custom", k=4, m=2)) for path in paths))
            for path, result in zip(paths, done, strict=True):
                await client.get(result.content, path.with_suffix(".copy"))
            return done

    before = wallet(dds)
    results = asyncio.run(put_all())
    after = wallet(dds)
    payments = [result.payment for result in results if result.payment is not None]
    assert [payment.segments for payment in payments] == [1] * 8
    spent = sum(payment.rent + payment.fee + payment.reserve for payment in payments)
    assert spent > 0 == reserved(dds) and before["total"] - after["total"] == spent
    assert before["balance"] - after["balance"] == spent + after["escrow"] - before["escrow"]
    assert all(same_file(path, path.with_suffix(".copy")) for path in paths)


def test_two_programs_of_one_home_put_at_the_same_time(dds: Program, tmp_path: Path) -> None:
    paths = [write_random(tmp_path / f"side-{number}", 50_000, seed=110 + number) for number in range(2)]
    running = [dds.start("put", *CLASS, path) for path in paths]
    said = [program.communicate(timeout=HANG_S)[1] for program in running]
    assert [program.returncode for program in running] == [0] * 2, said
    assert reserved(dds) == 0


def test_the_same_again_for_less_time_leaves_the_longer_term_noted(dds: Program, tmp_path: Path) -> None:
    path = write_random(tmp_path / "longer", 200_000, seed=51)
    content = parse_cid(put(dds, path, "--term", "30d")["content"])
    with Catalog(dds.home / "catalog.sqlite") as catalog:
        before = catalog.terms.end(content)
        again = put(dds, path, "--term", "3")
        after = catalog.terms.end(content)
    assert before is not None and after is not None and after.since_ms == before.since_ms
    assert after.ends_ms >= before.ends_ms  # by the ledger, which begins a term with the next epoch
    assert not any("was paid for until" in note for note in again["notes"])


def test_a_declined_quote_stores_and_costs_nothing(dds: Program, tmp_path: Path) -> None:
    careful = other_home(dds, tmp_path / "careful", accept_quotes=False)
    shutil.copy(dds.home / "identity.key", careful.home / "identity.key")
    before = wallet(dds)
    done = careful.run("put", *CLASS, write_random(tmp_path / "dear", 100_000, seed=3), code=2)
    assert b"quote: at most" in done.stderr and b"--yes" in done.stderr
    assert wallet(dds)["nonce"] == before["nonce"]
    careful.run("put", "--yes", *CLASS, tmp_path / "dear")


def test_a_price_above_the_limit_is_refused_before_anything_is_sent(dds: Program, tmp_path: Path) -> None:
    error = dds.error("put", *CLASS, "--max-price", "0.1", write_random(tmp_path / "cheap", 100_000, seed=4), code=2)
    assert "above your limit" in error["message"]


def test_an_account_without_money_is_told_what_it_lacks(dds: Program, tmp_path: Path) -> None:
    poor = other_home(dds, tmp_path / "poor")
    error = poor.error("put", *CLASS, write_random(tmp_path / "wish", 100_000, seed=5), code=2)
    assert "the account has 0 ECHO" in error["message"] and "wallet" in error["hint"]


def test_nodes_store_nothing_that_nobody_pays_for(dds: Program, tmp_path: Path) -> None:
    free_rider = other_home(dds, tmp_path / "rider", ledger="")
    source = write_random(tmp_path / "ride", 100_000, seed=6)
    assert "names no ledger" in free_rider.error("put", *CLASS, source, code=2)["message"]
    with unpaid_writes(), SyncClient(free_rider.home) as client, pytest.raises(NotEnoughNodes):
        client.put(source, class_name="custom", k=4, m=2)


def test_a_put_that_is_interrupted_half_way_gets_its_money_back(dds: Program, tmp_path: Path) -> None:
    before = wallet(dds)
    names = dds.names()
    dds.run("devnet", "pause", *names[: NODES - 4])  # connected and silent: the put can but wait
    try:
        running = dds.start("put", *CLASS, write_random(tmp_path / "stopped", 2_000_000, seed=10))
        wait_until(lambda: reserved(dds) > 0)
        running.send_signal(signal.SIGINT)
        running.communicate(timeout=HANG_S)
        after = wallet(dds)
        assert running.returncode == 130
        assert (after["balance"], after["escrow"], reserved(dds)) == (before["balance"], before["escrow"], 0)
    finally:
        dds.heal()


def test_an_interrupted_put_goes_on_at_the_nodes_that_have_the_most_of_it(dds: Program, tmp_path: Path) -> None:
    path, nodes = write_random(tmp_path / "large", 44 * MIB, seed=11), dds.home / "devnet" / "nodes"

    def stored_bytes() -> int:
        return sum(sizes(nodes, "*/store/frags/*/*.frag").values())

    before = stored_bytes()
    running = dds.start("put", *CLASS, "--limit-rate", "6M", path)  # else it might end before the signal
    wait_until(lambda: stored_bytes() - before > (37 + 12) * MIB)  # forwarders may hold three stripes that are not delivered
    running.send_signal(signal.SIGINT)
    told = running.communicate()[1].decode()
    assert running.returncode == 130 and reserved(dds) > 0, told
    assert "remain reserved for this put: run it again" in told
    made = put(dds, path)
    assert made["payment"]["segments"] == 1 and reserved(dds) == 0
    assert made["sent_bytes"] < made["encoded_bytes"] - 35 * MIB


def test_puts_and_reads_while_holders_then_more_nodes_then_the_ledger_are_lost(dds: Program, tmp_path: Path) -> None:
    """Content that lost its holders is stored again, a failed put is refunded, and reads need no ledger."""
    path, weak = write_random(tmp_path / "weak", 3_000_000, seed=12), ("--class", "custom", "-k", "2", "-m", "1")
    lost = dds.json("put", *weak, "--term", "60d", path)
    (segment,) = dds.json("stat", lost["content"])["segments"]
    names = {row["id"]: row["name"] for row in dds.nodes()}
    dds.run("devnet", "kill", *(names[holder["node"]] for holder in segment["holders"][:2]))
    try:
        again = dds.json("put", *weak, path)
        assert (again["payment"]["segments"], again["payment"]["sponsored"]) == (1, 0)
        assert again["payment"]["until_ms"] >= lost["payment"]["until_ms"], "the new copy keeps the date"
        (segment,) = dds.json_when(lambda told: told["segments"][0]["live"] == 3, "stat", again["content"])["segments"]
        assert holders_on_ledger(dds, segment) == {holder["node"] for holder in segment["holders"] if holder["live"]}
        off = dds.json("put", *weak, "--dedup", "off", path)  # finds what is whole, and relies on that
        assert off["payment"]["segments"] == 0

        holders, before = {names[holder["node"]] for holder in segment["holders"]}, wallet(dds)
        dds.run("devnet", "kill", *[name for name in dds.names() if name not in holders][:2])  # four are left, six are needed
        dds.run("put", *CLASS, write_random(tmp_path / "lost", 2_000_000, seed=7), code=4)
        after = wallet(dds)
        assert (after["balance"], after["escrow"]) == (before["balance"], before["escrow"])

        processes.kill(list(processes.find([dds.home / "devnet" / "ledger" / "host-0"]).values()))
        dds.run("get", again["content"], "-o", tmp_path / "copy")
        assert same_file(path, tmp_path / "copy")
        error = dds.error("put", *CLASS, write_random(tmp_path / "later", 1_000, seed=9), code=4)
        assert error["message"].startswith("the ledger cannot be reached")
    finally:
        dds.run("devnet", "start", *names.values())  # brings the ledger back too
    assert wallet(dds)["balance"] < 10_000 * TOKEN


def test_what_is_handed_to_the_origin_daemon_is_paid_for_too(dds: Program, tmp_path: Path) -> None:
    dds.run("node", "init", "--role", "origin")
    with running_origin(dds) as origin:
        content = dds.text("put", *CLASS, "--ack", "fast", write_random(tmp_path / "fast", 1_000_000, seed=10))
        wait_until(lambda: origin.state_of(content) == "done")
    (segment,) = dds.json("stat", content)["segments"]
    assert len(holders_on_ledger(dds, segment)) == 6


def test_reused_chunks_of_another_publisher_are_sponsored_stripe_by_stripe_and_stat_shows_it(
    dds: Program, tmp_path: Path
) -> None:
    """Three stripes of 4 MiB; the second publisher's content begins with chunks of the first, and has 1 MiB of its own."""
    theirs = write_random(tmp_path / "theirs", 12 * MIB, seed=31)
    first = put(dds, theirs)["content"]
    segment = SegmentID(parse_id(dds.json("stat", first)["segments"][0]["segment"]))
    before = sponsors_of(dds, segment)
    reader = other_home(dds, tmp_path / "reader")
    dds.run("wallet", "send", reader.json("wallet", "new")["account_checked"], "1000", "--yes")
    mine = tmp_path / "mine"
    mine.write_bytes(theirs.read_bytes()[: 4 * MIB] + write_random(tmp_path / "own", MIB, seed=32).read_bytes())
    told = asyncio.run(put_with_patience(reader, mine))
    assert told.reused_from_others_bytes == 4 * MIB
    assert told.payment is not None and (told.payment.segments, told.payment.sponsored) == (1, 1)
    (ours,) = before
    after = sponsors_of(dds, segment)
    (added,) = [sponsor for sponsor in after if sponsor.contract != ours.contract]
    assert ours.stripes == 0b1111  # three of the file, and what is left with the index
    assert added.stripes == 0b1001  # the chunks' own, and the one with the segment's index
    stat = dds.json("stat", first)
    assert [part["sponsors"] for part in stat["segments"]] == [2]
    shares = stat["attributed_bytes"] // 3
    assert shares * 0.9 < stat["shared_bytes"] < shares * 1.3  # one stripe of three, and the small one
    assert stat["findings"] == []


def test_nine_publishers_of_one_file_share_its_segment(dds: Program, tmp_path: Path) -> None:
    source = write_random(tmp_path / "source", MIB + 1000, seed=310)
    content = put(dds, source)["content"]
    for number in range(PUBLISHERS - 1):
        publisher = other_home(dds, tmp_path / f"publisher-{number}")
        dds.run("wallet", "send", account_text(Home(publisher.home).identity().public), 1, "--yes")
        assert put(publisher, source)["content"] == content
    assert [segment["sponsors"] for segment in dds.json("stat", content)["segments"]] == [PUBLISHERS]


def test_a_reader_without_the_files_keeps_what_somebody_else_has_published(dds: Program, tmp_path: Path) -> None:
    path = write_random(tmp_path / "loved", 300_000, seed=41)
    content = put(dds, path, "--term", "12h")["content"]
    before = dds.json("stat", content)
    reader = other_home(dds, tmp_path / "lover")
    dds.run("wallet", "send", reader.json("wallet", "new")["account_checked"], "1000", "--yes")
    (row,) = reader.json("renew", content, "--term", "5y", "--yes")["contents"]
    assert row["problem"] is None and row["adopted"]
    assert row["after_ms"] >= time.time() * 1000 + 5 * 365 * 86_400_000 - 60_000  # from now: the rest is others' to pay
    dds.run("rm", content, "--yes")
    (kept,) = reader.json_when(lambda told: told["contents"][0]["health"] == "healthy", "list")["contents"]
    assert (kept["content"], kept["term"]) == (content, "paid")
    assert kept["paid_until_ms"] >= row["after_ms"]
    assert reader.json("stat", content)["publisher"] in {before["publisher"], reader.json("wallet", "show")["account"]}
    again = reader.json("renew", content, "--term", "30d", "--yes")["contents"][0]
    assert not again["adopted"] and again["after_ms"] > row["after_ms"]
    reader.run("get", content, "-o", tmp_path / "copy")
    assert same_file(path, tmp_path / "copy")


def test_who_was_cut_off_before_paying_for_anothers_content_goes_on(
    dds: Program, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    content = put(dds, write_random(tmp_path / "begun", 50_000, seed=42), "--term", "12h")["content"]
    reader = other_home(dds, tmp_path / "reader")
    dds.run("wallet", "send", reader.json("wallet", "new")["account_checked"], "10", "--yes")

    async def cut_off(*_: object) -> None:
        raise KeyboardInterrupt

    async def begin() -> None:
        async with open_client(Home.open(reader.home)) as client:
            await client.renew([parse_cid(content)], "30d", adopt=True)

    with monkeypatch.context() as patch:
        patch.setattr(Executor, "pay", cut_off)
        with pytest.raises(KeyboardInterrupt):
            asyncio.run(begin())
    (left,) = reader.json("list")["contents"]
    assert (left["content"], left["rent_month"]) == (content, 0)
    (row,) = reader.json("renew", "--all", "--term", "30d", "--yes")["contents"]
    assert row["problem"] is None and row["adopted"]
    assert reader.json("list")["contents"][0]["rent_month"] > 0
    assert reader.json("contract", "list")["contracts"][0]["segments"] == 1


def sponsors_of(dds: Program, segment: SegmentID) -> tuple[SponsorEntry, ...]:
    return on_ledger(dds, segment)[0].sponsors


def holders_on_ledger(dds: Program, segment: dict[str, Any]) -> set[str]:
    """The nodes whose receipts the ledger has, from a row of `dds stat`."""
    found, nodes = on_ledger(dds, SegmentID(parse_id(segment["segment"])))
    assert all(assignment.state == Holding.ACTIVE for assignment in found.assignments)
    return {id_text(node.node_id) for node in nodes}


def on_ledger(dds: Program, segment: SegmentID) -> tuple[Segment, list[Node]]:
    config = load_client_config(dds.home / "config.toml")

    async def ask() -> tuple[Segment, list[Node]]:
        async with open_ledger(config.ledger, network=config.network) as ledger:
            found = await ledger.find(SEGMENTS, segment)
            assert found is not None
            return found, await ledger.find_many([(records.NODES, number_key(each.node)) for each in found.assignments])

    return asyncio.run(ask())


async def put_with_patience(home: Program, source: Path) -> PutResult:
    """What is found does not depend on how busy this machine is."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(dedup, "FIND_PATIENCE_S", 10.0)
        patch.setattr(dedup, "VET_PATIENCE_S", 10.0)
        patch.setattr(dedup, "LEARN_TIMEOUT_S", 10.0)
        patch.setattr(network, "ANNOUNCING_ENDS_S", 0.0)  # nobody looks for these
        async with open_client(Home.open(home.home)) as client:
            return await client.put(source, PutOptions(class_name="custom", k=4, m=2))


def test_an_explained_put_names_rule_safety_and_cost_and_stores_nothing(dds: Program, tmp_path: Path) -> None:
    page = tmp_path / "page.html"
    page.write_bytes(write_random(tmp_path / "bytes", 300_000, seed=33).read_bytes())
    nonce = wallet(dds)["nonce"]
    (dds.home / "policy.toml").write_text(
        '[[rule]]\nlabel = "films"\ntype = "video/*"\nclass = "hot"\n'
        '[[rule]]\nlabel = "pages"\ntype = "text/html"\nclass = "custom"\nk = 4\nm = 2\n'
    )
    try:
        found = dds.json("put", "--explain", page)
        assert (found["class_name"], found["label"], found["k"], found["m"], found["losses_survived"]) == (
            "custom",
            "pages",
            4,
            2,
            2,
        )
        assert found["passed_over"] == [{"number": 1, "label": "films", "why": "its type is text/html, not video/*"}]
        assert found["loss_chances"][0]["segment"] == pytest.approx(20 * 0.01**3 * 0.99**3 + 15 * 0.01**4 * 0.99**2, rel=1e-3)
        assert found["offer"]["quote"]["rent"] > 0
        assert "nodes fail independently" in dds.text("put", "--explain", page)
        assert wallet(dds)["nonce"] == nonce
        made = dds.json("put", page)
        assert made["class_name"] == "custom" and "by rule 2 (pages)" in made["notes"][0]
        assert made["payment"]["rent"] <= found["offer"]["quote"]["rent"]
    finally:
        (dds.home / "policy.toml").unlink()


# The last of all: what is removed pays back when its epoch is closed, while the next test counts its money.
def test_what_is_put_for_30_days_is_listed_so_renewed_and_removed(dds: Program, tmp_path: Path) -> None:
    """Days of real time, however short an epoch is."""
    month_ms, epoch_ms = 30 * 86_400_000, EPOCH_S * 1000
    began_ms = time.time_ns() // 1_000_000
    made = dds.json(
        "put", "--class", "custom", "-k", "3", "-m", "2", "--term", "30d", write_random(tmp_path / "kept", 300_000, seed=41)
    )
    done_ms = time.time_ns() // 1_000_000
    assert made["payment"]["term_epochs"] == month_ms // epoch_ms
    listed = dds.json_when(lambda told: any((each["name"], each["live"]) == ("kept", 5) for each in told["contents"]), "list")
    (row,) = [each for each in listed["contents"] if each["content"] == made["content"]]
    assert (row["name"], row["health"], row["live"], row["fragments"], row["term"]) == ("kept", "healthy", 5, 5, "paid")
    until_ms = made["payment"]["until_ms"]
    assert began_ms + month_ms <= until_ms <= done_ms + month_ms + epoch_ms

    def postponed() -> range:
        """An epoch that has ended since the put uses no rent unless it was judged."""
        return range(until_ms, time.time_ns() // 1_000_000 + month_ms + epoch_ms + 1, epoch_ms)

    assert row["paid_until_ms"] in postponed()
    (renewed,) = dds.json("renew", "kept", "--term", "30d")["contents"]
    assert renewed["before_ms"] in postponed() and renewed["after_ms"] == renewed["before_ms"] + month_ms
    removed = dds.json("rm", made["content"], "--yes")
    assert (removed["removed"], removed["segments"]) == ([made["content"]], 1)
    assert made["content"] not in [each["content"] for each in dds.json("list", "--no-health")["contents"]]
    assert (tmp_path / "kept").exists()
