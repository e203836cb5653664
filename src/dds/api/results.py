"""Result types of the Python API. Identifiers are strings, times are aware datetimes, sizes are bytes, and money is an integer
in base units (10^-12 token), as in the command line's JSON."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from dds.primitives.cid import cid_text
from dds.primitives.errors import SourceChangedError
from dds.primitives.ids import id_text
from dds.primitives.money import format_tokens
from dds.primitives.units import human_bytes
from dds.runtime.dates import LAST_MS

if TYPE_CHECKING:
    from dds.client import results as core
    from dds.client.maintenance.audit.content import AuditResult
    from dds.client.maintenance.repair.results import RepairedContent
    from dds.client.maintenance.tiering.move import MoveResult
    from dds.client.objects.listing import ContentRow
    from dds.client.objects.renewal import Renewed as CoreRenewed
    from dds.client.sites.sites import Publication
    from dds.client.write.class_choice import Explanation


class _OfOneObject:
    """A result that a program may pass back: it stands for its `link` if it has one, and otherwise for its `content`."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Quote:
    """The highest cost of a put. `str()` formats it for people."""

    cost: int  # 0 on an unpaid network
    size: int  # of the files
    stored_bytes: int  # on all nodes together
    class_name: str
    days: float | None  # the paid term; None on an unpaid network
    warning: str = ""  # if the put would get a weaker geometry than usual, or use the room for repair
    private: bool = False  # False: anyone could read it

    def __str__(self) -> str:
        from dds.client.payment.offers import readers_text

        readers = readers_text(self.private)
        stored = f"{human_bytes(self.stored_bytes)} on the nodes"
        if self.days is None:
            return f"free on this network: {stored}; {readers}"
        days = f"{self.days:{'.3g' if self.days < 100 else ',.0f'}} days"
        return "; ".join(filter(None, (f"at most {format_tokens(self.cost)} for {stored}, {days}", readers, self.warning)))


@dataclass(frozen=True, slots=True)
class Stored:
    """The result of a put."""

    content: str  # the ContentID
    kind: str  # "file", "directory" or "symlink"
    size: int  # of the files
    sent_bytes: int
    cost: int  # 0 on an unpaid network
    paid_until: datetime | None
    on_network: bool  # False: the home's daemon has it and uploads it later (ack="local")
    notes: list[str] = field(default_factory=list)
    link: str = field(default="", repr=False)  # to share: the ContentID, followed by "#KEY" for private content
    nines: float | None = None  # durability over a year; None while the daemon is still sending
    unread_files: int = 0  # taken as unchanged since an earlier put; reread=True reads them
    changed: list[str] = field(default_factory=list)  # files that changed while they were read: their copies may be torn
    vanished: list[str] = field(default_factory=list)  # entries that were gone when their turn came, and are not stored
    unreadable: list[str] = field(default_factory=list)  # entries that a backup could not read, and has left out
    private: bool = False  # False: anyone can read it


class PartlyStoredError(SourceChangedError):
    """A folder is stored, but the entries in `stored.changed` may be torn, and `vanished` and `unreadable` are left out.
    Or a backup is stored, but with lastingly less parity or in the room for repair, as `stored.notes` say.
    Or its earlier versions could not be revived, extended or thinned.
    """

    def __init__(self, message: str, stored: Stored, hint: str = "") -> None:
        if stored.changed or stored.vanished or stored.unreadable:
            hint = "the rest is stored (see this error's `stored`); keep the source and put it again"
        super().__init__(message, hint=hint or "it is stored (see this error's `stored`); add space")
        self.stored = stored  # not among the fields, which may be logged: its link has the key


@dataclass(frozen=True, slots=True)
class Published:
    """The result of publishing a site."""

    address: str  # /ipns/k51...; the same for every version
    version: int
    stored: Stored
    removed: list[str]  # ContentIDs of versions that the site no longer keeps
    notes: list[str]

    @property
    def content(self) -> str:
        """The ContentID of this version."""
        return self.stored.content


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of a directory."""

    name: str
    kind: str  # "file", "directory", "symlink"; "missing" if no node has it
    size: int  # of a file; for a directory, of all blocks below it
    path: str  # relative to the ContentID that was listed
    content: str  # its own ContentID; other homes must read it by `path`, unless it was also stored on its own
    problem: str | None = None


@dataclass(frozen=True, slots=True)
class Stat(_OfOneObject):
    """Size, redundancy and paid term of one object."""

    content: str
    kind: str
    size: int  # of the files
    class_name: str
    stored_bytes: int  # its share of the space on all nodes together
    nodes: int
    losses_survived: int  # further node failures that its weakest segment tolerates
    paid_until: datetime | None
    renews: bool | None  # whether the ledger renews it automatically; None: unpaid network, or unknown
    nines: float | None = None  # durability over a year, from the fragments that are live now
    stored_until: datetime | None = None  # as in HomeContent; for another home's object, without its dependencies
    room_warning: str | None = None  # nodes lack room for its repairs, now or after a loss; says what to do


@dataclass(frozen=True, slots=True)
class HomeContent(_OfOneObject):
    """One object that this home stores."""

    content: str
    name: str
    kind: str
    size: int
    class_name: str
    health: str  # "healthy", "expired", "at-risk", "lost", "no-manifest", "partial", "unknown"
    paid_until: datetime | None
    private: bool = False
    stored_until: datetime | None = None  # with renewals and dependencies; an estimate if it is after `paid_until`
    stored_at: datetime | None = None  # when this version was last put
    names: tuple[str, ...] = ()  # all that it was put under


@dataclass(frozen=True, slots=True)
class Renewed:
    """The result of renewing one object."""

    content: str
    name: str
    paid_until: datetime | None
    problem: str | None = None  # why the term was not extended


@dataclass(frozen=True, slots=True)
class Sponsorship:
    """This account's sponsorship of everybody's reads of one object."""

    content: str
    given: int
    spent: int  # claimed by nodes
    left: int
    available: int  # the part of `left` that is released, so that nodes can claim it now
    returned: int  # refunded to the account
    operator_share_max: int  # the most that one operator's current nodes can still claim
    state: str  # "running", "stopped" or "closed"
    refund_epoch: int | None = None  # once stopped: the epoch from which the rest can be refunded


@dataclass(frozen=True, slots=True)
class Endowed:
    """The endowment of one object, including everybody's gifts."""

    content: str
    contract: str
    given: int
    spent: int
    pool: int  # the remaining funds
    for_dependencies: int = 0  # the part of this gift that went to its address or your catalog instead


@dataclass(frozen=True, slots=True)
class Repaired:
    """The result of repairing one object. `live`, `needed` and `fragments` describe its weakest segment; None: unknown."""

    content: str
    name: str
    state: str  # "whole", "repaired", "waiting" (readable but degraded), "hopeless" (too few fragments), "unknown"
    rebuilt: int  # fragments
    live: int | None
    needed: int | None
    fragments: int | None
    problem: str | None = None
    hint: str | None = None

    @property
    def ok(self) -> bool:
        """Whether every fragment is stored now."""
        return self.state in ("whole", "repaired")


@dataclass(frozen=True, slots=True)
class AuditProblem:
    """A share (one node's fragments of a segment), or a whole segment, that failed an audit."""

    segment: str
    found: str  # "silent" (unreachable), "missing", "wrong", "misencoded", "unknown"
    index: int | None  # of the share
    node: str | None
    why: str
    node_name: str | None = None  # chosen by its operator; it proves nothing


@dataclass(frozen=True, slots=True)
class Audited:
    """The result of an audit."""

    content: str
    shares: int
    proven: int  # shares
    proven_bytes: int
    losses_survived: int | None  # spare fragments of the weakest audited segment; negative: it is unreadable
    cost: int  # for fragments that were downloaded
    problems: list[AuditProblem]
    partial: bool = False  # only a part of the object is stored, and so audited

    @property
    def ok(self) -> bool:
        """Whether every share was proven."""
        return not self.problems


@dataclass(frozen=True, slots=True)
class Moved:
    """The result of a move to another storage class."""

    content: str
    class_name: str
    segments: int
    moved: int  # segments; the others were already in that class
    sent_bytes: int
    stored_bytes: int  # on all nodes together, after the move
    cost: int  # 0 on an unpaid network
    notes: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Compacted:
    """The result of a compaction."""

    segments: int  # that were repacked
    released: int  # segments no longer paid for, including those of an interrupted call
    cost: int  # the new segments' rent and fees
    saving: int  # the old segments' rent that is refunded or no longer due
    unpurged: int  # after a purge: segments that may still hold removed data
    notes: list[str]  # why those were left
    problems: list[str]  # what failed; repeat the call to try again
    packing_cost: int = 0  # paid for packing posts, which their puts were quoted


@dataclass(frozen=True, slots=True)
class Erased:
    """The result of `remove(erase=True)`."""

    gone_by: datetime | None  # when the bytes have left the nodes' disks, except for what `staying` names
    staying: list[str]  # what stays on the network, and why
    cost: int = 0  # the rent and fees of the segments into which other objects were repacked
    purge_by: datetime | None = None  # `gone_by` holds if a client, a command or the daemon of this home runs by then


def moment(time_ms: int | None) -> datetime | None:
    """0 and None mean unknown."""
    return datetime.fromtimestamp(min(time_ms, LAST_MS) / 1000, UTC) if time_ms else None


def quote_of(found: Explanation) -> Quote:
    offer = found.offer
    days = None if offer is None else offer.quote.term_epochs * offer.epoch_ms / 86_400_000
    cost = 0 if offer is None else offer.quote.total
    return Quote(cost, found.content_bytes, found.stored_bytes, found.class_name, days, found.warning, found.private)


def published_of(done: Publication) -> Published:
    assert done.stored is not None
    removed = [cid_text(each) for each in done.removed]
    return Published(done.site.path, done.site.versions[0].number, stored_of(done.stored), removed, done.notes)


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
        notes=[*dict.fromkeys([*result.notes, *result.warnings])],
        link=result.link,
        nines=result.nines,
        unread_files=result.unread_files,
        changed=result.changed,
        vanished=result.vanished,
        unreadable=result.unreadable,
        private=result.private is not False,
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
        nines=stat.nines,
        stored_until=moment(stat.stored_until_ms),
        room_warning=stat.room_warning,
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
        moment(row.stored_until_ms),
        moment(row.put_ms),
        row.names,
    )


def repaired_of(row: RepairedContent) -> Repaired:
    content = cid_text(row.content)
    return Repaired(content, row.name, row.state, row.made, row.live, row.needed, row.fragments, row.problem, row.hint)


def audited_of(result: AuditResult) -> Audited:
    problems = [
        AuditProblem(
            id_text(each.segment),
            str(each.found),
            each.index,
            id_text(each.node) if each.node else None,
            each.why,
            each.node_name,
        )
        for each in result.problems
    ]
    content = cid_text(result.content)
    return Audited(
        content, result.shares, result.proven, result.proven_bytes, result.to_spare, result.paid, problems, result.partial
    )


def moved_of(result: MoveResult) -> Moved:
    return Moved(
        content=cid_text(result.content),
        class_name=result.class_name,
        segments=result.segments,
        moved=result.moved,
        sent_bytes=result.sent_bytes,
        stored_bytes=result.after.stored_bytes,
        cost=0 if result.payment is None else result.payment.total,
        notes=list(result.notes),
    )


def renewed_of(row: CoreRenewed) -> Renewed:
    return Renewed(cid_text(row.content), row.name, moment(row.after_ms or row.before_ms), row.problem)
