"""The demonstration's payment steps: the quote, the charge, and which nodes were paid for their proofs.

Everything is read from the ledger with proofs, and every claim is checked: a node whose disk was emptied proves no share and is
not paid afterwards; an account's earnings are the sum of its events; replaying all blocks gives the same root; and no money is
lost or created.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import Final

from dds.apps.cli.content.put import quote_lines
from dds.apps.cli.ledgers.ledger_replay import replay
from dds.client.overview import PAGE_BYTES_MAX
from dds.client.payment.offers import Offer
from dds.client.session import ClientSession
from dds.ledger.explain import explain_account
from dds.ledger.records import ACCOUNTS, CONTRACTS, STANDINGS, Standing, number_key
from dds.ledger.rules.standing import passes_in
from dds.ledger_client.client import LedgerClient, open_ledger
from dds.ledger_client.watch import EpochClock
from dds.primitives.ids import NodeID, parse_id
from dds.primitives.money import format_tokens
from dds.primitives.units import human_bytes
from dds.storage.fragments.store_identity import accept_next_store
from dds.wire.ledger_api import BlockReply
from dds.wire.metrics import read_page
from dds.wire.origin import Payment
from harness.demo.stage import PATIENCE_S, Scene, claim, with_client

EPOCH_MS: Final = 5_000  # enough for the nodes' proofs, on a machine as fast as COUNTED_S assumes
EPOCH_MS_MAX: Final = 15_000
COUNTED: Final = 1_000_000
COUNTED_S: Final = 0.15
EPOCHS_WATCHED: Final = 2  # full, judged epochs after the disk was emptied
CLOSED_AFTER: Final = 2  # an epoch's audits are reported in the next one, and closed at its end
READS_MAX: Final = 10


@cache
def epoch_ms() -> int:
    """Choose the epoch length: longer on a slow or busy machine, whose nodes would miss every proof's deadline."""
    started = time.perf_counter()
    for _ in range(COUNTED):
        pass
    slowness = (time.perf_counter() - started) / COUNTED_S
    return min(EPOCH_MS_MAX, round(EPOCH_MS * max(1.0, slowness)))


@dataclass(frozen=True, slots=True)
class Earner:
    """One node on the ledger."""

    name: str
    number: int
    account: bytes
    passed: int  # watched epochs that it passed
    balance: int


def show_offer(scene: Scene, offer: Offer) -> bool:
    """Show the quote, and accept it."""
    for line in quote_lines(offer):
        name, _, rest = line.partition(":") if line.startswith("quote:") else ("", "", line.strip())
        scene.stage.fact(name, rest.strip())
    return True


def show_payment(scene: Scene, payment: Payment | None) -> None:
    claim(payment is not None, "nothing was paid")
    assert payment is not None
    scene.stage.fact("paid", f"{format_tokens(payment.total)}: rent, fee and repair reserve, for {payment.term_epochs} epochs")
    contract = asyncio.run(_contract_line(scene, payment.contract))
    scene.stage.fact("contract", contract)


async def _contract_line(scene: Scene, contract: bytes) -> str:
    async with _ledger(scene) as ledger:
        found = await ledger.find(CONTRACTS, contract)
    assert found is not None
    left = format_tokens(found.escrow)
    return f"{found.segments} segments on the ledger, {found.rent_bytes:,} bytes rented; {left} left in escrow"


@dataclass(frozen=True, slots=True)
class Emptied:
    """A node that has lost what it stored."""

    name: str
    epoch: int  # the first full epoch after the loss


def come_back_empty(scene: Scene, name: str) -> Emptied:
    """Restart a killed node with an empty store."""
    scene.stage.step("One of the killed nodes comes back, with an empty disk")
    store = scene.devnet.node_home(name).store_dir
    held_bytes = _size_of(store)
    shutil.rmtree(store)
    accept_next_store(scene.devnet.node_home(name))
    scene.devnet.start([name])
    scene.stage.fact("back", f"{name}, without the {human_bytes(held_bytes)} that it stored")
    return Emptied(name, asyncio.run(_epoch(scene)) + 1)


def _size_of(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


async def _holds_shares(client: ClientSession, node: NodeID) -> bool:
    """Rooms count too, although they have no fragments: a node is paid for whatever it proves."""
    page = await client.network.client.get(node, "/metrics", max_bytes=PAGE_BYTES_MAX, timeout_s=PATIENCE_S)
    return bool(read_page(page.decode())["dds_store_holds"])


async def _last_replaced(scene: Scene, number: int) -> int:
    """The last epoch in which the ledger took a share from this node. It is neither audited nor paid for that share then."""
    async with _ledger(scene) as ledger:
        return max([row.event.epoch async for row in ledger.all_events(node=number) if row.event.name == "freed"], default=0)


def watch_pay(scene: Scene, busiest: Emptied) -> None:
    """Wait until audits are judged, and compare the nodes' pay on the ledger."""
    scene.stage.step("Nodes that prove their storage are paid; the node with the empty disk is not")
    first, last, rows = asyncio.run(_watch(scene, busiest.epoch))
    scene.stage.fact("audits", f"of epochs {first} to {last} ({epoch_ms() / 1000:.0f} s each), judged by a quorum of witnesses")
    paid = [row for row in rows if row.passed]
    for row in sorted(paid, key=lambda row: -row.balance)[:3]:
        scene.stage.fact(row.name, f"passed {row.passed} of {last - first + 1}; earned {format_tokens(row.balance)} so far")
    emptied = next(row for row in rows if row.name == busiest.name)
    is_mended = with_client(scene.reader, partial(_holds_shares, node=NodeID(emptied.account)))
    unowed = max(0, asyncio.run(_last_replaced(scene, emptied.number)) - first + 1)
    why = "repairs have given it shares again" if is_mended else "nothing earned in these epochs"
    scene.stage.fact(busiest.name, f"passed {emptied.passed} of {last - first + 1}: {why}")
    claim(emptied.passed <= unowed or is_mended, f"{busiest.name} holds nothing and passed {emptied.passed} audits")
    claim(any(row.passed >= EPOCHS_WATCHED and row.balance for row in paid), "nobody was paid")
    scene.stage.good(f"{len(paid)} nodes proved their storage and are paid; the emptied node is not")


def audit_the_ledger(scene: Scene) -> None:
    """Replay every block, and explain every account."""
    scene.stage.step("Verify the ledger: replay every block and account for every token")
    problems, lines, explained = asyncio.run(_audit(scene))
    for name, value in lines:
        scene.stage.fact(name, value)
    claim(not problems, "; ".join(problems))
    scene.stage.good(f"same root, every invariant holds; for {explained} nodes the sum of their events is their balance")


def _ledger(scene: Scene) -> AbstractAsyncContextManager[LedgerClient]:
    config = scene.creator.client_config()
    return open_ledger(config.ledger_access, network=config.network)


async def _epoch(scene: Scene) -> int:
    async with _ledger(scene) as ledger:
        return await EpochClock(ledger).start()


async def _watch(scene: Scene, first: int) -> tuple[int, int, list[Earner]]:
    """Return the first and last epoch watched, and every node's results.

    Waits until EPOCHS_WATCHED epochs were judged and paid. An epoch without a quorum, as on a busy machine, does not count.
    """
    async with _ledger(scene) as ledger:
        clock = EpochClock(ledger)
        await clock.start()
        now, rows = first + EPOCHS_WATCHED + CLOSED_AFTER - 2, list[Earner]()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_S):
                while not any(row.passed >= EPOCHS_WATCHED and row.balance for row in rows):
                    now = await clock.after(now)
                    rows = await _earners(scene, ledger, first, now - CLOSED_AFTER + 1)
        claim(bool(rows), f"the ledger's epoch did not advance for {PATIENCE_S:.0f} s")
        return first, now - CLOSED_AFTER, rows


async def _earners(scene: Scene, ledger: LedgerClient, first: int, end: int) -> list[Earner]:
    members = scene.devnet.members()  # registered by genesis, in this order
    standings: Sequence[Standing | None] = await ledger.find_many([(STANDINGS, number_key(at)) for at in range(len(members))])
    accounts = await ledger.find_many([(ACCOUNTS, parse_id(member.id)) for member in members])
    return [
        Earner(
            member.name,
            number,
            parse_id(member.id),
            passes_in(standing, first, end)[0] if standing is not None else 0,
            account.balance if account is not None else 0,
        )
        for number, (member, standing, account) in enumerate(zip(members, standings, accounts, strict=True))
    ]


async def _audit(scene: Scene) -> tuple[list[str], list[tuple[str, str]], int]:
    async with _ledger(scene) as ledger:
        head = await ledger.head()

        async def blocks() -> AsyncIterator[BlockReply]:
            for height in range(1, head.height + 1):
                yield await ledger.block(height)

        found = await replay(await ledger.genesis(), blocks(), head)
        problems = list(found.problems)
        members = scene.devnet.members()
        for member in members:
            if not await _adds_up(ledger, parse_id(member.id)):
                problems.append(f"the events of {member.name} do not add up to its balance")
    lines = [
        ("blocks", f"{found.height}, {found.transactions} transactions, {found.refused} refused"),
        *((name, format_tokens(amount)) for name, amount in found.held.items() if amount),
        ("together", format_tokens(sum(found.held.values()))),
        ("must be", f"{format_tokens(found.owed)} = genesis + minted - burned"),
    ]
    return problems, lines, len(members)


async def _adds_up(ledger: LedgerClient, account: bytes) -> bool:
    """Check that the account's events sum to its balance. The ledger keeps running, so the balance is read before and after."""
    for _ in range(READS_MAX):
        before = await ledger.find(ACCOUNTS, account)
        explanation = explain_account([row.event async for row in ledger.all_events(account=account)], account)
        if before == await ledger.find(ACCOUNTS, account):
            return explanation.unexplained(0, before.balance if before is not None else 0) == 0
    return False
