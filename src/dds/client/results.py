"""Options and results of the client's operations: plain data for the command line and for programs. Sizes are in bytes."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from dds.erasure.geometry import ARCHIVE, ARCHIVE_CLASS, ARCHIVES, STANDARD
from dds.primitives.cid import CID
from dds.primitives.errors import StorageError, UnavailableError
from dds.primitives.ids import NodeID, PublisherID, SegmentID
from dds.primitives.text import printable
from dds.protocol.references import Role
from dds.storage.homes.home import ClientConfig
from dds.wire import origin
from dds.wire.histories import ExcludeFile, Retention


class Payment(origin.Payment, frozen=True):
    """A put's charges, with what a daemon's message has no field for."""

    deposited: None = None  # a documented field of `dds put --json`
    shortens_others: str = ""  # as in its quote

    def message(self) -> origin.Payment:
        return origin.Payment(*(getattr(self, name) for name in origin.Payment.__struct_fields__))


@dataclass(frozen=True, slots=True)
class PutOptions:
    class_name: str = "auto"  # "auto" follows the class policy; a named class always wins
    k: int | None = None  # with class "custom"
    m: int | None = None
    chunker: str = "fixed"
    hidden: bool | None = None  # include names that start with a dot; None: only if it is private
    follow_symlinks: bool = False
    ack: str = "all"  # "fast" returns at k + ceil(2m/3) receipts, "local" before any; both need this home's running daemon
    dedup: str = "network"  # where to look for existing blocks: "network", "home" (this home's puts only) or "off"
    term: str = ""  # on a paid network: "30d", or a number of epochs; empty: 720 epochs
    price_max: int | None = None  # per MiB-epoch; None: twice the quoted price
    archive_after_days: int | None = None  # idle days before 'dds tier' archives it; set by a policy rule
    exclude: tuple[str, ...] = ()  # patterns to leave out, in .gitignore syntax
    private: bool | None = None  # encrypted here; None: public, but refused if its name or folder was private
    key_of: CID | None = None  # private, sharing the key of that object of this home
    sealed: bool = False  # each holder keeps and proves a unique copy; costs more
    until_ms_min: int = 0  # Unix time that the term is extended to reach; only with ack "all"
    log: bool | None = False  # a small put may go into the log of posts; None: once this home makes such puts often
    more_small: int = 0  # further small puts that the caller is making, for that decision
    avoid: frozenset[NodeID] = frozenset()  # selected nodes that spares replace from the start; only with ack "all"
    previous: CID | None = None  # the version to deduplicate against; None: the newest of this name. Only with ack "all"
    by_default: bool = False  # set with the class: none was named, so the content may be widened later
    version_name: str = ""  # names the put's reference, if that is a site's version; only with ack "all"
    usual: tuple[str, int, int] | None = None  # class, k and m before an outage narrowed them: that contract pays
    reread: bool = False  # read even the files whose size, times and inode are as at an earlier put
    role: Role | None = None  # of the put's reference; None: a user's put. Only with ack "all"
    owner: str = ""  # with `role`: the site or store
    preserve_mode: bool = False  # store permission bits; like the next, it changes the ContentID
    preserve_mtime: bool = False  # store modification times
    keep_key: bool | None = None  # whether private versions of this path share one key from now on; None: as chosen before
    well_known: bool = False  # include the root's .well-known, as a site does; only with ack "all"
    sized_for: int | None = None  # the new bytes for which a default was chosen; a quote for more may choose again
    is_part: bool = False  # of an upload that is not finished, so it stays a draft; only for a bucket's pack
    name: str = ""  # of the history that it continues or starts; empty: that of its path, if any. Only with ack "all"
    allow_empty: bool = False  # an empty source may follow a version with data
    allow_degraded: bool = False  # the user accepts lastingly less parity, and the use of the room for repair
    retention: Retention | None = None  # makes it a backup, and is recorded with the version; the put itself removes nothing
    follows: CID | None = None  # set by the put: the history's newest version
    keeps_access: bool = False  # set by a private put of a user's path: as in `SourceOptions`
    # Only for a backup:
    exclude_files: tuple[ExcludeFile, ...] = ()  # to be recorded; `file_patterns` is what they say
    file_patterns: tuple[str, ...] = ()
    exclude_caches: bool = False
    one_file_system: bool = False
    trust_times: bool = False  # skip unchanged files also where a write through a memory map may not show
    reads_ignore_files: bool = True
    backup_ms: int = 0  # when it began, which decides the unchanged files that it reads
    failed: dict[bytes, str] = field(default_factory=dict, compare=False)  # as in `SourceOptions`; shared by all its walks

    def __post_init__(self) -> None:
        """A choice of key makes the put private, whichever way it then takes."""
        if self.private is None and self.keep_key is not None:
            object.__setattr__(self, "private", True)

    @property
    def is_private(self) -> bool:
        return bool(self.private) or self.key_of is not None


def noted_class(options: PutOptions, stored_as: str) -> str:
    """Return the class for the catalog, which finds an object's contract by it."""
    return options.usual[0] if options.usual else stored_as


def noted_geometry(options: PutOptions) -> tuple[int | None, int | None]:
    """Return the geometry for the catalog. In class standard only a default put records one, which tells the two apart."""
    if options.usual:
        return options.usual[1:]
    return STANDARD if options.by_default and options.class_name == "standard" else (options.k, options.m)


def on_network(options: PutOptions, config: ClientConfig) -> PutOptions:
    """Fill in class archive's fixed geometry, unless the put has one, so that whoever continues the put need not know it."""
    if options.class_name != ARCHIVE_CLASS or options.k is not None:
        return options
    k, m = ARCHIVES.get(config.archive, ARCHIVE)
    return replace(options, k=k, m=m)


@dataclass(frozen=True, slots=True)
class Progress:
    """What a progress callback receives."""

    phase: str  # "reading", "sending", "uploading", "committing", "fetching", ...
    done_bytes: int
    total_bytes: int | None = None
    detail: str = ""  # in phase "waiting": what for; empty when the wait is over


@dataclass(frozen=True, slots=True)
class PutResult:
    content: CID
    kind: str
    files: int
    content_bytes: int
    dag_bytes: int
    unique_bytes: int
    stored_bytes: int  # the distinct blocks after compression
    encoded_bytes: int  # new fragments stored on nodes, including parity
    sent_bytes: int  # sent by this run; less than encoded_bytes if it resumed an earlier one
    reused_bytes: int  # raw bytes that the network already had
    segments: int
    nodes: int
    regions: int
    operators: int
    seconds: float
    reused_from_others_bytes: int = 0  # the part of reused_bytes from other publishers, read back and verified
    notes: list[str] = field(default_factory=list)  # such as relaxed placement rules and replaced nodes
    payment: Payment | None = None  # on a paid network
    losses_survived: int | None = None  # with ack "fast": node failures that every segment survives right now
    class_name: str = ""  # the actual class, also for "auto"
    reused_stored_bytes: int = 0  # the size of reused_bytes as stored, after compression
    on_network: bool = True  # False with ack "local": so far only this machine's daemon has it
    sent_by_ms: int | None = None  # Unix time by which the daemon uploads it; None: it does not wait for more puts
    link: str = field(default="", repr=False)  # the ContentID, followed by "#KEY" for private content
    origin_reachable: bool | None = None  # with ack "local": whether other machines are known to reach the daemon
    parity: int | None = None  # with ack "all": every segment survives the loss of this many nodes
    links_losses_survived: int | None = field(default=None, kw_only=True)  # with the catalog that leads to it, as in `status`
    nines: float | None = None  # with ack "all": durability over a year (protocol/nines.py)
    unread_files: int = 0  # taken as unchanged since an earlier put, and not read in full
    changed: list[str] = field(default_factory=list)  # files that changed while they were read: their copies may be torn
    vanished: list[str] = field(default_factory=list)  # entries that were gone when their turn came, and are not stored
    fatal_losses: list[str] | None = None  # of "subnet", "operator", "region": losing one can lose data. None: not known
    history: bytes = b""  # the id of the history that has this version; empty for a stream
    unreadable: list[str] = field(default_factory=list)  # entries that a backup could not read, and has left out
    reasons: dict[str, str] = field(default_factory=dict)  # for each of those
    private: bool | None = None  # False: anyone can read it; None: the put has not decided that
    degraded: list[str] = field(default_factory=list)  # the notes that `allow_degraded` would have accepted

    @property
    def stated_losses(self) -> int | None:
        """The figure for people: the most complete one that is known."""
        return next(
            (each for each in (self.links_losses_survived, self.losses_survived, self.parity) if each is not None), None
        )

    @property
    def warnings(self) -> list[str]:
        """One line for each entry that is not stored as it was, and for each lasting loss of safety."""
        return [
            *(f"{printable(path)} changed while it was read, so its stored copy may be inconsistent" for path in self.changed),
            *(f"{printable(path)} vanished before it was read, and is not stored" for path in self.vanished),
            *(f"{printable(path)} is not stored: {why}; make it readable, or exclude it" for path, why in self.reasons.items()),
            *self.degraded,
        ]

    def degraded_by(self, note: str, options: PutOptions) -> PutResult:
        """Make a note on a lasting loss of safety a warning, unless the user has accepted that or no data is new."""
        return self if options.allow_degraded or not self.encoded_bytes else replace(self, degraded=[*self.degraded, note])


@dataclass(frozen=True, slots=True)
class UnfinishedPut:
    """Sizes are approximate, and exclude redundancy. Times are Unix times."""

    path: str
    private: bool
    running: bool
    done_bytes: int
    total_bytes: int
    began_ms: int
    active_ms: int
    expires_ms: int  # it is abandoned then, unless it has run again


@dataclass(frozen=True, slots=True)
class Culprit:
    """A node that sent corrupt data."""

    node: NodeID
    reason: str
    node_name: str | None = None


@dataclass(frozen=True, slots=True)
class LeftOut:
    """A directory entry that was not written, because it is unavailable, of an unknown kind, or refused by the disk."""

    path: str  # relative to the requested path
    what: str  # a short description


@dataclass(frozen=True, slots=True)
class GetResult:
    content: CID
    kind: str
    files: int
    content_bytes: int  # written to the output
    moved_bytes: int  # everything received from peers
    seconds: float
    decoded_stripes: int
    culprits: list[Culprit] = field(default_factory=list)
    edge_bytes: int = 0  # block bytes from edge caches
    paid: int = 0  # base units promised to nodes for reading, in this session
    left_out: list[LeftOut] = field(default_factory=list)
    resumed_bytes: int = 0  # downloaded by an interrupted run
    cached_bytes: int = 0  # block bytes from the home's disk cache
    present_bytes: int = 0  # found in the destination's own files
    missing: list[LeftOut] = field(default_factory=list)  # unavailable entries, if the get kept going
    symlinks: int = 0  # the part of `files` that are symbolic links
    unwritable: list[LeftOut] = field(default_factory=list)  # entries that the destination cannot take, if the get kept going
    excluded: int = 0  # entries that a pattern left out; a directory is one

    def require_complete(self) -> None:
        """Raise UnavailableError, with the paths as its field `missing`, if entries were unavailable, or else StorageError if
        the destination refused some. The field `unwritable` has the `path` of each of those, and `what` is wrong.
        """
        unwritable = [{"path": each.path, "what": each.what} for each in self.unwritable]
        if self.missing:
            first = self.missing[0]
            raise UnavailableError(
                f"the output lacks {len(self.missing):,} of its files or directories, such as {first.path!r}: {first.what}",
                hint="all others were written; run the same command again to fetch only the missing ones",
                missing=[each.path for each in self.missing],
                unwritable=unwritable,
            )
        if self.unwritable:
            first = self.unwritable[0]
            raise StorageError(
                f"the destination cannot take {len(unwritable):,} of the entries, such as {first.path!r}: {first.what}",
                hint="all others were written; to get one under another name: dds get CONTENTID --path PATH -o OTHER",
                unwritable=unwritable,
            )


@dataclass(frozen=True, slots=True)
class Entry:
    """One row of a directory listing."""

    name: str
    kind: str  # "file", "directory", "symlink", "missing", or another codec such as "dag-cbor"
    size: int  # a file's size; for anything else, the size in its link
    content: CID  # its own CID, which the network finds only if it was also put separately
    path: str = ""  # relative to the listed object; use it to fetch the entry
    problem: str | None = None  # why it could not be described


@dataclass(frozen=True, slots=True)
class HolderStat:
    index: int
    node: NodeID
    region: str
    operator: str
    live: bool
    subnet: str = ""
    node_name: str | None = None


@dataclass(frozen=True, slots=True)
class SegmentStat:
    segment: SegmentID
    k: int
    n: int
    live: int
    stripes: int
    encoded_bytes: int
    holders: list[HolderStat]
    attributed_bytes: int = 0  # this object's share of encoded_bytes, stripe by stripe
    sponsors: int | None = None  # contracts that pay for it; None: not known
    shared_bytes: int | None = None  # the part of attributed_bytes that several contracts pay for; None: unknown
    used_stripes: list[int] = field(default_factory=list)  # the object's stripes; empty if the index is unreadable
    class_name: str = ""  # as its encoding record states it
    lacks_room: bool = False  # it has lost fragments that no node has room for


@dataclass(frozen=True, slots=True)
class ContentStat:
    content: CID
    kind: str
    class_name: str
    publisher: PublisherID
    chunker: str
    content_bytes: int
    dag_bytes: int
    unique_bytes: int  # of the distinct blocks
    stored_bytes: int  # the same after compression
    encoded_bytes: int  # all fragments of all its segments
    dedup_saved_bytes: int  # dag_bytes - unique_bytes
    compression_saved_bytes: int  # unique_bytes - stored_bytes
    nodes: int  # reachable holders; `regions` and `operators` count theirs
    regions: int
    operators: int
    losses_survived: int  # further node failures that the weakest segment tolerates
    segments: list[SegmentStat] = field(default_factory=list)
    is_measured: bool = True  # sizes come from the segments' indexes; False: those were not read, so from the manifest
    attributed_bytes: int = 0  # this object's share of encoded_bytes, including its manifest's sections
    stored_again_bytes: int = 0  # blocks that are also stored in a second segment
    shared_bytes: int | None = None  # the part of attributed_bytes that several contracts pay for; None: unknown
    findings: list[str] = field(default_factory=list)  # discrepancies with the manifest, and failed checks
    term: str | None = None  # "paid", "ended", "unregistered"; None: unpaid network, or unknown
    paid_until: str | None = None  # ISO 8601, UTC
    paid_until_ms: int | None = None
    renews: bool | None = None  # the ledger has funds to renew it; None if unknown or the ledger has no automatic renewal
    kept_until: str | None = None  # estimated end of those renewals at today's price
    kept_until_ms: int | None = None
    in_grace: bool = False  # its term is over, and its repair reserve pays until `paid_until`
    contracts: list[str] = field(default_factory=list)  # the publisher's paying contracts, which anyone may endow
    sealed: str | None = None  # "all" or "partly": how much is stored as sealed copies; None: nothing, or unknown
    partial: bool = False  # no manifest that was found covers every block
    room: str | None = None  # "log" or "head": it reserves room for one, and the sizes above are of unstored filler
    room_bytes: int | None = None  # the log's capacity
    nines: float | None = None  # durability over a year, from the fragments that are live now (protocol/nines.py)
    stored_until: str | None = None  # with its renewals and, for the home's own objects, its dependencies
    stored_until_ms: int | None = None
    subnets: int = 0  # of the reachable holders
    subnets_observed: bool = False  # by witnesses; False: as the nodes declare them
    subnet_fragments_max: int = 0  # the most live fragments of one segment in one subnet
    losses_after_subnet: int = 0  # `losses_survived` without the worst subnet; negative: its loss alone loses data
    is_crowded: bool = False  # the network has the subnets to spread it further, which repair does
    links_losses_survived: int | None = None  # `losses_survived` of the weakest among it and all that it needs
    weakest_link: str | None = (
        None  # a head, log, index or catalog that it needs and that has fewer nines; `nines` includes all
    )
    measured_upload_bytes_per_s: int | None = None  # of a node, as `nines` uses it; None: it assumes 20 Mbit/s
    unrepairable_segments: int = 0  # for lack of room, also of what it needs; `nines` assumes that they stay so
    room_warning: str | None = None  # nodes lack room for its repairs, now or after a loss; says what to do


@dataclass(frozen=True, slots=True)
class HomeStat:
    """Totals over a home's objects. A shared block counts once."""

    contents: int
    counted: int  # objects that could be measured
    logical_bytes: int  # all blocks of all objects, including repeats
    unique_bytes: int
    stored_bytes: int
    attributed_bytes: int
    dedup_saved_bytes: int  # logical_bytes - unique_bytes
    compression_saved_bytes: int  # unique_bytes - stored_bytes
    stored_again_bytes: int
    segments: int
    findings: list[str] = field(default_factory=list)
