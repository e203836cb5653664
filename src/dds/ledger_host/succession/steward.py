"""A serving host's part in changes of the hosts: it follows the ballot in its own state, reports that it is ready, signs what
is decided, and notices when it must stop.

Source: docs/spec/hosts.md, "A vote".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from dds.engines.embedded import EmbeddedEngine
from dds.engines.port import Engine
from dds.ledger.host_records import Ballot, Hosting, Proposal, Voters, endorse, starts_engine
from dds.ledger.records import ACCOUNTS, BALLOT, CHAIN, HOSTING, VOTERS, Account, Chain
from dds.ledger_client.client import open_ledger
from dds.ledger_host.host import LedgerHost
from dds.ledger_host.roster import Joining, Roster, changes_in
from dds.ledger_host.succession.readiness import Readiness
from dds.primitives.errors import DDSError
from dds.protocol.host_chain import open_voters
from dds.runtime.logs import event
from dds.runtime.tasks import cancel_all, wait_for_event
from dds.storage.homes.addresses import LedgerAccess
from dds.wire.ledger import AnyBody, HandOverHosts, HostChange, HostReady, sign_tx

CHECK_S: Final = 1.0
LOOK_S_MIN: Final = 1.0  # until the next exchange with nodes, after a start or a change; doubled each time
LOOK_S_MAX: Final = 60.0

_log: Final = logging.getLogger("dds.ledger.hosts")


class Steward:
    """`problem` says why this host holds up an approved proposal."""

    def __init__(self, roster: Roster, readiness: Readiness) -> None:
        self._roster, self._readiness = roster, readiness
        self.problem = ""

    async def serve(self, host: LedgerHost, is_ready: Callable[[], Awaitable[bool]]) -> None:
        """Return when this machine is no longer part of the run of the engine that it serves.

        `is_ready`: whether the engine can do without a present host, with this one in its place.
        """
        roster, engine, instance, height = self._roster, host.engine, self._roster.instance.name, -1
        gossip = asyncio.create_task(self._gossip(host))
        try:
            while roster.instance.name == instance and (roster.is_host or roster.is_joining):
                if engine.replica.height != height:
                    height = engine.replica.height
                    await host.cosign(host.signed_head())  # now, so that it can still be read if the other hosts fail
                try:
                    await self._step(engine, is_ready)
                    self.problem = ""
                except DDSError as error:
                    if error.message != self.problem:
                        event(_log, logging.WARNING, "this host is not ready for the proposed change", error=error)
                    self.problem = error.message
                await asyncio.sleep(CHECK_S)
        finally:
            await cancel_all([gossip])

    async def _gossip(self, host: LedgerHost) -> None:
        """Tell nodes of a change, and hear from them if the operators have replaced this host."""
        follower, changed, pause_s = self._roster.follower, asyncio.Event(), LOOK_S_MIN
        follower.on_change = changed.set
        while True:
            await wait_for_event(changed, pause_s)
            pause_s = LOOK_S_MIN if changed.is_set() else min(2 * pause_s, LOOK_S_MAX)
            changed.clear()
            if follower.nodes():
                follower.remember(open_voters(await host.proven_voters(), self._roster.network))
                await follower.look(tell=True)

    async def _step(self, engine: Engine, is_ready: Callable[[], Awaitable[bool]]) -> None:
        roster, replica = self._roster, engine.replica
        height, proposals = replica.height, (replica.find(BALLOT) or Ballot()).open_in(replica.epoch)
        # After the ballot, which a change empties: a new host must see one of the two.
        present = (replica.find(HOSTING) or Hosting()).present
        if present is not None and (not roster.follower.changes or present != roster.changes[-1].hosts):
            roster.follower.adopt(changes_in(replica.get))
        if roster.joining is not None and height < roster.joining.seen_height:
            return
        voters = replica.find(VOTERS) or Voters() if proposals else Voters()
        approved = next((each for each in proposals if each.is_decided or voters.approve(each, replica.epoch)), None)
        if approved is not None and not roster.is_present(approved.before):
            approved = None  # this host lags, or the proposal names other founders
        is_joined = approved is not None and not starts_engine(approved.before, approved.hosts)
        roster.joining = Joining(approved.before, approved.hosts, 0) if approved and is_joined else None
        if approved is not None and not engine.sync_problem():
            await self._take_part(engine, approved, is_ready)

    async def _take_part(self, engine: Engine, proposal: Proposal, is_ready: Callable[[], Awaitable[bool]]) -> None:
        roster, own = self._roster, self._roster.key.public
        is_start = starts_engine(proposal.before, proposal.hosts)
        if not proposal.is_decided:
            self._readiness.note(proposal)
            if own in proposal.ready or own not in proposal.hosts.keys | proposal.before.keys:
                return
            if is_start and own in proposal.hosts.keys:
                await self._readiness.prepare(proposal)
            if is_start or own not in proposal.newcomers or await is_ready():
                await self._send(engine, HostReady(proposal.identifier))
        elif own in proposal.before.keys and all(each.key != own for each in proposal.endorsements):

            def hand_over(first_height: int) -> HandOverHosts:
                signed = endorse(roster.key, roster.network, HostChange(proposal.hosts, first_height))
                return HandOverHosts(proposal.identifier, first_height, signed.signature)

            if is_start:
                assert isinstance(engine, EmbeddedEngine), "only a single host hands over to another engine"
                await engine.hand_over(lambda height: self._signed(engine, hand_over(height + 1)))
            else:
                await self._send(engine, hand_over(0))

    async def _send(self, engine: Engine, body: AnyBody) -> None:
        """A refusal needs no answer: the next step sees the ballot as it is."""
        roster = self._roster
        if roster.is_host:
            await engine.submit([self._signed(engine, body)])
            return
        access = LedgerAccess(tuple(map(str, roster.hosts)), engine.replica.genesis_hash)
        async with open_ledger(access, network=roster.network) as ledger:
            await ledger.submit_many(roster.key, [body])

    def _signed(self, engine: Engine, body: AnyBody) -> bytes:
        key, replica = self._roster.key, engine.replica
        account, chain = replica.find(ACCOUNTS, key.public) or Account(), replica.find(CHAIN) or Chain()
        return sign_tx(key, chain.network, account.nonce, body)
