"""Which nodes are gone, as the ledger has it: asked about the few that did not pass an epoch's audits, not about all.

    late in epoch e      the record of e - 1 says who had something to prove, and how many witnesses saw each prove it
    once e + 1 is there  the standings of those of them who hold something beside this node: who missed so many epochs that
                         others may take its place
    `down_epochs` unheard the standings of all who hold something beside it, once: a busy node comes late again and again

So a quiet epoch costs one request, however many segments and nodes there are. Decides whom to ask about. Does not decide who is
gone (the ledger's rules), nor what follows for a segment (protocol/lacking.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Final

from dds.ledger.facts import Key, was_audited
from dds.ledger.params import Params
from dds.ledger.records import CHAIN, EPOCHS, NODES, PARAMS, STANDINGS, EpochRecord, number_key
from dds.ledger.rules.witnesses import quorum
from dds.primitives.errors import UnavailableError
from dds.protocol.healing import ppm
from dds.protocol.lacking import Member, member_of
from dds.protocol.neighbours import Neighbours
from dds.runtime.ledger_watch import LedgerPort

MEMBERS_MAX: Final = 1 << 17  # nodes remembered, some 300 bytes each; beyond them all are asked for anew


@dataclass(slots=True)
class Absence:
    """Use `hear` and `look` in turn, epoch by epoch."""

    ledger: LedgerPort
    neighbours: Neighbours
    params: Params = field(default_factory=Params)
    silent_ppm: int = 0  # of the nodes that had something to prove in the last epoch that was heard of
    heard_epoch: int = -1  # the last one in which it asked
    missed: dict[int, int] = field(default_factory=dict)  # of those that are gone: epochs in a row
    _deaf_epochs: int = 0  # in a row, whose votes it came too late for or that had none
    _suspects: set[int] = field(default_factory=set)
    _members: dict[int, Member] = field(default_factory=dict)

    async def hear(self, epoch: int) -> None:
        """In `epoch`, once its witnesses have said what they saw in the one before.

        Raises:
            DDSError: the ledger cannot be asked.
        """
        if epoch < 1:
            return
        chain, params, record = await self.ledger.find_many([(CHAIN, b""), (PARAMS, b""), (EPOCHS, number_key(epoch - 1))])
        self.heard_epoch = epoch
        is_late = chain is None or chain.epoch > epoch or record is None  # the votes of a closed epoch are not kept
        if is_late or record.reported.bit_count() < quorum(params, len(record.committee)):
            self._deaf_epochs += 1
            if chain is not None and self._deaf_epochs % max(1, params.down_epochs) == 0:  # anybody may be gone by now
                self._suspects = await asyncio.to_thread(self.neighbours.among, range(chain.nodes))
            return
        self._deaf_epochs = 0
        needed = quorum(params, len(record.committee))
        audited = {number for number in range(record.node_count) if was_audited(record, number)}
        passed = set(_passed(record, needed))
        self.silent_ppm = ppm(len(audited - passed), len(audited))
        absent = set(range(record.node_count)) - (audited & passed)
        self._suspects = await asyncio.to_thread(self.neighbours.among, absent)

    async def look(self) -> set[int]:
        """Who is gone now of those that hold something beside this node. Raises as `hear` does."""
        chain, params = await self.ledger.find_many([(CHAIN, b""), (PARAMS, b"")])
        if chain is None or params is None:
            raise UnavailableError("the ledger has no genesis")
        self.params = params
        numbers = sorted(self._suspects)
        nodes: list[Key] = [(NODES, number_key(number)) for number in numbers]
        standings: list[Key] = [(STANDINGS, number_key(number)) for number in numbers]
        found = await self.ledger.find_many([*nodes, *standings]) if numbers else []
        self.missed = {}
        for number, node, standing in zip(numbers, found[: len(numbers)], found[len(numbers) :], strict=True):
            self._members[number] = member = member_of(node, standing, params)
            missed = 0 if standing is None else standing.missed_in_row
            if member.is_gone:
                self.missed[number] = missed
            elif self._deaf_epochs and not missed:
                self._suspects.discard(number)
        for number, member in self._members.items():  # who passes again is a suspect no longer
            if member.is_gone and number not in self.missed:
                self._members[number] = member._replace(is_gone=False)
        return set(self.missed)

    async def members(self, numbers: Collection[int]) -> dict[int, Member]:
        """What the ledger has of these nodes. Raises as `hear` does."""
        if len(self._members) > MEMBERS_MAX:
            self._members = {number: self._members[number] for number in self.missed}
        unknown = sorted(set(numbers) - self._members.keys())
        found = await self.ledger.find_many([(NODES, number_key(number)) for number in unknown]) if unknown else []
        self._members |= {number: member_of(node, None, self.params) for number, node in zip(unknown, found, strict=True)}
        return {number: self._members[number] for number in numbers}


def _passed(record: EpochRecord, needed: int) -> Iterator[int]:
    """As far as they are known; votes are a byte each."""
    return (number for number, votes in enumerate(record.passes) if votes >= needed)
