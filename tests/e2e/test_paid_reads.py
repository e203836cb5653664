"""Who pays on a network of real nodes and edges: readers by voucher, sponsors of reads, and endowments.

The stories share one devnet. Those that use the `dear` fixture come last: it takes the free allowance away.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dds import NotFoundError, SyncClient
from dds.ledger_client.client import open_ledger
from dds.ledger_client.registered_nodes import assigned_holders
from dds.node.reads.meter import BOOK_FILE
from dds.primitives.ids import SegmentID, account_text, id_text, parse_id
from dds.primitives.money import TOKEN, format_tokens
from dds.primitives.units import KIB, MIB
from dds.storage.client_state.payment_channels import ChannelStore
from dds.storage.homes.home import Home, NodeHome, load_client_config, load_node_config, write_client_config, write_node_config
from dds.storage.node_state.reader_accounts import Earnings, ReaderAccountStore
from dds.wire.ledger import EraseSegments
from tests.e2e.devnet_cli import Program, remind_until, running_devnet, same_file, wait_until, write_random

pytestmark = [pytest.mark.e2e]

CLASS = ("--class", "custom", "-k", "2", "-m", "1")
SIZE_BYTES, BLOCKS = 5 * MIB, 6  # the root and five chunks
EDGE, THERE = "edge-01", "region-1"  # where that edge and its reader are; objects are put from region-0
RTT_S = 0.08
PRICE = 1_862  # base units per KiB
EDGE_FREE_READ_BYTES_PER_DAY = 64 * KIB  # so that payments to an edge are seen soon
METADATA_BYTES_MAX = 64 * KIB  # who is there, terms, voucher
ATTEMPTS_MAX = 100
CACHE_BYTES = 8 * MIB  # less than two objects
ASK_MIN = 2_000  # above the devnet's asks


@pytest.fixture(scope="module")
def dds(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Program]:
    home = tmp_path_factory.mktemp("paid") / "home"
    shape = ("--nodes", "6", "--regions", "3", "--operators", "6", "--ecn", "2", "--latency", "80", "--epoch", "4")
    with running_devnet(home, *shape, "--ledger", "embedded") as program:
        own = load_client_config(Home(home).config_file)
        assert own.reading_deposit == 0
        write_client_config(Home(home).config_file, dataclasses.replace(own, reading_deposit=TOKEN))
        program.run("devnet", "kill", EDGE)
        path = NodeHome(home / "devnet" / "nodes" / EDGE).config_file
        write_node_config(
            path, dataclasses.replace(load_node_config(path), free_read_bytes_per_day=EDGE_FREE_READ_BYTES_PER_DAY)
        )
        program.run("devnet", "start", EDGE)
        yield program


def stranger(dds: Program, home: Path, *, tokens: int = 0, **settings: object) -> Program:
    """A home with a key of its own, which never pays for reads. Without `tokens` it has no account."""
    home.mkdir(mode=0o700)
    own = load_client_config(Home(dds.home).config_file)
    write_client_config(Home(home).config_file, dataclasses.replace(own, reading_deposit=0, **settings))
    if tokens:
        dds.run("wallet", "send", account_text(Home(home).identity().public), tokens, "--yes")
    return Program(home)


def put(dds: Program, source: Path) -> str:
    content: str = dds.json("put", *CLASS, source)["content"]
    return content


async def holders(dds: Program, segment: str) -> list[str]:
    """By the ledger; none once the segment has ended."""
    config = Home(dds.home).client_config()
    async with open_ledger(config.ledger_access, network=config.network) as ledger:
        return [id_text(node) for _, node in await assigned_holders(ledger, SegmentID(parse_id(segment)))]


async def end_notice(dds: Program, segments: list[str]) -> None:
    home = Home(dds.home)
    async with open_ledger(home.client_config().ledger_access, network=home.client_config().network) as ledger:
        await ledger.submit(home.identity(), EraseSegments(sorted(map(parse_id, segments)), epochs_max=0))


def segment_of(dds: Program, content: str) -> str:
    segment: str = dds.json("stat", content)["segments"][0]["segment"]
    return segment


def sponsors(dds: Program, content: str) -> list[int]:
    """Of each segment."""
    return [segment["sponsors"] for segment in dds.json("stat", content)["segments"]]


# -- within the free allowance of storage nodes -------------------------------------------------------------------------------


def read_from_storage(dds: Program) -> int:
    """Content bytes that this home has taken from storing nodes so far, by its own book: none of them was promised for yet."""
    home = Home(dds.home)
    book = ChannelStore(home.catalog_file, home.client_config().network, home.identity().public)
    try:
        tabs = book.tabs()
    finally:
        book.close()
    return sum(tabs[node].bytes for row in dds.nodes() if "ssn" in row["roles"] and (node := parse_id(row["id"])) in tabs)


def is_warm(dds: Program) -> bool:
    return len(list((dds.home / "devnet" / "nodes" / EDGE / "edge").glob("*/ba*"))) == BLOCKS


def balance(dds: Program, account: str) -> int:
    found: int = dds.json("wallet", "show", account)["balance"]
    return found


def test_the_second_read_from_another_region_comes_faster_from_an_edge_that_is_paid_on_the_ledger(
    dds: Program, tmp_path: Path
) -> None:
    source = write_random(tmp_path / "source", SIZE_BYTES, seed=21)
    content = dds.json("put", "--class", "custom", "-k", "3", "-m", "2", source)["content"]
    reads: list[dict[str, Any]] = []

    def read() -> dict[str, Any]:
        (tmp_path / "out").unlink(missing_ok=True)
        reads.append(dds.json("get", content, "--region", THERE, "-o", tmp_path / "out", "--force"))
        assert same_file(source, tmp_path / "out")
        return reads[-1]

    first = read()
    assert (first["edge_bytes"], first["paid"]) == (0, 0)
    remind_until(lambda: is_warm(dds), read)  # an edge that answers late is not asked for the chunks

    before = read_from_storage(dds)
    assert before > SIZE_BYTES // 2  # the first read
    for _ in range(ATTEMPTS_MAX):  # on a machine that stands still, a reader does not wait for the edge
        second = read()
        if (after := read_from_storage(dds)) == before and second["seconds"] + RTT_S < first["seconds"]:
            break
        before = after
    assert after == before
    assert second["culprits"] == []
    assert second["edge_bytes"] > SIZE_BYTES
    assert second["moved_bytes"] < second["edge_bytes"] + METADATA_BYTES_MAX
    assert second["seconds"] + RTT_S < first["seconds"]

    owed = (second["edge_bytes"] - EDGE_FREE_READ_BYTES_PER_DAY) * PRICE // KIB
    promised = sum(each["paid"] for each in reads)
    assert owed <= promised <= (len(reads) - 1) * second["edge_bytes"] * PRICE // KIB
    wait_until(lambda: dds.json("node", "earnings", EDGE)["redeemed"] == promised)
    story = dds.json("explain", EDGE, "--limit", 1000)
    assert sum(row["delta"] for row in story["events"] if row["name"] == "retrieval") == promised
    assert balance(dds, next(row["id"] for row in dds.nodes() if row["name"] == EDGE)) == promised
    assert dds.json("wallet", "show")["deposit"] == TOKEN - promised


def test_a_strangers_endowment_keeps_one_object_after_its_publisher_has_removed_everything(
    dds: Program, tmp_path: Path
) -> None:
    sources = [write_random(tmp_path / f"source-{seed}", 300 * KIB, seed=seed) for seed in (41, 42)]
    publisher, giver = stranger(dds, tmp_path / "publisher", tokens=1), stranger(dds, tmp_path / "giver", tokens=1)
    kept, other = (put(publisher, source) for source in sources)
    segments = [segment_of(giver, content) for content in (kept, other)]
    assert "first term" in giver.error("endow", kept, "0.000000000001", "--yes", code=4)["message"]
    contract = giver.json("endow", kept, "0.25", "--yes")["contract"]
    with SyncClient(dds.home) as client:
        added = client.endow(kept, "0.5")
    assert (added.contract, added.given) == (contract, 3 * TOKEN // 4)

    publisher.run("rm", kept, other, "--yes")
    asyncio.run(end_notice(publisher, segments))
    wait_until(lambda: not asyncio.run(holders(dds, segments[1])))
    wait_until(lambda: sponsors(giver, kept) == [1])
    giver.run("get", kept, "-o", tmp_path / "got")
    assert same_file(sources[0], tmp_path / "got")
    (shown,) = giver.json("endow", kept, "--show")["endowments"]
    spent = [row for row in giver.json("explain", contract, "--limit", 1000)["events"] if row["name"] == "endowment"]
    assert shown["content"] == kept and {row["segment"] for row in spent} == {segments[0]}
    assert 0 < shown["spent"] == sum(row["amount"] for row in spent)


# -- without an allowance ---------------------------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True)
class Dear:
    sources: dict[str, Path]  # by ContentID
    cached: Program  # a home that read the first of them while that was free
    follower: str  # the NodeID of one of its holders, whose ask follows its free space


@pytest.fixture(scope="module")
def dear(dds: Program, tmp_path_factory: pytest.TempPathFactory) -> Dear:
    """No allowance and little credit, as each operator may set it; the nodes restart with that."""
    directory = tmp_path_factory.mktemp("dear")
    paths = [write_random(directory / f"source-{seed}", SIZE_BYTES, seed=seed) for seed in (11, 12)]
    sources = {put(dds, path): path for path in paths}
    cached = stranger(dds, directory / "cached", cache="all", cache_bytes_max=CACHE_BYTES)
    for number, content in enumerate(reversed(sources)):
        assert cached.json("get", content, "-o", directory / f"free-{number}")["paid"] == 0
    holding = asyncio.run(holders(dds, segment_of(dds, content)))
    follower = next(row for row in dds.json("market", "asks")["asks"] if row["node_id"] in holding)
    rows = [row for row in dds.nodes() if row["state"] == "running"]
    dds.run("devnet", "kill", *(row["name"] for row in rows))
    for row in rows:
        path = NodeHome(dds.home / "devnet" / "nodes" / row["name"]).config_file
        config = dataclasses.replace(load_node_config(path), free_read_bytes_per_day=0, read_debt_bytes_max=256 * KIB)
        if row["id"] == follower["node_id"]:  # one base unit more for each byte
            config = dataclasses.replace(config, ask_price_min=ASK_MIN, ask_price_max=ASK_MIN + follower["capacity_bytes"])
        write_node_config(path, config)
    dds.run("devnet", "start", *(row["name"] for row in rows))
    return Dear(sources, cached, follower["node_id"])


def earnings(dds: Program) -> list[Earnings]:
    """Of all nodes, out of their books while they write them."""
    books = [ReaderAccountStore(path / BOOK_FILE) for path in (dds.home / "devnet" / "nodes").iterdir()]
    try:
        return [book.earnings() for book in books]
    finally:
        for book in books:
            book.close()


def is_refused(reader: Program, content: str, directory: Path) -> bool:
    (directory / "credit").unlink(missing_ok=True)
    return reader.attempt("get", content, "-o", directory / "credit") == 4


def exhaust(reader: Program, content: str, directory: Path) -> None:
    """What was under way when a limit was reached still comes, so a few reads may succeed."""
    wait_until(lambda: is_refused(reader, content, directory))


def test_a_running_node_raises_its_ask_as_it_fills(dds: Program, dear: Dear) -> None:
    def ask() -> int:
        return next(row["ask_price"] for row in dds.json("market", "asks")["asks"] if row["node_id"] == dear.follower)

    wait_until(lambda: ask() >= ASK_MIN)
    assert ask() - ASK_MIN >= SIZE_BYTES // 2


def test_the_disk_cache_stays_within_its_limit_and_serves_what_nodes_would_charge_for(dear: Dear, tmp_path: Path) -> None:
    content, source = next(iter(dear.sources.items()))
    assert SIZE_BYTES < dear.cached.json("cache", "status")["bytes"] <= CACHE_BYTES
    got = dear.cached.json("get", content, "-o", tmp_path / "got")
    assert same_file(source, tmp_path / "got") and got["cached_bytes"] > SIZE_BYTES


def test_reads_beyond_the_allowance_are_paid_and_redeemed(dds: Program, dear: Dear, tmp_path: Path) -> None:
    content, source = next(iter(dear.sources.items()))
    before = sum(each.promised for each in earnings(dds))
    got = dds.json("get", content, "-o", tmp_path / "paid")
    assert same_file(source, tmp_path / "paid")
    # A node is paid for what it was asked for and the reader then gave up, as far as as much came from it.
    assert SIZE_BYTES // 2 * PRICE // KIB < got["paid"] <= 2 * got["moved_bytes"] * PRICE // KIB

    wait_until(lambda: sum(each.redeemed for each in earnings(dds)) == before + got["paid"])
    assert sum(each.promised for each in earnings(dds)) == before + got["paid"] == TOKEN - dds.json("wallet", "show")["deposit"]
    name = next(name for name in dds.names() if dds.json("node", "earnings", name)["redeemed"])
    story, said = dds.json("explain", name, "--limit", 1000), dds.json("node", "earnings", name)
    assert sum(row["delta"] for row in story["events"] if row["name"] == "retrieval") == said["redeemed"]


def paid_by_sponsors(dds: Program, name: str) -> int:
    return sum(row["delta"] for row in dds.json("explain", name, "--limit", 1000)["events"] if row["name"] == "sponsored-reads")


def test_a_sponsor_pays_for_strangers_up_to_its_cap_and_takes_the_rest_back(dds: Program, dear: Dear, tmp_path: Path) -> None:
    (other, _), (content, source) = dear.sources.items()
    reader, advertiser = stranger(dds, tmp_path / "reader", ledger=""), stranger(dds, tmp_path / "advertiser", tokens=1)
    exhaust(reader, content, tmp_path)
    stingy = stranger(dds, tmp_path / "stingy")
    exhaust(stingy, other, tmp_path)
    told = stingy.error("get", other, "-o", tmp_path / "none", code=4)
    assert format_tokens(told["cost"]) in told["message"] and "--yes" in told["hint"]
    assert not (tmp_path / "none").exists()

    cap = 3 * SIZE_BYTES * PRICE // KIB  # each holder's share lasts for two reads
    given = advertiser.json("sponsor", content, format_tokens(cap).split()[0], "--over", 1, "--yes")
    assert (given["given"], given["spent"], given["operator_share_max"]) == (cap, 0, cap // 3)
    wait_until(lambda: reader.attempt("get", content, "-o", tmp_path / "got") == 0)
    assert same_file(source, tmp_path / "got")
    assert stingy.attempt("get", other, "-o", tmp_path / "none") == 4, "only that content is sponsored"
    wait_until(lambda: is_refused(reader, content, tmp_path) and is_spent(advertiser, content, cap))

    edge = next(row["id"] for row in dds.nodes() if row["name"] == EDGE)
    with SyncClient(advertiser.home) as client:
        more = client.sponsor(content, TOKEN // 2, over="1", edges=[edge]).given

        def is_served_by_the_edge() -> bool:
            (tmp_path / "got").unlink(missing_ok=True)
            reader.attempt("get", content, "--region", THERE, "-o", tmp_path / "got", "--force")
            return paid_by_sponsors(dds, EDGE) > MIB * PRICE // KIB

        wait_until(is_served_by_the_edge)
        assert client.stop_sponsoring(content).state == "stopped"
        closings = []
        wait_until(lambda: closings.append(advertiser.json("sponsor", content, "--stop")) or closings[-1]["state"] == "closed")
        with pytest.raises(NotFoundError):
            client.sponsorship(content)
    spent = closings[-1]["spent"]
    events = advertiser.json("explain", "identity", "--limit", 1000)["events"]
    assert spent == sum(row["amount"] for row in events if row["name"] == "reads-spent") == more - closings[-1]["returned"]
    assert advertiser.json("wallet", "show")["balance"] == TOKEN - spent


def is_spent(advertiser: Program, content: str, cap: int) -> bool:
    """A read needs two of the three holders, so it fails once two shares are used up."""
    spent: int = advertiser.json("sponsor", content)["spent"]
    assert spent <= cap
    return spent >= 2 * cap // 3
