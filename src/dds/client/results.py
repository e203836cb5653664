"""Options and results of the client's operations: plain data for the command line and for programs. Sizes are in bytes."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from dds.erasure.geometry import ARCHIVE_CLASS, ARCHIVES, STANDARD
from dds.primitives.cid import CID
from dds.primitives.ids import NodeID, PublisherID, SegmentID
from dds.storage.homes.home import ClientConfig
from dds.wire.origin import Payment as Payment


@dataclass(frozen=True, slots=True)
class PutOptions:
    class_name: str = "auto"  # by the class policy; whatever else is named here always wins
    k: int | None = None  # with class "custom"
    m: int | None = None
    chunker: str = "fixed"
    hidden: bool = False
    follow_symlinks: bool = False
    ack: str = "all"  # "fast" returns at k + ceil(2m/3) receipts, "local" before any; both need this home's running daemon
    dedup: str = "network"  # what need not be sent: "network" asks for it there, "home" knows this home's puts only, "off" none
    term: str = ""  # how long it is paid for, where the network is paid: "30d", or a number of epochs; empty: 720 epochs
    price_max: int | None = None  # per MiB-epoch; None: twice the price that was quoted
    archive_after_days: int | None = None  # unread, then 'dds tier' archives it; from the policy's rule; None: no rule says so
    exclude: tuple[str, ...] = ()  # patterns of what is left out, in the syntax of .gitignore
    private: bool | None = None  # encrypted here; None: public, but refused if its name was private
    key_of: CID | None = None  # private, with the key of that content of this home
    sealed: bool = False  # each holder keeps a copy of its own and proves that; it costs more
    until_ms_min: int = 0  # Unix time: the term is lengthened to reach it; only with ack "all"
    log: bool | None = False  # a small put may go into the log of posts; None: once this home makes such puts often
    more_small: int = 0  # small puts that the caller makes beside this one, for that decision
    avoid: frozenset[NodeID] = frozenset()  # selected nodes that spares replace from the start; only with ack "all"
    previous: CID | None = None  # the version to deduplicate against; None: the newest of this name. Only with ack "all"
    by_default: bool = False  # set when the class is chosen: nobody named it, so the content may be widened later


def noted_geometry(options: PutOptions) -> tuple[int | None, int | None]:
    """For the catalog. In class standard it is noted only for a default put, which tells that from a named class."""
    return STANDARD if options.by_default and options.class_name == "standard" else (options.k, options.m)


def on_network(options: PutOptions, config: ClientConfig) -> PutOptions:
    """With the geometry that class archive has on this network: whoever goes on with the put need not know the network's."""
    if options.class_name != ARCHIVE_CLASS or options.k is not None:
        return options
    k, m = ARCHIVES[config.archive]
    return replace(options, k=k, m=m)


@dataclass(frozen=True, slots=True)
class Progress:
    phase: str  # "reading", "sending", "uploading", "committing", "fetching", ...
    done_bytes: int
    total_bytes: int | None = None
    detail: str = ""  # of phase "waiting": for what, in words; empty when it is there


@dataclass(frozen=True, slots=True)
class PutResult:
    content: CID
    kind: str
    files: int
    content_bytes: int
    dag_bytes: int
    unique_bytes: int
    stored_bytes: int  # the distinct blocks after compression
    encoded_bytes: int  # fragments kept by nodes for what was new, parity included
    sent_bytes: int  # bodies sent this time; less than encoded when a broken put was resumed
    reused_bytes: int  # raw bytes that the network already had
    segments: int
    nodes: int
    regions: int
    operators: int
    seconds: float
    reused_from_others_bytes: int = 0  # of reused_bytes: encoded by other publishers, read back and checked
    notes: list[str] = field(default_factory=list)  # bent rules, replaced nodes
    payment: Payment | None = None  # where the network is paid
    losses_survived: int | None = None  # with ack "fast": how many nodes of any segment may go at this moment
    class_name: str = ""  # what "auto" came to, too
    reused_stored_bytes: int = 0  # of reused_bytes: what they take where they lie, after compression
    on_network: bool = True  # False: with ack "local", only this machine has it so far, and its daemon serves and sends it
    sent_by_ms: int | None = None  # Unix time at which the daemon sends it at the latest; None: it waits for no others
    link: str = field(default="", repr=False)  # what readers need: the ContentID, of a private content with "#" and its key
    origin_reachable: bool | None = None  # with ack "local": whether other machines are known to reach the daemon
    parity: int | None = None  # with ack "all": every segment survives the loss of this many nodes
    nines: float | None = None  # with ack "all": durability over a year (protocol/nines.py)


@dataclass(frozen=True, slots=True)
class Culprit:
    """A node whose bytes failed their hash."""

    node: NodeID
    reason: str


@dataclass(frozen=True, slots=True)
class LeftOut:
    """An entry of a directory that was not written: it is no file, directory or symbolic link, but something else."""

    path: str  # inside what was asked for
    what: str  # in a few words


@dataclass(frozen=True, slots=True)
class GetResult:
    content: CID
    kind: str
    files: int
    content_bytes: int  # written to the output
    moved_bytes: int  # received from peers, all of it
    seconds: float
    decoded_stripes: int
    culprits: list[Culprit] = field(default_factory=list)
    edge_bytes: int = 0  # of blocks that came from edge caches
    paid: int = 0  # base units promised to nodes for reading, in this session
    left_out: list[LeftOut] = field(default_factory=list)
    resumed_bytes: int = 0  # that an interrupted run had downloaded
    cached_bytes: int = 0  # of blocks that came from the home's disk cache


@dataclass(frozen=True, slots=True)
class Entry:
    """One row of a directory listing."""

    name: str
    kind: str  # "file", "directory", "symlink"; "missing"; or the codec of what is none of these, such as "dag-cbor"
    size: int  # of the file's bytes; of all else, what the link to it says
    content: CID  # its own; nobody is asked for that, unless it was put by itself as well
    path: str = ""  # from the content that was listed: by that and this path it can be fetched
    problem: str | None = None  # why nothing more is known of it


@dataclass(frozen=True, slots=True)
class HolderStat:
    index: int
    node: NodeID
    region: str
    operator: str
    live: bool


@dataclass(frozen=True, slots=True)
class SegmentStat:
    segment: SegmentID
    k: int
    n: int
    live: int
    stripes: int
    encoded_bytes: int
    holders: list[HolderStat]
    attributed_bytes: int = 0  # of encoded_bytes, by this content's share of each stripe
    sponsors: int | None = None  # contracts that pay for it; None: not known
    shared_bytes: int | None = None  # of attributed_bytes, in stripes that more than one contract pays for; None: not known
    used_stripes: list[int] = field(default_factory=list)  # that the content lies in; none where the index cannot be read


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
    stored_bytes: int  # of them, after compression
    encoded_bytes: int  # fragments of all its segments, whole ones
    dedup_saved_bytes: int  # dag_bytes - unique_bytes
    compression_saved_bytes: int  # unique_bytes - stored_bytes
    nodes: int  # that hold a fragment and answer; regions and operators are theirs
    regions: int
    operators: int
    losses_survived: int  # how many more of the worst segment's nodes may go
    segments: list[SegmentStat] = field(default_factory=list)
    is_measured: bool = True  # sizes are from the segments' indexes; else, as these cannot be read, from the manifest
    attributed_bytes: int = 0  # of encoded_bytes: this content's share of every stripe, the manifest's sections included
    stored_again_bytes: int = 0  # of blocks that lie in a second segment too
    shared_bytes: int | None = None  # of attributed_bytes, in stripes that more than one contract pays for; None: not known
    findings: list[str] = field(default_factory=list)  # where the manifest says otherwise
    term: str | None = None  # "paid", "ended", "unregistered"; None: nobody pays on this network, or it is not known
    paid_until: str | None = None  # ISO 8601, UTC
    paid_until_ms: int | None = None
    renews: bool | None = (
        None  # the ledger renews it when its term ends, for there is money; None: it does not do that, or unknown
    )
    kept_until: str | None = None  # about until when that goes on, at the price of today
    kept_until_ms: int | None = None
    in_grace: bool = False  # its term is over: it is kept until `paid_until` out of its repair reserve
    contracts: list[str] = field(default_factory=list)  # of its publisher, that pay for it: anybody may give to one
    sealed: str | None = None  # "all" or "partly": of how much its holders owe copies of their own; None: nothing, or unknown
    partial: bool = False  # no manifest that was found covers every block
    room: str | None = None  # "log" or "head": it reserves room for that, and the sizes above are of filler that nobody stores
    room_bytes: int | None = None  # that the log may take
    nines: float | None = None  # durability over a year, from the fragments that are live now (protocol/nines.py)
    stored_until: str | None = None  # with its renewals and, for the home's own objects, its dependencies
    stored_until_ms: int | None = None


@dataclass(frozen=True, slots=True)
class HomeStat:
    """Totals over the contents that were put from a home; a block of several of them counts once."""

    contents: int
    counted: int  # contents that could be measured
    logical_bytes: int  # all blocks of all contents, repeats counted
    unique_bytes: int
    stored_bytes: int
    attributed_bytes: int
    dedup_saved_bytes: int  # logical_bytes - unique_bytes
    compression_saved_bytes: int  # unique_bytes - stored_bytes
    stored_again_bytes: int
    segments: int
    findings: list[str] = field(default_factory=list)
