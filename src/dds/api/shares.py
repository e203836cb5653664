"""The result of `Client.share` and `Client.shares`."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING

from dds.api.results import Stored, moment, stored_of
from dds.primitives.cid import cid_text

if TYPE_CHECKING:
    from dds.client.sharing import Share


@dataclass(frozen=True, slots=True)
class Shared:
    """A link that opens one file or folder."""

    content: str  # the copy's ContentID, for `renew` and `remove`
    link: str = field(repr=False)
    url: str | None = field(repr=False)  # for a browser, if the network names a gateway
    source: str  # NAME/PATH
    private: bool  # False: nothing was copied, `content` is the public object itself, and the link reveals all of it
    kind: str  # "file" or "directory"
    size: int
    shared_at: datetime | None
    stored: Stored | None  # the cost and date of a copy that was just made
    version_at: datetime | None = None  # of the version that it was just made from, if a name or a path was given
    version_source: str = ""  # the machine and path that this version was stored from
    ends_at: datetime | None = None  # the end of the copy's term, if that is known


def shared_of(made: Share) -> Shared:
    stored = None if made.stored is None else stored_of(made.stored)
    content, at = cid_text(made.content), moment(made.shared_ms)
    version = (None, "") if made.version is None else (moment(made.version.put_ms), made.version.source)
    facts = made.link, made.url, made.source, made.private, made.kind, made.size_bytes
    return Shared(content, *facts, at, stored, *version, moment(made.ends_ms))
