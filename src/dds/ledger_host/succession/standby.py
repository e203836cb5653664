"""A ledger daemon that is no host: a candidate, a nominee, or a host that was replaced.

It refuses ledger requests, points to the present hosts, and waits until a proposal or an appointment makes it one.
Source: docs/spec/hosts.md.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from dds.ledger.genesis import genesis_bytes
from dds.ledger.host_records import Ballot, Hosting, Proposal, Voters, digest_of, starts_engine
from dds.ledger.records import BALLOT, HOSTING, VOTERS
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.following import contacts_in
from dds.ledger_host.roster import Joining, Roster, no_genesis, run_name
from dds.ledger_host.succession.nomination import Nominee, open_nomination
from dds.ledger_host.succession.readiness import Readiness
from dds.ledger_host.succession.state import fetch_first_state
from dds.primitives.errors import DDSError
from dds.runtime.checkpoint_routes import checkpoint_routes
from dds.runtime.logs import event
from dds.runtime.tasks import cancel_all
from dds.storage.disk.fileops import write_atomic
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from dds.transport.client import PeerClient
from dds.transport.routes import Request, Response, Route, message_response, refusal
from dds.wire.ledger import HostReady
from dds.wire.ledger_api import MESSAGE_CHARS_MAX, SUBMIT_BYTES_MAX
from dds.wire.ledger_hosts import HOST_PATH, HOSTS_CHANGED, HOSTS_PATH, OFFER_BYTES_MAX, HostInfo

POLL_S: Final = 2.0
GONE: Final = 410
REFUSED_GETS: Final = ("/v1/ledger/head", "/v1/ledger/heads/{height}", "/v1/ledger/blocks/{height}", "/v1/ledger/log/{after}")
REFUSED_POSTS: Final = ("/v1/ledger/txs", "/v1/ledger/entries", "/v1/ledger/events", "/v1/ledger/checkpoints")

_log: Final = logging.getLogger("dds.ledger.hosts")


class Standby:
    def __init__(self, roster: Roster, readiness: Readiness, problem: str = "") -> None:
        self._roster, self._readiness = roster, readiness
        self._nominee = Nominee(roster)
        self._problem = problem

    def routes(self) -> list[Route]:
        roster = self._roster

        async def offer(_request: Request) -> Response:
            return message_response(roster.follower.offer())

        async def info(_request: Request) -> Response:
            return message_response(HostInfo(problem=self._problem[:MESSAGE_CHARS_MAX]))

        async def refuse(_request: Request) -> Response:
            return refusal(GONE, HOSTS_CHANGED, "this machine is not a host of the ledger now")

        async def genesis(_request: Request) -> Response:
            return Response(200, await asyncio.to_thread(lambda: genesis_bytes(roster.files.genesis())))

        return [
            Route("GET", HOSTS_PATH, offer, max_reply_bytes=OFFER_BYTES_MAX),
            Route("GET", HOST_PATH, info),
            Route("GET", "/v1/ledger/genesis", genesis),
            *checkpoint_routes(lambda: CheckpointDirectory(roster.files.checkpoints_dir), roster.network),
            *self._nominee.routes(),
            self._readiness.route(),
            *(Route("GET", path, refuse) for path in REFUSED_GETS),
            *(Route("POST", path, refuse, SUBMIT_BYTES_MAX) for path in REFUSED_POSTS),
        ]

    async def wait(self) -> None:
        """Return when this machine is a host, or is to follow the engine until it is one."""
        tasks = [asyncio.create_task(self._watch()), asyncio.create_task(self._nominee.until_appointed())]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            done.pop().result()
        finally:
            await cancel_all(tasks)

    async def _watch(self) -> None:
        roster = self._roster
        async with PeerClient(None, network=roster.network) as peers:
            ledger = LedgerClient(
                peers, *contacts_in(roster.follower.hosts), network=roster.network, genesis=roster.access.genesis
            )
            ledger.follow(roster.follower)
            try:
                while True:
                    try:
                        if await self._step(ledger):
                            return
                        self._problem = ""
                    except DDSError as error:
                        if error.message != self._problem:
                            event(_log, logging.WARNING, "standing by", error=error)
                        self._problem = error.message + (f" ({error.hint})" if error.hint else "")
                    await asyncio.sleep(POLL_S)
            finally:
                roster.follower.on_change = lambda: None
                await ledger.survey.stop()

    async def _step(self, ledger: LedgerClient) -> bool:
        roster = self._roster
        if open_nomination(roster):  # also if it is one of the hosts that it is to replace
            await roster.follower.look_if_due()
            self._nominee.lapse()
            return False
        if not roster.is_host:
            await self._follow_ballot(ledger)
        if roster.is_host:
            if roster.engine == "embedded" and not roster.files.genesis_file.exists():  # it has served, and lost its disk
                raise no_genesis(roster.files)
            await self._have_genesis(ledger)
            if roster.engine == "embedded" and not await asyncio.to_thread(roster.has_state):
                await fetch_first_state(roster)
        return roster.is_host or roster.is_joining

    async def _follow_ballot(self, ledger: LedgerClient) -> None:
        roster = self._roster
        hosting, ballot = await ledger.find_many([(HOSTING, b""), (BALLOT, b"")])
        known = roster.follower.changes
        if (hosting or Hosting()).digest != (digest_of(known[-1]) if known else b""):
            await roster.follower.look_if_due(is_urgent=True)
            return
        epoch = (await ledger.newest_head()).epoch
        naming = [each for each in (ballot or Ballot()).open_in(epoch) if roster.key.public in each.newcomers]
        voters = await ledger.find(VOTERS) or Voters() if naming else Voters()
        for proposal in naming:
            if proposal.is_decided or voters.approve(proposal, epoch):
                await self._take_part(ledger, proposal)

    async def _take_part(self, ledger: LedgerClient, proposal: Proposal) -> None:
        roster = self._roster
        await self._have_genesis(ledger)
        await self._readiness.prepare(proposal)
        if not starts_engine(proposal.before, proposal.hosts):
            roster.joining = Joining(proposal.before, proposal.hosts, (await ledger.head()).height)
        elif roster.key.public not in proposal.ready:
            write_atomic(roster.files.standby_file, run_name(proposal.hosts).encode())
            await ledger.submit(roster.key, HostReady(proposal.identifier))

    async def _have_genesis(self, ledger: LedgerClient) -> None:
        files = self._roster.files
        if not files.genesis_file.exists():
            raw = genesis_bytes(await ledger.genesis())
            write_atomic(files.standby_file, b"")
            write_atomic(files.genesis_file, raw)
