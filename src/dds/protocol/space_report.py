"""What people are told of a network's space: its figures, a new disk's prospects, and when to warn.

protocol/space.py computes the figures. Source: docs/manual/network.md, "Space".
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median_high
from typing import Final

from dds.placement.roles import ASN, SSN
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol.archive import ARCHIVE_NODES_MIN
from dds.protocol.space import Disk, Layout, layout
from dds.protocol.verdict import STORE, Finding

NEW_DISK: Final = -1  # the number of a disk that is not registered
LOW_PERCENT: Final = 70  # of the space that keeps room for a repair; with more in use, everyone is warned
USEFUL_PERCENT: Final = 90  # of a disk; if the network can use less, the other disks limit it
NAMED_MAX: Final = 3  # nodes in one sentence
CODES: Final = {SSN: "network-space", ASN: "archive-space"}


@dataclass(frozen=True, slots=True)
class DiskUse:
    """In bytes of fragments."""

    number: int
    node: str  # its ID
    size_bytes: int
    used_bytes: int
    usable_bytes: int  # including what is used
    is_limiting: bool
    is_online: bool


@dataclass(frozen=True, slots=True)
class Addition:
    size_bytes: int  # of one more disk
    adds_bytes: int  # of content
    adds_losses: int  # that new content survives

    @property
    def text(self) -> str:
        """A disk may add parity instead of space."""
        safety = f"{counted(self.adds_losses, 'more failure')} that new content survives"
        if self.adds_losses <= 0:
            return human_bytes(self.adds_bytes)
        return f"{human_bytes(self.adds_bytes)} and {safety}" if self.adds_bytes else f"no space, but {safety}"


@dataclass(frozen=True, slots=True)
class Space:
    """The nodes of one role. Except for the disks, in bytes of content."""

    role: str
    geometry: str  # of a put, while all nodes are online
    nines: float
    used_bytes: int
    usable_bytes: int
    free_bytes: int
    safe_bytes: int | None  # of the free ones, while the loss of any node can still be repaired; None without a spare node
    disks: Sequence[DiskUse]  # largest first
    additions: Sequence[Addition]  # for a typical disk, and for the largest

    def limit_text(self, names: Mapping[str, str]) -> str:
        """`names`: of the nodes by ID, where they have one."""
        limiting = sorted((each for each in self.disks if each.is_limiting), key=lambda each: each.size_bytes)
        if not limiting:
            return "all disks fill together"
        named = [f"{names.get(each.node, each.node[:12])} ({human_bytes(each.size_bytes)})" for each in limiting]
        more = f" and {len(named) - NAMED_MAX:,} more" if len(named) > NAMED_MAX else ""
        unused = sum(
            each.size_bytes - each.usable_bytes for each in self.disks if _is_limited(each.usable_bytes, each.size_bytes)
        )
        return (
            ", ".join(named[:NAMED_MAX]) + more + (f"; {human_bytes(unused)} of larger disks cannot be used" if unused else "")
        )

    def additions_text(self) -> str:
        return "; one of ".join(f"{human_bytes(each.size_bytes)} would add {each.text}" for each in self.additions)

    def beyond_text(self) -> str:
        """Empty unless weaker geometries hold clearly more than the usable space."""
        if self.free_bytes * USEFUL_PERCENT <= (self.usable_bytes - self.used_bytes) * 100:
            return ""
        return f"with less parity, a put of up to {human_bytes(self.free_bytes)} fits"

    def repair_text(self) -> str:
        if self.safe_bytes is None:
            return "no node is spare, so a lost one is repaired only when another joins"
        if not self.safe_bytes:
            return "there is no room left to repair a lost node"
        return f"{human_bytes(self.safe_bytes)} more can be stored with room to repair a lost node"

    def findings(self) -> list[Finding]:
        """A warning well before the room for a repair is gone, and a problem from then on. Without a spare node: all space."""
        left = self.free_bytes if self.safe_bytes is None else self.safe_bytes
        if self.used_bytes * 100 <= (self.used_bytes + left) * LOW_PERCENT:
            return []
        what = "the archive" if self.role == ASN else "the network"
        found = f"{what} stores {human_bytes(self.used_bytes)} of {human_bytes(self.usable_bytes)}; {self.repair_text()}"
        todo = f"remove content, raise a capacity or add a node: one of {self.additions_text()}; see: dds top"
        return [Finding(CODES[self.role], found, todo, STORE, is_problem=not left)]


@dataclass(frozen=True, slots=True)
class Prospect:
    """One disk among the others."""

    role: str
    usable_bytes: int | None  # of the disk; None while the disks are too few to store anything
    is_limited: bool  # by the other disks
    adds_bytes: int  # of content
    full_month: int  # base units of rent in 30 days for the usable bytes, or else for all
    expected_month: int  # the same for its part of the fragments that exist now
    adds_losses: int = 0  # that new content survives


def space_of(disks: Sequence[Disk], nodes: Mapping[int, str], role: str) -> Space | None:
    """`nodes`: the IDs by number. None if the disks are too few to store anything."""
    if (found := _layout(disks, role)) is None:
        return None
    limiting = set(found.limiting)
    uses = [
        DiskUse(
            each.number,
            nodes[each.number],
            each.size_bytes,
            each.used_bytes,
            max(found.filled.get(each.number, 0), min(each.used_bytes, each.size_bytes)),
            each.number in limiting,
            each.is_online,
        )
        for each in sorted(disks, key=lambda each: (-each.size_bytes, each.number))
    ]
    sizes = sorted({median_high(each.size_bytes for each in disks), uses[0].size_bytes})
    additions = [_addition(size, found, _layout([*disks, Disk(NEW_DISK, size)], role) or found) for size in sizes]
    geometry = f"{found.geometry.k}+{found.geometry.m}"
    figures = found.used_bytes, found.usable_bytes, found.free_bytes, found.safe_bytes
    return Space(role, geometry, round(found.nines, 1), *figures, uses, additions)


def prospect(others: Sequence[Disk], own: Disk, role: str, month_rent: Callable[[int], int]) -> Prospect:
    """`month_rent`: for so many bytes of fragments."""
    disks = [*others, own]
    if (found := _layout(disks, role)) is None:
        return Prospect(role, None, False, 0, month_rent(own.size_bytes), 0)
    usable = found.filled.get(own.number, 0)
    part = min(usable, sum(each.used_bytes for each in disks) * usable // max(1, sum(found.filled.values())))
    added = _addition(own.size_bytes, _layout(others, role), found)
    is_limited = _is_limited(usable, own.size_bytes)
    return Prospect(role, usable, is_limited, added.adds_bytes, month_rent(usable), month_rent(part), added.adds_losses)


def _is_limited(usable_bytes: int, size_bytes: int) -> bool:
    return usable_bytes * 100 < size_bytes * USEFUL_PERCENT


def _addition(size_bytes: int, before: Layout | None, after: Layout) -> Addition:
    if before is None:
        return Addition(size_bytes, after.usable_bytes, 0)
    return Addition(size_bytes, after.usable_bytes - before.usable_bytes, after.geometry.m - before.geometry.m)


def _layout(disks: Sequence[Disk], role: str) -> Layout | None:
    """An outage changes no figure, or alerts would follow it. But an offline node that holds nothing offers no room."""
    if role == ASN and len(disks) < ARCHIVE_NODES_MIN:
        return None
    is_empty = not any(each.used_bytes for each in disks)
    return layout([each._replace(is_online=True) for each in disks if each.is_online or each.used_bytes or is_empty])
