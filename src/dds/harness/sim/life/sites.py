"""A storage node of a simulated life: what lies on its disk, what it says it has, and what is wrong with it.

Decides how a fault shows: who asks a node that is cut off waits in vain, a lying one gives other bytes than it was given. Knows
neither the ledger nor time.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from random import Random
from typing import NamedTuple

from dds.erasure.fragment_tree import matches_record
from dds.harness.sim.life.contents import Encoding, Share
from dds.harness.sim.nodes import Fault, SimNode
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.letting_go import Noted


class Lie(Enum):
    NONE = "honest"
    FORGETS = "keeps nothing of what it signed for"
    SPOILS = "gives readers other bytes"


class Disk(NamedTuple):
    """What lies on one."""

    shares: dict[Share, bytes]
    trash: dict[Share, tuple[bytes, int]]
    manifests: dict[SegmentID, bytes]


@dataclass(slots=True)
class Site:
    """`shares`: held and announced. `trash`: let go, still there and read by who knows of it, with the epoch since when."""

    number: int
    key: SigningKey
    region: str
    operator: str
    role: str
    is_up: bool = True
    is_cut: bool = False  # it reaches its like, and nobody else
    is_gone: bool = False  # it never comes back
    is_full: bool = False  # it takes nothing new
    is_leaving: bool = False  # its operator wants to be rid of it
    is_unsure: bool = False  # its disk is not there: it says nothing of losses before its operator does
    lie: Lie = Lie.NONE
    is_liar: bool = False  # it lied once
    blameless: bool = True  # nothing was ever wrong with it
    answered_epoch: int = 0
    shares: dict[Share, bytes] = field(default_factory=dict)
    manifests: dict[SegmentID, bytes] = field(default_factory=dict)  # by what they name
    trash: dict[Share, tuple[bytes, int]] = field(default_factory=dict)
    noted: dict[Share, Noted] = field(default_factory=dict)
    promised: dict[Share, set[bytes]] = field(default_factory=dict)  # committed for reservations that may be open
    seen_epoch: int = -1  # the ledger's latest that it saw come
    seen_epochs: int = 0  # how many it saw
    ended_at: dict[Share, int] = field(default_factory=dict)  # epochs seen until its content had ended

    @property
    def node_id(self) -> NodeID:
        return NodeID(self.key.public)

    def is_reached(self, from_cut: bool = False) -> bool:
        return self.is_up and self.is_cut == from_cut

    def keep(self, share: Share, fragment: bytes, manifest: bytes) -> None:
        if self.lie is not Lie.FORGETS:
            self.shares[share], self.manifests[share.segment] = fragment, manifest

    def promise(self, share: Share, reservation: bytes) -> None:
        """A share was committed for it: whatever was noted of the share before no longer holds."""
        self.promised.setdefault(share, set()).add(reservation)
        self.noted.pop(share, None)
        self.ended_at.pop(share, None)

    def served(self, share: Share) -> bytes | None:
        """What it answers with, whoever asks."""
        found = self.shares.get(share)
        if found is None and share in self.trash:
            found = self.trash[share][0]
        return self._said(found)

    def served_manifest(self, segment: SegmentID) -> bytes | None:
        return self._said(self.manifests.get(segment))

    def _said(self, found: bytes | None) -> bytes | None:
        return bytes([found[0] ^ 1]) + found[1:] if found and self.lie is Lie.SPOILS else found

    def says_it_has(self, share: Share) -> bool:
        return share in self.shares or self.lie is not Lie.NONE

    def is_good(self, share: Share, encoding: Encoding) -> bool:
        """The truth, which nobody in the simulation can ask for."""
        return self.lie is Lie.NONE and self.shares.get(share) == encoding.fragments[share.place]

    def proves(self, share: Share, encoding: Encoding) -> bool:
        """Whether it can answer an audit: one that only readers are lied to by does."""
        return self.shares.get(share) == encoding.fragments[share.place]

    def forget(self, share: Share) -> None:
        """What was noted of a share that is gone."""
        for notes in (self.noted, self.promised, self.ended_at):
            notes.pop(share, None)

    def unmount(self) -> Disk:
        """The directory is empty: the node runs, and has nothing."""
        away = Disk(self.shares, self.trash, self.manifests)
        self.shares, self.trash, self.manifests, self.is_unsure = {}, {}, {}, True
        return away

    def mount(self, away: Disk) -> None:
        """What came meanwhile stays."""
        self.shares, self.trash = away.shares | self.shares, away.trash | self.trash
        self.manifests, self.is_unsure = away.manifests | self.manifests, False

    def wipe(self) -> None:
        self.shares.clear()
        self.trash.clear()
        self.manifests.clear()


def as_reader_finds(site: Site, share: Share, encoding: Encoding, rng: Random, *, loss: float, from_cut: bool) -> SimNode:
    """The site as the host of a download meets it; bytes are checked against their record as they come."""
    node = SimNode(site.node_id, Random(rng.getrandbits(64)))  # noqa: S311 - replayable
    found = site.served(share)
    if not site.is_reached(from_cut):
        _silent(node, rng)
    elif found is None:
        node.fault = Fault.REFUSES
    elif not matches_record(encoding.fragment_record(share.place), found):
        node.fault = Fault.LIES
    elif loss:
        node.fault, node.chance = Fault.FLAKY, loss
    return node


def as_sender_finds(site: Site, rng: Random, *, loss: float, from_cut: bool, takes: bool = True) -> SimNode:
    """The site as the host of an upload meets it."""
    node = SimNode(site.node_id, Random(rng.getrandbits(64)))  # noqa: S311 - replayable
    if not site.is_reached(from_cut):
        _silent(node, rng)
    elif site.is_full or not takes:
        node.fault = Fault.REFUSES
    elif loss:
        node.fault, node.chance = Fault.FLAKY, loss
    return node


def _silent(node: SimNode, rng: Random) -> None:
    """A machine that is off refuses at once, or its router lets every request run into its timeout."""
    node.fault = rng.choice((Fault.DEAD, Fault.DEAD, Fault.HANGS))
