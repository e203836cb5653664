"""A witness dials storage nodes, and tells the ledger if one answers elsewhere than the ledger says.

protocol/locating.py chooses the nodes and what is worth a report. Source: docs/spec/locations.md, "Observing".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from dds.ledger.location_records import LocationVote, Survey
from dds.ledger.locations import Located, located, with_database
from dds.ledger.params import Params
from dds.ledger.records import EPOCHS, LOCATION_VOTES, NODES, NUMBERS, PARAMS, STANDINGS, SURVEY, Standing, number_key
from dds.ledger_client.epoch_worker import EpochWorker
from dds.ledger_client.watch import EpochClock, LedgerPort
from dds.node.part import Part
from dds.node.peers.address_lookup import Learn, dialable
from dds.placement.subnet import IP, UNOBSERVED, subnet_label, subnet_start
from dds.primitives.errors import ConfigError
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.protocol.addresses import Address, parse_ip, telling_first
from dds.protocol.locating import Schedule, is_its_turn, is_news, needs_location
from dds.runtime.logs import event
from dds.runtime.tasks import gather_all
from dds.runtime.workers import Worker
from dds.storage.node_state.address_database import AddressDatabase
from dds.transport.answering import AddressFinder
from dds.wire.ledger import SIGHTINGS_MAX, ReportLocations, Sighting

BEGIN_PART: Final = 0.25  # of the epoch: after the first audit answers
DIALS_AT_ONCE: Final = 32

CalledFrom = Callable[[NodeID], Sequence[str] | None]  # as `Callers.of_relayed`

_log: Final = logging.getLogger("dds.witness")


class _Subject(NamedTuple):
    number: int
    node_id: NodeID
    before: Located
    standing: Standing | None


class Locator(Part):
    """`learn` makes a node's addresses known to `addresses_of`."""

    def __init__(
        self,
        key: SigningKey,
        ledger: LedgerPort,
        learn: Learn,
        addresses_of: Callable[[NodeID], Sequence[Address]],
        database: AddressDatabase,
        called_from: CalledFrom = lambda node: None,
    ) -> None:
        self._called_from = called_from
        self._key, self._ledger, self._learn, self._addresses_of, self._database = key, ledger, learn, addresses_of, database
        self._schedule, self._finder = Schedule(), AddressFinder()
        self._published: dict[int, tuple[NodeID, Sequence[Address]]] = {}  # when each node's entry was last read
        self._reported: set[int] = set()  # in reports that the ledger has not confirmed
        self._room = asyncio.Semaphore(DIALS_AT_ONCE)

    def jobs(self) -> Mapping[str, Worker]:
        return {"locations": EpochWorker(EpochClock(self._ledger), self.observe, at=BEGIN_PART)}

    async def observe(self, epoch: int) -> None:
        """Do this epoch's work, if the node is on its committee. Raises DDSError if the ledger is unreachable or refuses."""
        keys = (EPOCHS, number_key(epoch)), (NUMBERS, self._key.public), (SURVEY, b"")
        record, own, survey = await self._ledger.find_many(keys)
        if record is None or own is None or own.number not in record.committee:
            return
        subjects = await self._subjects(record.node_count, epoch, survey)
        starts = await gather_all([self._subnet_of(each.node_id) for each in subjects])
        digest, regions = await asyncio.to_thread(self._regions, survey, [each for each in starts if each is not None])
        news = []
        for subject, start in zip(subjects, starts, strict=True):
            subnet, region = (None, None) if start is None else (subnet_label(start), regions.get(start))
            vote = LocationVote(own.number, subnet or UNOBSERVED, region or "")
            if is_news(subject.before, vote, subject.standing, record.committee):
                news.append(Sighting(subject.number, subnet, region))
            is_settled = vote.subnet == subject.before.subnet != UNOBSERVED  # or one failed dial would count for a day
            self._schedule.note(subject.number, is_open=not is_settled)
        self._reported = {each.node for each in news}
        has_other_database = survey is not None and with_database(survey, own.number, digest, record.committee) != survey
        for at in range(0, max(len(news), has_other_database), SIGHTINGS_MAX):
            await self._ledger.submit(self._key, ReportLocations(digest, news[at : at + SIGHTINGS_MAX]))
        self._reported = set()

    async def _subjects(self, node_count: int, epoch: int, survey: Survey | None) -> list[_Subject]:
        """The nodes to dial. Those whose addresses this witness does not know wait for the next epoch."""
        moved = {number for number, (node, before) in self._published.items() if self._has_moved(node, before)}
        moved |= self._reported
        if not (due := self._schedule.due(node_count, epoch, moved)):
            return []
        keys = [(table, number_key(number)) for number in due for table in (NODES, STANDINGS, LOCATION_VOTES)]
        *found, params = await self._ledger.find_many([*keys, (PARAMS, b"")])
        assert isinstance(params, Params)
        wanted = []
        for number, node, standing, votes in zip(due, found[::3], found[1::3], found[2::3], strict=True):
            if node is None or not needs_location(node, standing, params):
                self._schedule.note(number, is_open=False)
                self._published.pop(number, None)
                continue
            before = located(node, votes, survey)
            self._published.setdefault(number, (NodeID(node.node_id), self._whereabouts(NodeID(node.node_id))))
            is_open = before.subnet == UNOBSERVED or bool(before.votes) or number in moved or is_its_turn(number, epoch)
            self._schedule.note(number, is_open=is_open)
            wanted += [_Subject(number, NodeID(node.node_id), before, standing)] if is_open else []
        known = set(await dialable(self._learn, [each.node_id for each in wanted]))
        self._published |= {each.number: (each.node_id, self._whereabouts(each.node_id)) for each in wanted}
        # A relayed node that has not called this witness lately is not known to be anywhere, or nowhere.
        return [each for each in wanted if each.node_id in known and self._called_from(each.node_id) != []]

    def _whereabouts(self, node: NodeID) -> Sequence[Address]:
        return [*self._addresses_of(node), *((host, 0) for host in self._called_from(node) or ())]

    def _has_moved(self, node: NodeID, before: Sequence[Address]) -> bool:
        return bool(before) and self._whereabouts(node) != before

    async def _subnet_of(self, node: NodeID) -> IP | None:
        """The first address of the subnet in which the node answers or, if it is relayed, from which it calls."""
        if called_from := self._called_from(node):
            host: str | None = next((each for each, _ in telling_first((each, 0) for each in called_from)), None)
        else:
            async with self._room:
                host = await self._finder.answering(node, self._addresses_of(node))
        return None if host is None or (address := parse_ip(host)) is None else subnet_start(address)

    def _regions(self, survey: Survey | None, starts: Sequence[IP]) -> tuple[bytes, dict[IP, str]]:
        """The hash of this witness's address database and, if that is the network's, the regions of these subnets."""
        named = b"" if survey is None else survey.database
        try:
            digest = self._database.digest()
            if named and digest != named:
                event(
                    _log, logging.WARNING, "install the network's address database", at=self._database.path, sha256=named.hex()
                )
            return digest, self._database.regions(starts) if named and digest == named else {}
        except ConfigError as error:
            event(_log, logging.ERROR, "the address database is not used", error=error)
            return b"", {}
