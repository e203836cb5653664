"""Decides how much a store's disks can take, given their limits and the devices that they share. No I/O here.

Source: docs/spec/fragment-store.md, "Limits and removal".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from dds.storage.fragments.disks import REMOVING


@dataclass(frozen=True, slots=True)
class DiskUse:
    name: str
    device: str
    file_bytes: int  # large fragments
    journal_bytes: int  # the journal and the index, or the journal's copy
    free_bytes: int  # on the device
    reserve_bytes: int  # left free on the device and below the limit, so that an admitted fragment fits on one disk
    limit_bytes: int | None
    obstacle: str = ""  # why it stays above its limit

    @property
    def used_bytes(self) -> int:
        return self.file_bytes + self.journal_bytes

    @property
    def excess_bytes(self) -> int:
        """The large fragments beyond its limit."""
        return 0 if self.limit_bytes is None else max(0, min(self.file_bytes, self.used_bytes - self.limit_bytes))

    @property
    def is_draining(self) -> bool:
        return self.limit_bytes == REMOVING or self.excess_bytes > 0

    @property
    def room_bytes(self) -> int:
        left = self.free_bytes if self.limit_bytes is None else min(self.free_bytes, self.limit_bytes - self.used_bytes)
        return max(0, left - self.reserve_bytes)


def room_bytes(disks: Iterable[DiskUse]) -> int:
    """The free space of a device counts once."""
    rooms: dict[str, int] = {}
    free: dict[str, int] = {}
    for disk in disks:
        rooms[disk.device] = rooms.get(disk.device, 0) + disk.room_bytes
        free[disk.device] = max(free.get(disk.device, 0), disk.free_bytes - disk.reserve_bytes)  # quotas differ within a pool
    return sum(min(rooms[device], free[device]) for device in rooms)


def room_after_moving(disks: Sequence[DiskUse]) -> int:
    """What is left once no disk is above its limit. Negative if the excess does not fit."""

    def freed_bytes(device: str) -> int:
        return sum(each.excess_bytes for each in disks if each.device == device)

    room = room_bytes(replace(each, free_bytes=each.free_bytes + freed_bytes(each.device)) for each in disks)
    return room - sum(each.excess_bytes for each in disks)


def capacity_after(capacity_bytes: int, change_bytes: int, disks: Sequence[DiskUse], spare_bytes: int) -> int:
    """The node's capacity follows a change of a limit, which `disks` already has, as far as they can hold it.

    It stays `spare_bytes` above what is stored, so that no share is handed over unasked.
    """
    used = sum(each.used_bytes for each in disks)
    wanted = min(capacity_bytes + change_bytes, used + room_after_moving(disks))
    return max(wanted, capacity_bytes if change_bytes > 0 else min(capacity_bytes, used + spare_bytes))
