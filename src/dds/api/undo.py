"""The results of `Client.remove`, `Client.removed` and `Client.restore`."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING

from dds.api.results import _OfOneObject, moment
from dds.primitives.cid import cid_text

if TYPE_CHECKING:
    from dds.client.undo.removed import RemovedRow
    from dds.client.undo.restoring import Restore


@dataclass(frozen=True, slots=True)
class Removed:
    """The result of `remove` without `erase`."""

    still_readable: dict[str, str]  # the ContentIDs that are not offline, each with the reason


@dataclass(frozen=True, slots=True)
class RemovedContent(_OfOneObject):
    """A removed name, or a version or the address of a site."""

    content: str
    name: str
    size_bytes: int
    site: str | None
    erased: bool
    removed: datetime | None
    restorable_until: datetime | None  # None if that is unknown, as on a network without a ledger


@dataclass(frozen=True, slots=True)
class EarlierVersion:
    """A name's version of the given time. `restore` does not roll it back: read it with `get(name, at=time)`."""

    name: str
    content: str
    time: datetime | None
    newer: int  # versions


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of `restore`; with `dry_run`, its plan."""

    contents: list[RemovedContent]
    sites: dict[str, str]  # the ContentID that each site shows again
    cost: int  # base units; with `dry_run`, the quote
    notes: list[str]
    problems: list[str]  # what does not come back, and why
    buckets: dict[str, int]  # the number of objects that come back in each
    earlier_versions: list[EarlierVersion] = field(default_factory=list)


def removed_of(row: RemovedRow) -> RemovedContent:
    until = moment(row.restorable_until_ms)
    return RemovedContent(
        cid_text(row.content), row.name, row.size_bytes, row.site or None, row.erased, moment(row.removed_ms), until
    )


def restored_of(done: Restore) -> Restored:
    sites = {each.site: cid_text(each.content) for each in done.sites}
    earlier = [EarlierVersion(each.name, cid_text(each.content), moment(each.put_ms), each.newer) for each in done.earlier]
    contents = [*map(removed_of, done.objects)]
    return Restored(contents, sites, done.total, done.notes, done.problems, done.buckets.buckets, earlier)
