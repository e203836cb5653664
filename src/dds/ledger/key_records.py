"""The entries of working keys. records.py has the tables. Source: docs/spec/ledger.md, "Working keys"."""

from __future__ import annotations

from dds.wire.codec import Message


class SettingChange(Message, frozen=True):
    """What a revocation needs to undo one transaction."""

    time_ms: int
    entry: bytes  # its key in the state
    before: tuple[int | bool, ...]  # the values of its settings; empty: there was no entry
    withdrawn: int = 0  # from a contract's escrow


class WorkingKey(Message, frozen=True):
    root: bytes
    name: str
    salt: bytes
    added_epoch: int
    active_epoch: int  # of its last accepted transaction
    revoked_epoch: int = -1
    heir: bytes = b""
    changes: tuple[SettingChange, ...] = ()  # oldest first
    stolen_epoch: int = -1  # from when a thief may have used it, as its revocation says


class HeldRefunds(Message, frozen=True):
    """A working key's refunds that wait for the end of a notice period (refunds.py)."""

    parts: tuple[tuple[int, int], ...] = ()  # the epoch in which it is paid, and the amount; ascending

    @property
    def total(self) -> int:
        return sum(amount for _, amount in self.parts)


class KeyRing(Message, frozen=True):
    keys: tuple[bytes, ...] = ()  # oldest first, revoked ones too
    heir: bytes = b""  # the key to which the root itself moved; it may have an heir in turn


class Predecessors(Message, frozen=True):
    """The accounts that an heir has succeeded. Stakes and read funds stay under their names."""

    accounts: tuple[bytes, ...] = ()
