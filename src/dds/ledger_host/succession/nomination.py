"""Replaces dead hosts: rebuilds the ledger, collects the operators' signatures, and makes the first block.

    ledger/nomination          the proposed change, with the signatures so far
    ledger/nominated.sqlite    the state that it continues from; it becomes ledger.sqlite with the appointment

Source: docs/spec/hosts.md, "An appointment".
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import closing
from typing import Final

from msgspec.structs import replace

from dds.engines.replica import Replica
from dds.ledger.genesis import genesis_bytes, hash_of
from dds.ledger.host_records import Hosting, digest_of, endorsers
from dds.ledger.records import HOSTING
from dds.ledger_client.following import HostFollower
from dds.ledger_client.rebuilding import Report, rebuild
from dds.ledger_host.members import Member
from dds.ledger_host.roster import Roster, changes_in, entry_of
from dds.ledger_host.succession.state import set_store_aside
from dds.primitives.errors import ConfigError, FormatError, InputError, IntegrityError, NotFoundError
from dds.primitives.units import KIB
from dds.protocol.host_chain import LAPSE_MS, PROVEN, base_of, is_proven, rank
from dds.runtime.logs import event
from dds.runtime.tasks import finished
from dds.storage.disk.fileops import FileOps, disk_errors, write_atomic
from dds.storage.homes.addresses import parse_node_address
from dds.storage.ledger_state.ledger_home import LedgerHome
from dds.transport.routes import Request, Response, Route, message_response, rpc_route
from dds.wire.codec import decode, encode
from dds.wire.ledger import AppointHost, Endorsement, EngineName, HostChange, HostSet
from dds.wire.ledger_api import EntriesReply, ProvenEntry, open_head
from dds.wire.ledger_hosts import NOMINATION_PATH, OFFER_BYTES_MAX, Nomination

NOMINATED_NAME: Final = "nominated.sqlite"

_log: Final = logging.getLogger("dds.ledger.hosts")


async def nominate(files: LedgerHome, follower: HostFollower, own: Member, now_ms: int, report: Report) -> Nomination:
    """Prepare this machine to be appointed. No daemon may be running in `files`.

    Raises:
        UnavailableError: no node has a usable copy.
    """
    files.nomination_file.unlink(missing_ok=True)
    path, network = files.root / NOMINATED_NAME, follower.trust.network
    genesis, signed = await rebuild(follower, path, report)
    if files.genesis_file.exists() and files.genesis() != genesis:
        raise ConfigError(f"{files.root} already contains a different ledger", hint="give the new one a home of its own")
    head, _ = open_head(signed, network)
    with closing(Replica.open(path, genesis)) as replica:
        changes, proven = changes_in(replica.get), replica.prove_many([table.key() for table, _ in PROVEN])
        if own.node_id in (replica.find(HOSTING) or Hosting()).expelled:
            raise ConfigError("this host was expelled for signing twice", hint=f"move {files.root} away, to get a new key")
    if not changes:
        founders = {key: Member(key, host, port) for key, host, port in map(parse_node_address, follower.configured_hosts)}
        engine: EngineName = "nats" if head.engine == "nats" else "abci" if head.engine == "abci" else "embedded"
        changes = [
            HostChange(HostSet(hash_of(genesis), 0, 0, b"", engine, tuple(entry_of(founders[key]) for key in sorted(founders))))
        ]
    before, appointed_ms = changes[-1], max(now_ms, head.time_ms + 1, rank(follower.changes)[0] + 1)
    hosts = HostSet(
        hash_of(genesis), before.hosts.generation + 1, appointed_ms, digest_of(before), "embedded", (entry_of(own),)
    )
    base = encode(EntriesReply(signed, [ProvenEntry(*each) for each in proven.entries]))
    nomination = Nomination((*changes, HostChange(hosts, head.height + 1, (), base)))
    base_of(nomination.changes[-1], before, network)
    if not files.genesis_file.exists():
        write_atomic(files.standby_file, b"")
        write_atomic(files.genesis_file, genesis_bytes(genesis))
    write_atomic(files.nomination_file, encode(nomination))
    return nomination


def open_nomination(roster: Roster) -> Nomination | None:
    """This machine's nomination, unless a later appointment has made it void."""
    try:
        found = decode(roster.files.nomination_file.read_bytes(), Nomination, max_bytes=OFFER_BYTES_MAX)
    except FileNotFoundError, FormatError:
        return None
    return found if rank(found.changes) > rank(roster.follower.changes) else None


class Nominee:
    def __init__(self, roster: Roster) -> None:
        self._roster, self._nomination = roster, open_nomination(roster)
        self._signed = asyncio.Event()

    def routes(self) -> list[Route]:
        async def get(_request: Request) -> Response:
            return message_response(self._open())

        return [
            Route("GET", NOMINATION_PATH, get, max_reply_bytes=OFFER_BYTES_MAX),
            rpc_route(NOMINATION_PATH, Endorsement, self._add, max_body_bytes=KIB, max_reply_bytes=OFFER_BYTES_MAX),
        ]

    def _open(self) -> Nomination:
        if self._nomination is None or rank(self._nomination.changes) <= rank(self._roster.follower.changes):
            raise NotFoundError("this machine is not waiting to be appointed")
        return self._nomination

    async def _add(self, _request: Request, signed: Endorsement) -> Nomination:
        *before, change = self._open().changes
        network = self._roster.network
        if not endorsers(replace(change, endorsements=(signed,)), network):
            raise IntegrityError("the signature is for another appointment")
        is_own = signed.key == self._roster.key.public  # its own operator starts it without a majority
        if not is_own and not (voters := base_of(change, before[-1], network).voters).bond_of(voters.signed_by([signed.key])):
            raise InputError("only a bonded operator that has a node can appoint a host")
        others = (each for each in change.endorsements if each.key != signed.key)
        nomination = Nomination((*before, replace(change, endorsements=(*others, signed))))
        write_atomic(self._roster.files.nomination_file, encode(nomination))
        self._nomination = nomination
        self._signed.set()
        return nomination

    def lapse(self) -> None:
        """Give up if the ledger has run on: members would no longer follow."""
        seen, found = self._roster.follower.trust.voters, self._nomination
        if seen is not None and found is not None and seen.head.time_ms > rank(found.changes)[0] + LAPSE_MS:
            self._nomination = None
            self._roster.files.nomination_file.unlink(missing_ok=True)

    async def until_appointed(self) -> None:
        """Return when two thirds of the votes or this host have signed, and the appointment is in this host's state."""
        roster = self._roster
        while not self._is_complete():
            await self._signed.wait()
            self._signed.clear()
        nomination = self._open()
        await finished(asyncio.to_thread(self._begin, nomination))
        roster.follower.adopt(nomination.changes)
        roster.files.nomination_file.unlink()
        event(_log, logging.WARNING, "appointed by the operators", first_height=nomination.changes[-1].first_height)

    def _is_complete(self) -> bool:
        found = self._nomination
        is_open = found is not None and rank(found.changes) > rank(self._roster.follower.changes)
        return found is not None and is_open and is_proven(found.changes, self._roster.network, found.changes)

    def _begin(self, nomination: Nomination) -> None:
        """Safe to repeat after a crash: once the file is in place, the daemon reads the appointment from it."""
        files, change = self._roster.files, nomination.changes[-1]
        path = files.root / NOMINATED_NAME
        with closing(Replica.open(path, files.genesis())) as replica:
            if replica.height == change.first_height - 1:
                body = AppointHost(change, nomination.changes[0].hosts)
                (result,) = replica.apply(change.first_height, replica.time_ms, [], own=[body]).results
                if not result.ok:
                    raise IntegrityError(f"the ledger refuses the appointment: {result.message}")
                replica.commit()
            if replica.height == change.first_height:  # only now: an epoch's end could have changed the voters
                replica.apply(replica.height + 1, change.hosts.appointed_ms, [])
                replica.commit()
            if replica.height != change.first_height + 1:
                raise ConfigError(f"{path} is not the nominated state", hint="run 'dds ledger appoint --self' again")
        set_store_aside(files)
        with disk_errors(f"writing {files.store_file}"):
            path.replace(files.store_file)
            FileOps().sync_directory(files.root)
