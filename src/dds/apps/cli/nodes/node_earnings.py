"""`dds node earnings`: what this home's node has earned by storing, witnessing and serving reads."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
from dds.apps.cli.common.ledger_text import Tokens, facts, table
from dds.apps.cli.common.node_home import load
from dds.apps.cli.common.session import Session, command_hint, fields, run_async
from dds.ledger_client.node_standing import JOIN_CHECKED
from dds.primitives.errors import DDSError, InputError, LedgerRefused
from dds.primitives.ids import id_text
from dds.primitives.money import short_tokens
from dds.primitives.units import MIB, human_bytes

if TYPE_CHECKING:
    from dds.primitives.keys import SigningKey
    from dds.storage.homes.home import NodeConfig, NodeHome

KINDS: Final = {"storage": "storing", "reads": "serving reads", "other": "witnessing, repairs", "penalties": "less penalties"}


def earnings(
    session: Session,
    node: Annotated[
        str | None, typer.Argument(metavar="NODE", help="Name of a devnet node. [default: this home's node]")
    ] = None,
    collect: Annotated[
        bool, typer.Option("--collect", help="Collect the storage pay that is due now. The node also does this automatically.")
    ] = False,
    days: Annotated[bool, typer.Option("--days", help="List the last 31 days instead of the months.")] = False,
) -> None:
    """Show what the node has earned.

    Shows this month with an estimate, the total, and each month with its traffic and audits. Days and months are in UTC.
    """
    from dds.devnet.devnet import Devnet
    from dds.node.reads.meter import BOOK_FILE
    from dds.storage.homes.home import load_node_config
    from dds.storage.node_state.reader_accounts import Earnings, ReaderAccountStore

    if node is None:
        files, config = load(session)
    else:
        devnet = Devnet(session.open_home())
        names = [member.name for member in devnet.members()] if devnet.exists else []
        if node not in names:
            raise InputError(f"this home's devnet has no node {node[:64]!r}", hint="see: dds devnet status")
        files = devnet.node_home(node)
        config = load_node_config(files.config_file)
    path = files.root / BOOK_FILE
    found = Earnings(0, 0, 0, 0, 0, 0)
    if path.exists():
        book = ReaderAccountStore(path)
        try:
            found = book.earnings()
        finally:
            book.close()
    is_paid = bool(config.ledger and config.read_price)
    data = {**fields(found), "price": config.read_price if is_paid else 0, "name": config.name}
    storing = None
    if config.ledger:
        storing = data["storing"] = _storing(session, files, config, collect=collect)
    totals = run_async(_totals(files, config))
    rows = _total_rows(totals) if config.ledger else []
    if storing is not None and storing.withheld:
        rows.append(("withheld", f"{short_tokens(storing.withheld)} for missed audits"))
    if storing is not None and storing.slashed:
        rows.append(("slashed", storing.loss_text(session)))
    price = f"{short_tokens(config.read_price * MIB)} per GiB, after {human_bytes(config.free_read_bytes_per_day)} free per day"
    rows.append(("read price", price if is_paid else "none: reads are free"))
    if found.readers:
        waiting = f"; {short_tokens(found.covered)} of their payments is not collected yet" * bool(found.covered)
        rows.append(("readers", f"{found.readers:,} have read {human_bytes(found.read_bytes)}{waiting}"))
    session.result(data | totals, f"{facts(rows)}\n\n{_periods(totals, 'day' if days else 'month')}")


async def _totals(files: NodeHome, config: NodeConfig) -> dict[str, Any]:
    from dds.client.own_node import earnings_of, fresh_health
    from dds.storage.disk.clock import wall_clock_ms

    with suppress(DDSError):
        await fresh_health(files, config.network)  # a running node saves its traffic
    return await earnings_of(files, config, wall_clock_ms())


def _total_rows(totals: dict[str, Any]) -> list[tuple[str, str]]:
    total, due = totals["total"], f", and {short_tokens(totals['uncollected'])} earned but not collected yet"
    return [
        ("this month", f"{short_tokens(totals['this_month']['earned'])} received" + due * bool(totals["uncollected"])),
        ("estimate", totals["problem"] or f"{short_tokens(totals['estimate'])} by the end of the month, with the present data"),
        ("total", f"{short_tokens(total['earned'])} since {totals['since']}"),
        *((f"  {words}", short_tokens(total[name])) for name, words in KINDS.items() if total[name]),
    ]


def _periods(totals: dict[str, Any], period: str) -> str:
    rows = [
        [
            row[period],
            Tokens(row["earned"]),
            human_bytes(row["sent_bytes"]),
            human_bytes(row["received_bytes"]),
            f"{row['audits_passed']:,} of {row['audits_passed'] + row['audits_missed']:,}",
        ]
        for row in totals[f"{period}s"]
        if row[period] >= totals["since"][: len(row[period])]
    ]
    return table([period, "paid to you", "data out", "data in", "audits passed"], rows, right=[1, 2, 3, 4])


@dataclass(frozen=True, slots=True)
class Storing:
    """The ledger's payments to the node, in base units."""

    pay: int = 0
    subsidy: int = 0
    withheld: int = 0
    slashed: int = 0  # from the node's collateral and, for its offences, from its operator's bond
    node: str = ""  # its NodeID
    witnessing: int = 0  # for its reports, from the treasury

    def text(self) -> str:
        held_back = f", {short_tokens(self.withheld)} withheld for missed proofs" if self.withheld else ""
        return f"{short_tokens(self.pay + self.subsidy)}, including {short_tokens(self.subsidy)} of subsidy{held_back}"

    def loss_text(self, session: Session) -> str:
        return (
            f"{short_tokens(self.slashed)} of bond and collateral; to see why, run: "
            f"{command_hint(f'explain {self.node}', session)}"
        )


def _storing(session: Session, files: NodeHome, config: NodeConfig, *, collect: bool) -> Storing | None:
    """Total the ledger's events; None if the ledger is unreachable or does not know the node."""
    from dds.ledger.records import NUMBERS
    from dds.storage.homes.keyfile import load_key

    key = load_key(files.key_file)

    async def work(desk: LedgerSession) -> Storing | None:
        entry = await desk.client.find(NUMBERS, key.public)
        if entry is None:
            return None
        if collect:
            await _collect(desk, key, entry.number)
        sums: Counter[str] = Counter()
        async for row in desk.client.all_events(node=entry.number):
            sums[row.event.name] += row.event.delta or row.event.amount
        slashed = sums["slash"] + sums["slash-bond"]
        return Storing(sums["pay"], sums["subsidy"], sums["withheld"], slashed, id_text(key.public), sums["witness-pay"])

    try:
        found = with_ledger(session, work, node=config)
    except DDSError as error:
        session.say(f"cannot show storage earnings: {error.message}")
        return None
    if found is None:
        session.say(f"the node is not registered on the ledger; next: {command_hint(JOIN_CHECKED, session)}")
    return found


async def _collect(desk: LedgerSession, key: SigningKey, number: int) -> None:
    """Have the ledger pay out all judged epochs."""
    from dds.ledger.records import EARNINGS, number_key
    from dds.wire.ledger import CollectPay

    earned = await desk.client.find(EARNINGS, number_key(number))
    if earned is not None:
        with suppress(LedgerRefused):  # nothing was proven since the last time
            await desk.send(CollectPay(number), key)
