"""A client of three real ledger hosts that stop, hang, lag or fork."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from dds.apps.cli.ledgers.ledger_hosts import HostsState, as_engine_counts
from dds.client.checks.hosts import HostRow, graded, host_rows
from dds.engines.embedded import EmbeddedEngine
from dds.engines.outcome import BAD_NONCE, Outcome
from dds.engines.replica import Replica, outcomes
from dds.ledger.records import ACCOUNTS, Account
from dds.ledger_client.client import LedgerClient, open_ledger
from dds.ledger_client.heads import LedgerFork
from dds.ledger_client.outage import surviving_outages
from dds.ledger_host.host import LedgerHost
from dds.primitives.errors import PeerProtocolError, PeerUnreachable, UnavailableError
from dds.primitives.ids import id_text
from dds.primitives.keys import SigningKey
from dds.storage.homes.addresses import LedgerAccess
from dds.transport.dialling import Dialler
from dds.wire.ledger import Transfer
from dds.wire.ledger_api import open_head
from dds.wire.ledger_hosts import HostInfo
from tests.support.ledger.ledger_kit import ANNA, BERT, FUNDS, NETWORK, small_genesis

PAY = Transfer(BERT.public, 5)


class Member(EmbeddedEngine):
    """Replicates each block at once to the members in `group`; a test partitions them by changing it."""

    group: list[Member]
    problem = ""
    time_ms = 0
    loses_answers = False
    hangs: asyncio.Event | None = None

    async def start(self) -> None:
        """No blocks but those that a test submits."""

    async def stop(self) -> None:
        pass

    def sync_problem(self) -> str:
        return self.problem

    async def submit(self, raws: Sequence[bytes]) -> list[Outcome]:
        if not self.group:  # as a validator answers that has not seen the nonces before
            return [Outcome(0, BAD_NONCE, "too early") for _ in raws]
        for member in self.group:
            applied = member.replica.apply(member.replica.height + 1, self.time_ms, raws)
            member.replica.commit()
        if self.hangs is not None:
            await self.hangs.wait()
        if self.loses_answers:
            raise UnavailableError("no answer")
        return outcomes(self.replica.height, applied.results)


@dataclass
class Cluster:
    stack: AsyncExitStack
    members: list[Member]
    hosts: list[LedgerHost]
    running: list[AsyncExitStack]
    access: LedgerAccess

    async def client(self, *places: int, **changes: Any) -> LedgerClient:
        access = replace(self.access, hosts=tuple(self.access.hosts[at] for at in places or range(3)))
        return await self.stack.enter_async_context(open_ledger(replace(access, **changes), network=NETWORK))

    def isolate(self, place: int, *, forks: bool = False) -> None:
        member = self.members[place]
        member.group.remove(member)
        member.group = [member] if forks else []

    async def states(self) -> tuple[str, ...]:
        rows = await host_rows(await self.client(), self.access)
        return graded(rows).grade, *(row.state for row in rows)


@pytest.fixture
async def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Cluster]:
    monkeypatch.setattr("dds.ledger_client.failover.SEND_PAUSE_S", 0.001)
    monkeypatch.setattr("dds.ledger_client.survey.CATCH_UP_S", 0)
    monkeypatch.setattr("dds.ledger_client.reader.READ_HEDGE_S", 60)
    genesis = small_genesis()
    members = [Member(Replica.open(tmp_path / f"{at}.sqlite", genesis)) for at in range(3)]
    group = members.copy()
    for member in members:
        member.group = group
    hosts = [LedgerHost(SigningKey(bytes([at]) * 32), member, genesis) for at, member in enumerate(members)]
    async with AsyncExitStack() as stack:
        running = [await stack.enter_async_context(AsyncExitStack()) for _ in hosts]
        addresses = [f"{id_text(host.node_id)}@127.0.0.1:{await host.start(running[at])}" for at, host in enumerate(hosts)]
        yield Cluster(stack, members, hosts, running, LedgerAccess(tuple(addresses), members[0].replica.genesis_hash))


async def surveyed(client: LedgerClient) -> LedgerClient:
    await client.head()
    assert client.survey.task is not None
    await client.survey.task
    return client


async def test_further_hosts_cost_one_request_each_until_the_first_stops(cluster: Cluster) -> None:
    client = await surveyed(await cluster.client())
    await client.submit(ANNA, PAY)
    assert [client._peers.counters[host.node_id].requests for host in cluster.hosts] == [3, 1, 1]
    assert await cluster.states() == ("ok", "ok", "ok", "ok")
    cluster.isolate(0)
    await cluster.running[0].aclose()
    await client.submit(ANNA, PAY)
    assert await client.find(ACCOUNTS, ANNA.public) == Account(FUNDS - 10, 2)
    assert await cluster.states() == ("warn", "unreachable", "ok", "ok")


async def test_a_silent_first_host_is_not_waited_for(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    dial = Dialler.dial

    async def dropped(self: Dialler, node: Any, *rest: Any) -> Any:
        return await (asyncio.Future() if node == cluster.hosts[0].node_id else dial(self, node, *rest))

    monkeypatch.setattr(Dialler, "dial", dropped)
    monkeypatch.setattr("dds.ledger_client.reader.READ_HEDGE_S", 0.01)
    monkeypatch.setattr("dds.ledger_client.reader.READ_TIMEOUT_S", 86_400)
    client = await cluster.client()
    await client.submit(ANNA, PAY)
    assert client.host != cluster.hosts[0].node_id


async def test_a_host_that_hangs_after_applying_causes_no_second_payment(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dds.ledger_client.client.SUBMIT_HEDGE_S", 0.01)
    cluster.members[0].hangs = hangs = asyncio.Event()
    client = await cluster.client()
    done = await client.submit(ANNA, PAY)
    hangs.set()
    assert [event.delta for event in done.events] == [-5, 5]
    assert await client.find(ACCOUNTS, ANNA.public) == Account(FUNDS - 5, 1)


async def test_a_lagging_host_is_not_asked_what_became_of_a_transaction(cluster: Cluster) -> None:
    client = await surveyed(await cluster.client(1, 0, 2))
    cluster.isolate(0)
    await client.submit(ANNA, PAY)
    cluster.members[1].loses_answers = True
    await client.submit(ANNA, PAY)
    assert await client.find(ACCOUNTS, ANNA.public) == Account(FUNDS - 10, 2)
    assert "dds_ledger_txs_total{" not in cluster.hosts[0].metrics.render()
    assert await cluster.states() == ("warn", "behind", "ok", "ok")
    assert (await (await surveyed(await cluster.client())).head()).height == 2


async def test_a_host_without_quorum_is_read_only_if_no_other_has_one(cluster: Cluster) -> None:
    cluster.isolate(0)
    await (await cluster.client(1)).submit(ANNA, PAY)
    cluster.members[0].problem = "no quorum"
    assert (await (await cluster.client()).head()).height == 1
    for member in cluster.members:
        member.problem = "no quorum"
    assert await (await cluster.client()).find(ACCOUNTS, ANNA.public) is not None
    assert await cluster.states() == ("fail", "behind", "behind", "behind")


@pytest.mark.parametrize("forked_blocks", [1, 2, 3])
async def test_a_fork_is_an_alarm_and_only_a_majority_goes_on(cluster: Cluster, forked_blocks: int) -> None:
    cluster.isolate(0, forks=True)
    for place, amount in [(0, 1)] * forked_blocks + [(1, 5)] * 2:
        await (await cluster.client(place)).submit(ANNA, Transfer(BERT.public, amount))
    of_three = await surveyed(await cluster.client())
    assert await of_three.find(ACCOUNTS, ANNA.public) == Account(FUNDS - 10, 2)
    assert of_three.signers == {host.node_id for host in cluster.hosts[1:]}
    assert await cluster.states() == ("fail", "forked", "ok", "ok")
    of_two = await surveyed(await cluster.client(0, 1))
    with pytest.raises(LedgerFork, match="FORKED"):
        await of_two.submit(ANNA, PAY)


async def test_only_a_majority_without_a_seen_block_is_a_rollback(cluster: Cluster) -> None:
    cluster.isolate(0)
    cluster.isolate(1)
    running = await cluster.client(2, 0, 1)
    for _ in range(3):
        await running.submit(ANNA, PAY)
    seen = await running.head()
    await cluster.running[2].aclose()
    with pytest.raises(UnavailableError, match="lags"):  # two hosts merely lag
        await (await cluster.client()).head_since(seen)
    for place, member in enumerate(cluster.members[:2]):  # each goes on from the old state, as after a restore
        member.group, member.time_ms = [member], seen.time_ms + 1
        await (await cluster.client(place)).submit(ANNA, PAY)
        assert await (await cluster.client()).survey.has_lost(seen) == bool(place)
    assert (await (await cluster.client()).head_since(seen))[1]
    assert (await running.head()).height == 1 and running.rollbacks == 1


async def test_a_node_that_a_rollback_has_removed_is_an_error_of_ours(cluster: Cluster) -> None:
    with pytest.raises(UnavailableError, match="no longer has a node"):
        await (await cluster.client()).node_ids([999])


async def test_heads_count_from_any_configured_host_with_the_pinned_genesis(cluster: Cluster) -> None:
    signed = cluster.hosts[2].signed_head()
    head, signer = open_head(signed, NETWORK)
    client, unaware, pinned = await cluster.client(), await cluster.client(0, 1), await cluster.client(genesis=bytes(32))
    assert client.past_head(signed) == head
    assert [each.trusts(signer, head) for each in (client, unaware, pinned)] == [True, False, False]
    for request in (pinned.head(), pinned.events(), pinned.submit(ANNA, PAY)):
        with pytest.raises(PeerProtocolError, match="genesis differs"):
            await request


@pytest.mark.parametrize("fault", [TimeoutError(), OSError(errno.ENETUNREACH, "down"), OSError(errno.ECONNREFUSED, "refused")])
async def test_a_put_waits_for_its_link_but_not_for_a_host_that_refuses(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, fault: OSError
) -> None:
    dial, faults = Dialler.dial, [fault] * 30

    async def failing(*arguments: Any) -> Any:
        if faults:
            raise faults.pop()
        return await dial(*arguments)

    monkeypatch.setattr(Dialler, "dial", failing)
    monkeypatch.setattr("dds.transport.presence.PROBE_INTERVAL_S", 0.001)
    client = await cluster.client(0)
    with pytest.raises(PeerUnreachable):
        await client.head()
    with surviving_outages():
        (result,) = await asyncio.gather(client.submit(ANNA, PAY), return_exceptions=True)
    assert isinstance(result, Exception) == (fault.errno == errno.ECONNREFUSED)


@pytest.mark.parametrize(
    ("validators", "states", "may_fail"),
    [
        (["abcd"], "ok ok ok ok", 1),
        (["abc"], "ok ok ok behind", 0),  # d replaces an expelled host
        (["abcx"], "ok ok ok behind", 0),  # d replaces x
        (["abcd", "abc"], "ok ok ok behind", 0),  # one host lacks the last block of the earlier validators
        (["abcdx"], "ok ok ok ok", 0),  # x was removed
        (["abxy"], "ok ok behind behind", 0),
    ],
)
def test_a_change_of_validators_counts_only_once_cometbft_has_applied_it(validators, states, may_fail):
    listed = HostsState("abci", 2, [HostRow(f"{id_text(bytes([name]) * 32)}@h:1", "ok", 18, "") for name in b"abcd"], 1)
    infos = [HostInfo(validators=tuple(name.encode() * 32 for name in each)) for each in validators]
    found = as_engine_counts(listed, infos)
    assert ([row.state for row in found.hosts], found.may_fail) == (states.split(), may_fail)
