"""The state of each ledger host, for `dds ledger status`, `dds ledger hosts` and `dds doctor`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from dds.apps.cli.common.ledger_text import table
from dds.apps.cli.common.session import run_async
from dds.client.checks.hosts import HostRow, check_hosts, host_rows, state_text
from dds.primitives.errors import RemoteError
from dds.protocol.verdict import Check

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient
    from dds.storage.homes.home import ClientConfig, NodeConfig
    from dds.wire.ledger_hosts import HostInfo

EXPELLED: Final = "it signed two blocks at one height, and no longer votes"
NOT_VOTING: Final = "it does not vote yet; CometBFT applies a change two blocks later"
DOWN_HINT: Final = "run 'dds service start' on those machines; if they are gone for good, see 'dds ledger appoint --help'"


@dataclass(frozen=True, slots=True)
class HostsState:
    engine: str  # empty if it is not known
    generation: int
    hosts: list[HostRow]
    may_fail: int  # further hosts; negative if the ledger cannot make blocks

    def document(self) -> dict[str, object]:
        return {"engine": self.engine, "generation": self.generation, "hosts": self.hosts, "may_fail": self.may_fail}

    def text(self) -> str:
        more = {0: "no further host may fail", 1: "one more host may fail"}.get(
            self.may_fail, f"{self.may_fail} more hosts may fail"
        )
        if self.may_fail < 0:
            more = f"too few hosts are running: the ledger takes no transactions\nnext: {DOWN_HINT}"
        elif len(self.hosts) == 1:
            more = "the ledger stops if this host fails; to add hosts, see 'dds ledger propose --help'"
        return f"{host_table(self.hosts)}\n{more}"


async def hosts_state(client: LedgerClient) -> HostsState:
    """Ask every present host."""
    from dds.ledger.host_records import Hosting, quorum_of
    from dds.ledger.records import HOSTING
    from dds.ledger_client.survey import host_info
    from dds.primitives.ids import id_text
    from dds.runtime.tasks import gather_all

    follower, hosting, engine = client.follower, Hosting(), ""
    assert follower is not None
    rows = await host_rows(client)
    if any(row.head_seen for row in rows):
        with suppress(RemoteError):
            hosting, engine = await client.find(HOSTING) or Hosting(), (await client.newest_head()).engine
    if hosting.present not in (None, *(each.hosts for each in follower.changes)) and await follower.look():
        rows = await host_rows(client)
    last = follower.changes[-1].hosts if follower.changes else None
    engine, expelled = last.engine if last else engine, tuple(map(id_text, hosting.expelled))
    rows = [replace(row, state="expelled", problem=EXPELLED) if row.address.startswith(expelled) else row for row in rows]
    working = [row for row in rows if row.state == "ok"]
    may_fail = len(working) - quorum_of(engine, sum(row.state != "expelled" for row in rows))
    infos = await gather_all([host_info(row.address, client.network) for row in working if engine != "embedded"])
    return as_engine_counts(HostsState(engine, last.generation if last else 0, rows, may_fail), [*filter(None, infos)])


def as_engine_counts(state: HostsState, infos: Sequence[HostInfo]) -> HostsState:
    """Correct the ledger's list by what the running hosts say of their engine, which follows a change only later."""
    from dds.ledger.host_records import quorum_of
    from dds.primitives.ids import id_text

    rows, may_fail = state.hosts, state.may_fail
    if info := next((each for each in infos if each.may_fail is not None), None):
        holders = tuple(map(id_text, info.replicas))
        rows = [replace(row, has_replica=row.address.startswith(holders)) for row in rows]
        may_fail = min(may_fail, info.may_fail or 0)
    # Before the first change a home may list only some of the validators, and hosts that are none.
    for keys in {tuple(map(id_text, each.validators)) for each in infos if each.validators and state.generation}:
        voting = [row for row in rows if row.state == "ok" and row.address.startswith(keys)]
        rows = [
            replace(row, state="behind", problem=NOT_VOTING) if row.state == "ok" and row not in voting else row for row in rows
        ]
        may_fail = min(may_fail, max(0, len(voting) - quorum_of("abci", len(keys))))  # a removed host may still run
    return replace(state, hosts=rows, may_fail=may_fail)


def host_table(rows: Sequence[HostRow]) -> str:
    cells = [(row.address, "" if row.height is None else f"{row.height:,}", state_text(row)) for row in rows]
    if all(row.has_replica is None for row in rows):
        return table(("host", "height", "state"), cells, right=(1,))
    marked = [(*cell[:2], "yes" if row.has_replica else "no", cell[2]) for cell, row in zip(cells, rows, strict=True)]
    return table(("host", "height", "replica", "state"), marked, right=(1,))


def require_no_fork(rows: Sequence[HostRow]) -> None:
    from dds.ledger_client.heads import LedgerFork

    if forked := [row for row in rows if row.state == "forked"]:
        raise LedgerFork(forked[0].problem, hint=f"tell the operator of {forked[0].address}")


def check_ledger_hosts(config: ClientConfig | NodeConfig) -> Check:
    from dds.ledger_client.client import open_ledger

    async def survey() -> Check:
        async with open_ledger(config.ledger_access, network=config.network) as client:
            return await check_hosts(client, config)

    return run_async(survey())
