"""What the reader of every kind of store returns: the catalog, posts, sites, buckets and uploads.

A reader changes nothing, and reports a part that it cannot read instead of raising. Its caller decides what a gap means.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Generic, TypeVar

from dds.primitives.cid import CID
from dds.primitives.errors import DDSError

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Gap:
    what: str  # for the owner, such as "a part of the catalog"
    error: DDSError  # NotFoundError only if it is certainly gone

    def __str__(self) -> str:
        return f"{self.what}: {self.error.message}"


@dataclass(frozen=True, slots=True)
class State(Generic[T]):
    """A store at its head or at a restore point."""

    value: T  # without what is unreadable
    needs: dict[CID, str] = field(default_factory=dict)  # the objects that hold it or that it leads to, named for the owner
    unreadable: list[Gap] = field(default_factory=list)
    doubts: list[Gap] = field(default_factory=list)  # why a newer state may exist, such as too few holders for a quorum

    @property
    def gaps(self) -> list[Gap]:
        """Empty only if the value is complete and certainly the newest."""
        return [*self.unreadable, *self.doubts]

    def certain(self) -> T:
        """Return the value, or raise the error of the first gap."""
        if gaps := self.gaps:
            raise gaps[0].error
        return self.value
