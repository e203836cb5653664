"""Which nodes are gone according to the ledger, and how much of the network recently went offline.

    late in epoch e      `hear` the record of e - 1: the audited nodes, and how many witnesses passed each
    once e + 1 began     read the entries of the nodes that are `wanted`, and `learn` from them

Only nodes that did not pass are read, so the cost of an epoch does not grow with the number of segments. All holders are read
once after a start, and after `down_epochs` without votes.

Decides which entries to read and which nodes count toward the outage brake. The ledger's rules decide which are gone.
Source: docs/spec/repair.md, "Automatic repair" and "The outage brake".
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from dds.ledger.danger import is_awaited
from dds.ledger.params import Params
from dds.ledger.quorums import is_judged, passes_needed, unreadable_in
from dds.ledger.records import EpochRecord, Node, NodeStatus, Standing
from dds.protocol.repair.health import Member, member_of
from dds.protocol.repair.policy import MASS_NODES_MIN, MASS_PPM, Policy, ppm

MEMBERS_MAX: Final = 1 << 17  # cached nodes, about 300 bytes each; beyond this the cache is cleared

NodeEntries = Mapping[int, tuple[Node | None, Standing | None]]  # by node number


@dataclass(slots=True)
class Absences:
    """One node's view of absent nodes, by ledger node number."""

    policy: Policy = field(default_factory=Policy)
    params: Params = field(default_factory=Params)
    members: dict[int, Member] = field(default_factory=dict)
    gone: dict[int, int] = field(default_factory=dict)  # replaceable nodes, with epochs missed in a row
    silent: dict[int, int] = field(default_factory=dict, kw_only=True)  # replaceable in an endangered segment; includes `gone`
    excused: set[int] = field(default_factory=set, kw_only=True)  # on an announced absence
    silent_ppm: int = 0  # the brake's input: the share of live nodes recently offline; 0 if they are few
    _wants_all: bool = True
    _deaf_epochs: int = 0  # consecutive epochs whose votes were missed
    _suspects: set[int] = field(default_factory=set)  # not known to have passed
    _failed: set[int] = field(default_factory=set)  # audited and did not pass, except those long gone
    _long_gone: set[int] = field(default_factory=set)  # offline for longer than the brake counts
    _passed: set[int] = field(default_factory=set)  # in the latest votes, which standings show an epoch later
    _live: int = 0  # the latest known number of passing nodes

    def hear(self, record: EpochRecord | None, params: Params) -> None:
        """Take in one epoch's votes. `record` is None if the epoch was already closed, which discards its votes."""
        if len(self.members) > MEMBERS_MAX:
            self.members = {}
        if record is None or not is_judged(record, params):
            self._deaf_epochs, self._passed = self._deaf_epochs + 1, set()
            self._wants_all |= self._deaf_epochs % max(1, params.down_epochs) == 0
            return
        needed = passes_needed(record, params)
        audited = {8 * at + bit for at, byte in enumerate(record.audited) if byte for bit in range(8) if byte >> bit & 1}
        passed = {number for number, votes in enumerate(record.passes) if votes >= needed} & audited
        passed -= unreadable_in(record)
        self._wants_all, self._deaf_epochs = False, 0
        self._suspects = set(range(record.node_count)) - passed
        self._long_gone &= audited - passed
        self._failed, self._passed, self._live = audited - passed - self._long_gone, passed, len(passed)

    def wanted(self, holders: AbstractSet[int]) -> list[int]:
        """The nodes whose entries `learn` needs now. `holders`: all nodes in the rows of this node's segments."""
        if self._wants_all:
            return sorted(holders)
        doubtful = {each for each in holders if each in self._suspects or each in self.silent or each not in self.members}
        return sorted(doubtful | self._failed if self._silent_ppm(len(self._failed)) >= MASS_PPM else doubtful)

    def learn(self, entries: NodeEntries, params: Params) -> None:
        """Take in the ledger's entries of the `wanted` nodes."""
        nodes = {number: node for number, (node, _) in entries.items() if node is not None}
        standings = {number: None if number in self._passed else standing for number, (_, standing) in entries.items()}
        missed = {number: 0 if standing is None else standing.missed_in_row for number, standing in standings.items()}
        self.params = params
        for number in self.silent.keys() & self.members.keys():
            self.members[number] = self.members[number]._replace(is_gone=False, is_silent=False)
        self.members |= {number: member_of(node, standings[number], params) for number, node in nodes.items()}
        self.silent = {number: missed[number] for number in nodes if self.members[number].is_silent}
        self.gone = {number: missed[number] for number in nodes if self.members[number].is_gone}

        active = (number for number in self.silent if nodes[number].status != NodeStatus.FAULTED)
        self.excused = {number for number in active if is_awaited(standings[number])}
        silent = {number for number in nodes if missed[number]}
        if self._wants_all:  # without votes, the holders are the sample of the network
            self._wants_all, self._failed, self._live = False, set(silent), len(nodes) - len(silent)
        if self._deaf_epochs:
            self._suspects -= nodes.keys()
        self._suspects |= silent

        window = self.policy.brake_epochs(params)
        self._long_gone |= {each for each, node in nodes.items() if missed[each] > window or node.status == NodeStatus.FAULTED}
        self._failed -= self._long_gone | self.excused
        self.silent_ppm = self._silent_ppm(len(self._failed & silent))

    def _silent_ppm(self, recent: int) -> int:
        return ppm(recent, recent + self._live) if recent >= MASS_NODES_MIN else 0
