"""An access key and what it may do."""

from __future__ import annotations

from enum import StrEnum

import msgspec


class Rights(StrEnum):
    """Each includes those before it."""

    READ = "read"  # get and list
    WRITE = "write"  # put and delete objects, set their ACLs, create private buckets
    FULL = "full"  # configure and delete buckets


_RANK = {rights: rank for rank, rights in enumerate(Rights)}


class AccessKey(msgspec.Struct, frozen=True):
    id: str
    secret: str  # empty once the key is revoked
    name: str
    rights: Rights
    buckets: tuple[str, ...]  # empty: all
    created_ms: int

    def allows(self, needed: Rights, bucket: str) -> bool:
        return _RANK[self.rights] >= _RANK[needed] and (not self.buckets or bucket in self.buckets)

    def __repr__(self) -> str:
        return f"AccessKey({self.id})"
