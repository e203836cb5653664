"""Checks whether the ledger's hosts answer and agree."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dds.primitives.errors import DDSError
from dds.primitives.text import printable
from dds.protocol.verdict import Check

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
    has_replica: bool | None = None  # on NATS: whether its server has the whole log

    @property
    def head_seen(self) -> bool:
        return self.height is not None


async def host_rows(client: LedgerClient, access: LedgerAccess | None = None) -> list[HostRow]:
    """`access` gives the addresses for a client that does not follow its hosts."""
    from dds.storage.homes.addresses import parse_node_address

    hosts = client.follower.hosts if client.follower is not None else access.hosts if access else ()
    addresses = {parse_node_address(address)[0]: address for address in reversed(hosts)}
    return [
        HostRow(addresses[each.host], each.state, each.head.height if each.head else None, each.problem)
        for each in await client.survey.run()
        if each.host in addresses
    ]


def state_text(row: HostRow) -> str:
    return f"{row.state}: {printable(row.problem)}" if row.problem else row.state


async def check_hosts(client: LedgerClient, config: ClientConfig | NodeConfig) -> Check:
    assert client.follower is not None
    await client.follower.look()
    if config.ledger_hosts and not config.ledger_genesis:
        with suppress(DDSError):  # the rows say why
            await client.head()  # pins the genesis that the other hosts are held to
    return graded(await host_rows(client))


def graded(rows: Sequence[HostRow]) -> Check:
    """Fails on a fork or if no host is usable; warns if any is not."""
    bad = [row for row in rows if row.state != "ok"]
    found = f"{len(rows) - len(bad)} of {len(rows)} ledger hosts are in sync"
    found += "".join(f"; {row.address.partition('@')[2]} is {state_text(row)}" for row in bad)
    if not bad:
        return Check("hosts", "ok", found, detail=rows)
    is_failed = len(bad) == len(rows) or any(row.state == "forked" for row in bad)
    way_out = "appoint" if len(bad) == len(rows) else "propose"
    todo = f"run 'dds service start' on those machines; to replace one that is gone for good, see 'dds ledger {way_out} --help'"
    return Check("hosts", "fail" if is_failed else "warn", found, todo, rows)
