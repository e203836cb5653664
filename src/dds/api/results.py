"""What the Python API gives back: plain data, with ContentIDs as text, times as aware datetimes, sizes in bytes and money in
units of 10^-12 token, as in the command line's JSON."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, datetime

from dds.client import results as core
from dds.client.class_choice import Explanation
from dds.client.pay.home_list import ContentRow
from dds.client.pay.renewal import Renewed as CoreRenewed
from dds.primitives.cid import cid_text
from dds.primitives.money import format_tokens
from dds.primitives.units import human_bytes


@dataclass(frozen=True, slots=True)
class Quote:
    """What a put costs at most. `str()` says it for people."""

    cost: int  # 0 where nobody pays
    size: int  # of the files
    stored_bytes: int  # on all nodes together
    class_name: str
    days: float | None  # that it is paid for; None where nobody pays

    def __str__(self) -> str:
        stored = f"{human_bytes(self.stored_bytes)} on the nodes"
        if self.days is None:
            return f"nobody pays on this network: {stored}"
        return f"at most {format_tokens(self.cost)} for {stored}, {self.days:.3g} days"


@dataclass(frozen=True, slots=True)
class Stored:
    """What a put has stored."""

    content: str  # the ContentID
    kind: str  # "file", "directory" or "symlink"
    size: int  # of the files
    sent_bytes: int
    cost: int  # 0 where nobody pays
    paid_until: datetime | None
    on_network: bool  # False where the home's daemon has it and will send it (ack = "local")
    notes: list[str] = field(default_factory=list)
    link: str = field(default="", repr=False)  # what readers need: the ContentID, of a private content with "#" and its key


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of a directory."""

    name: str
    kind: str  # "file", "directory", "symlink"; "missing" where nobody has it
    size: int  # of a file; of all else, with everything below it
    path: str  # below the ContentID that was listed
    content: str  # its own ContentID; it is found by `path`, unless it was put by itself as well
    problem: str | None = None


@dataclass(frozen=True, slots=True)
class Stat:
    """What is known of a content."""

    content: str
    kind: str
    size: int  # of the files
    class_name: str
    stored_bytes: int  # on all nodes together: its share of what they keep
    nodes: int
    losses_survived: int  # how many more nodes of its weakest part may go
    paid_until: datetime | None
    renews: bool | None  # the ledger renews it when its term ends; None: nobody pays, or it is not known


@dataclass(frozen=True, slots=True)
class HomeContent:
    """One content that was put from this home."""

    content: str
    name: str
    kind: str
    size: int
    class_name: str
    health: str  # "healthy", "at-risk", "lost", "no-manifest", "partial", "unknown"
    paid_until: datetime | None
    private: bool = False


@dataclass(frozen=True, slots=True)
class Renewed:
    """What became of one content's term."""

    content: str
    name: str
    paid_until: datetime | None
    problem: str | None = None  # why it is as before


def moment(time_ms: int | None) -> datetime | None:
    """0 is said where it is not known."""
    return datetime.fromtimestamp(time_ms / 1000, UTC) if time_ms else None


def quote_of(found: Explanation) -> Quote:
    offer = found.offer
    days = None if offer is None else offer.quote.term_epochs * offer.epoch_ms / 86_400_000
    cost = 0 if offer is None else offer.quote.total
    return Quote(cost, found.content_bytes, found.stored_bytes, found.class_name, days)


def stored_of(result: core.PutResult) -> Stored:
    payment = result.payment
    return Stored(
        content=cid_text(result.content),
        kind=result.kind,
        size=result.content_bytes,
        sent_bytes=result.sent_bytes,
        cost=0 if payment is None else payment.total,
        paid_until=None if payment is None else moment(payment.until_ms),
        on_network=result.on_network,
        notes=list(result.notes),
        link=result.link,
    )


def entry_of(entry: core.Entry) -> Entry:
    return Entry(entry.name, entry.kind, entry.size, entry.path, cid_text(entry.content), entry.problem)


def stat_of(stat: core.ContentStat) -> Stat:
    return Stat(
        content=cid_text(stat.content),
        kind=stat.kind,
        size=stat.content_bytes,
        class_name=stat.class_name,
        stored_bytes=stat.attributed_bytes,
        nodes=stat.nodes,
        losses_survived=stat.losses_survived,
        paid_until=moment(stat.paid_until_ms),
        renews=stat.renews,
    )


def home_content_of(row: ContentRow) -> HomeContent:
    return HomeContent(
        cid_text(row.content),
        row.name,
        row.kind,
        row.size_bytes,
        row.class_name,
        row.health,
        moment(row.paid_until_ms),
        row.private,
    )


def renewed_of(row: CoreRenewed) -> Renewed:
    return Renewed(cid_text(row.content), row.name, moment(row.after_ms or row.before_ms), row.problem)
