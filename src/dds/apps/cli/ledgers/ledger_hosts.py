"""The state of each ledger host, for `dds ledger status` and `dds doctor`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dds.apps.cli.common.checks import Check
from dds.apps.cli.common.ledger_text import table
from dds.apps.cli.common.session import printable, run_async
from dds.primitives.errors import DDSError

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient
    from dds.storage.homes.addresses import LedgerAccess
    from dds.storage.homes.home import ClientConfig, NodeConfig


@dataclass(frozen=True, slots=True)
class HostRow:
    address: str
    state: str
    height: int | None
    problem: str


async def host_rows(client: LedgerClient, access: LedgerAccess) -> list[HostRow]:
    from dds.storage.homes.addresses import parse_node_address

    addresses = {parse_node_address(address)[0]: address for address in reversed(access.hosts)}
    return [
        HostRow(addresses[each.host], each.state, each.head.height if each.head else None, each.problem)
        for each in await client.survey.run()
    ]


def host_table(rows: Sequence[HostRow]) -> str:
    cells = [(row.address, "" if row.height is None else f"{row.height:,}", _state(row)) for row in rows]
    return table(("host", "height", "state"), cells, right=(1,))


def _state(row: HostRow) -> str:
    return f"{row.state}: {printable(row.problem)}" if row.problem else row.state


def require_no_fork(rows: Sequence[HostRow]) -> None:
    from dds.ledger_client.heads import LedgerFork

    if forked := [row for row in rows if row.state == "forked"]:
        raise LedgerFork(forked[0].problem, hint=f"tell the operator of {forked[0].address}")


def check_ledger_hosts(config: ClientConfig | NodeConfig) -> Check:
    from dds.ledger_client.client import open_ledger

    async def survey() -> list[HostRow]:
        async with open_ledger(config.ledger_access, network=config.network) as client:
            if config.ledger_hosts and not config.ledger_genesis:
                with suppress(DDSError):  # the rows say why
                    await client.head()  # pins the genesis that the other hosts are held to
            return await host_rows(client, config.ledger_access)

    return graded(run_async(survey()))


def graded(rows: Sequence[HostRow]) -> Check:
    """Fails on a fork or if no host is usable; warns if any is not."""
    bad = [row for row in rows if row.state != "ok"]
    found = f"{len(rows) - len(bad)} of {len(rows)} ledger hosts are in sync"
    found += "".join(f"; {row.address.partition('@')[2]} is {_state(row)}" for row in bad)
    if not bad:
        return Check("hosts", "ok", found, detail=rows)
    is_failed = len(bad) == len(rows) or any(row.state == "forked" for row in bad)
    todo = "run 'dds service start' on those machines, or correct ledger and ledger_hosts in the configuration"
    return Check("hosts", "fail" if is_failed else "warn", found, todo, rows)
