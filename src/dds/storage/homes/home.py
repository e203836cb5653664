"""The home directory of a user or node: its layout and its two configuration files.

    HOME/  0700
      config.toml      the network's name and bootstrap nodes
      identity.key     the creator's Ed25519 seed, 0600
      working-key.json if that is a working key: its root and name (storage/homes/working_key.py)
      wallets/         further accounts on the ledger: NAME.key, 0600
      catalog.sqlite   what this home has published, and interrupted uploads
      catalog-sync     whether the catalog is kept on the network too (storage/homes/catalog_mode.py)
      file-cache.db    the chunks of files that puts have read (storage/trees/file_cache.py)
      node-names       the names of nodes, as last read (storage/homes/known_names.py)
      known-nodes      nodes that answered recently (storage/homes/known_nodes.py)
      commands.sock    the socket of the command server (apps/cli/warm.py)
      schedules/       the scheduled backups (storage/homes/schedules.py)
      spool/           data space of uploads in progress
      cache/           recently read blocks (storage/node_state/home_cache.py)
      terms/           the default term of each contract (storage/client_state/standing_terms.py)
      policy.toml      optional rules that choose a put's class (storage/homes/policy_file.py)
      names/           the gateway operator's names under /ipns/ (gateway/names.py)
      certificates.json  the gateway's count of names with a certificate (gateway/certificates.py)
      repairs          the daemon's repair queue (storage/node_state/repair_state.py); a node has one, too
      node/            one node, if this home runs one: node.toml, node.key, store/, origin/, edge/, node.log, ports.json,
                       state.json
      devnet/          a local network: devnet.json and nodes/NAME/, each laid out like node/ above

Defines file names, permissions, and the configuration keys with their limits. config_file.py reads and writes the
configuration. Values that a program chose are kept separately: a daemon's assigned ports are in ports.json.
"""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, Literal

import msgspec

from dds import platforms
from dds.primitives.errors import ConfigError, DDSError, InputError
from dds.primitives.money import AMOUNT_MAX, TOKEN
from dds.primitives.node_names import checked_name
from dds.primitives.units import GIB, MIB
from dds.storage.disk.config_file import (
    CONFIG_FILE_BYTES_MAX,
    NOT_A_KEY,
    UNITS_MAX,
    BaseUnits,
    Size,
    checked,
    load_config,
    parse_config,
    read_text,
    seconds,
    write_config,
)
from dds.storage.disk.fileops import FileOps, write_atomic
from dds.storage.homes.addresses import LedgerAccess, parse_host_port, parse_node_address
from dds.storage.homes.config_types import *  # noqa: F403 - one import path for a configuration and its types
from dds.storage.homes.config_types import (
    DAY_S,
    DOMAINS_COUNT_MAX,
    TIME_S_MAX,
    ArchiveDays,
    CommandLine,
    DnsResolver,
    Domain,
    GenesisHash,
    Host,
    Hosts,
    IpNetworks,
    Label,
    LanHost,
    LedgerAddress,
    LedgerHosts,
    Memory,
    MonthlySize,
    Peers,
    Port,
    PublicName,
    Rate,
    Role,
    RoundTrip,
    Url,
)
from dds.wire.invitation import Gateways

if TYPE_CHECKING:
    from dds.primitives.keys import SigningKey

DEFAULT_HOME: Final = "~/.dds"
CONNECT_HINT: Final = (
    "join one with 'dds network join INVITATION', create one with 'dds network create NAME', try one on this machine with "
    "'dds devnet up', or choose another home with --home or DDS_HOME"
)
HOME_VARIABLE: Final = "DDS_HOME"
WORKING_KEY_NAME: Final = "working-key.json"
BACKED_UP_NAME: Final = "backed-up"
EXPECTED_NAME: Final = "key-expected"
RESTORE_UNFINISHED: Final = b"restore\n"  # in that file, which is otherwise empty
FINISH_RESTORE: Final = (
    "get an invitation from any member, run 'dds network join INVITATION', and then repeat: dds key restore FILE"
)
PORTS_NAME: Final = "ports.json"
PRIVATE_DIRECTORY_MODE: Final = 0o700
UNATTENDED_LIMIT: Final = 5 * TOKEN  # base units in 30 days: a month's rent for 5 TiB of fragments, at the starting price


@dataclass(frozen=True, slots=True)
class ClientConfig:
    """config.toml."""

    network: Label
    bootstrap: Peers = ()  # asked first for content and peers
    dht_bootstrap: Hosts = ()
    host: Host = "127.0.0.1"  # bound while a put serves its own content; readers must be able to dial it
    ledger: LedgerAddress = ""  # the ledger host; empty if this home uses none
    accept_quotes: bool = False  # a put shows its cost and continues without asking
    region: Label = "local"  # nodes in this region are asked first
    reading_deposit: BaseUnits = 0  # base units added when the deposit cannot pay for reads; 0: only free reads
    reading_price_max: BaseUnits = 10_000  # base units per KiB; dearer nodes are skipped
    simulated_rtt_ms: RoundTrip = 0  # added to every exchange with a node of another region; a devnet's test aid
    archive: Literal["auto", "16+16", "6+6"] = "auto"  # of class archive; auto: by the archive nodes
    lan: bool = False  # discover nodes on the local network, without a bootstrap node
    lan_host: LanHost = ""  # the address of the interface to search on; empty: all
    ack: Literal["all", "fast", "local"] = "all"  # the default of `dds put --ack`
    archive_after_days: ArchiveDays = 0  # 'dds tier' archives content that is unread for this long; 0: never
    ledger_hosts: LedgerHosts = ()  # further hosts of the same ledger, for failover
    ledger_genesis: GenesisHash = ""  # heads of any other ledger are refused
    renew_limit: BaseUnits = 0  # base units for renewals in 30 days, if the identity has no budget on the ledger yet; 0: any
    auto_compact: bool = True  # removals and the daemon repack segments where that saves more than it costs
    cache: Literal["gateway", "all", "off"] = "gateway"  # which reads use the disk cache
    cache_bytes_max: Memory = GIB
    public_gateways: Gateways = ()  # of the network; links for readers name the first
    unattended_limit: BaseUnits = dataclasses.field(default=UNATTENDED_LIMIT, kw_only=True)  # paid unasked in 30 days
    dns: DnsResolver = dataclasses.field(default="", kw_only=True)  # the resolver for links with a site's own domain
    auto_renew: bool = dataclasses.field(default=True, kw_only=True)  # like renew_limit, only until the ledger has a budget
    directory: str = dataclasses.field(default="", compare=False, metadata=NOT_A_KEY)  # of the file

    @property
    def ledger_access(self) -> LedgerAccess:
        return _ledger_access(self)

    @property
    def first_budget(self) -> int:
        """The limit of automatic renewal for an identity that has none on the ledger; 0: off."""
        if not self.auto_renew:
            return 0
        return self.renew_limit if 0 < self.renew_limit < UNITS_MAX else AMOUNT_MAX

    def public_url(self, path: str) -> str | None:
        """The link at which a reader without DDS opens a path such as /ipns/NAME/; None if the network names no gateway."""
        return self.public_gateways[0] + path if self.public_gateways else None


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """node.toml. A limit of 0 bytes per second means none."""

    name: Label
    network: Label
    host: Host = "127.0.0.1"  # the bind address; all interfaces only if the operator asks for it
    port: Port = 0  # 0: any free one at the first start, kept from then on
    dht_port: Port = 0
    advertised: Hosts = ()  # the addresses that others dial; empty: host and port above
    roles: Annotated[tuple[Role, ...], msgspec.Meta(min_length=1, max_length=6)] = ("ssn",)
    region: Label = "local"
    operator: Label = "local"
    subnet: Label = "local"
    capacity_bytes: Size = 20 * GIB
    upload_bytes_per_s: Rate = 0
    download_bytes_per_s: Rate = 0
    memory_bytes_max: Memory = 64 * MIB  # total size of the bodies in flight
    trash_window_s: Annotated[int, seconds(0, TIME_S_MAX)] = 7 * DAY_S
    origin_keep_s: Annotated[int, seconds(0, TIME_S_MAX)] = 3600  # how long a copy stays after the last receipt
    origin_gather_s: Annotated[int, seconds(0, DAY_S)] = 600  # how long small puts wait to be batched
    origin_bytes_max: Size = 100 * GIB  # total size of an origin's own copies
    bootstrap: Peers = ()
    dht_bootstrap: Hosts = ()
    nat: Literal["off", "auto", "fallback"] = "off"  # ask the router to forward our ports; fallback: only if they are closed
    ledger: LedgerAddress = ""  # the ledger host for audits and payment; empty: the node stores for free
    settle_epochs: Annotated[int, msgspec.Meta(ge=1, le=10_000)] = 24  # how often the ledger pays out what it has earned
    rules_max: Annotated[int, msgspec.Meta(ge=0, le=1 << 16)] = 0  # the newest ledger rules to accept; 0: all that dds knows
    read_price: BaseUnits = 1_862  # base units per KiB beyond the free allowance
    free_read_bytes_per_day: Size = GIB  # per reader
    read_debt_bytes_max: Size = 16 * MIB  # a reader with this much unpaid is refused until it pays
    reading_deposit: BaseUnits = 0  # as in config.toml; pays for the node's own reads, from its account
    reading_price_max: BaseUnits = 10_000  # base units per KiB
    edge_bytes_max: Size = 10 * GIB  # size of an edge's cache
    edge_ttl_s: Annotated[int, seconds(1, TIME_S_MAX)] = 7 * DAY_S  # unread blocks expire after this
    simulated_rtt_ms: RoundTrip = 0  # added to every exchange with a node of another region; a devnet's test aid
    lan: bool = False  # use discovery on the local network of `host`
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    gateway_host: Host = "127.0.0.1"  # bound by the role gateway
    gateway_port: Port = 8080  # 0: any free one, at each start
    gateway_domains: Annotated[tuple[Domain, ...], msgspec.Meta(max_length=DOMAINS_COUNT_MAX)] = ()  # the gateway's host names
    gateway_dns: DnsResolver = ""  # the resolver for DNSLink names
    gateway_trusted_proxies: IpNetworks = ("127.0.0.0/8", "::1")  # whose X-Forwarded headers count
    ledger_hosts: LedgerHosts = ()  # further hosts of the same ledger, for failover
    ledger_genesis: GenesisHash = ""  # heads of any other ledger are refused
    repair_workers: Annotated[int, msgspec.Meta(ge=1, le=64)] = 4  # segments that it repairs at a time
    repair_after_losses: Annotated[int, msgspec.Meta(ge=0, le=128)] = 0  # repair at the latest after so many; 0: by class
    repair_brake_periods: Annotated[int, msgspec.Meta(ge=0, le=30)] = 3  # times down_epochs that an outage brakes; 0: never
    scrub_period_s: Annotated[int, seconds(1, TIME_S_MAX)] = 30 * DAY_S  # time for a full scrub
    scrub_round_s: Annotated[int, seconds(1, TIME_S_MAX)] = 6 * 3600  # pause between two rounds of the scrub
    ask_price_min: BaseUnits = 0  # per MiB-epoch: the asking price when the node is empty
    ask_price_max: BaseUnits = 0  # the price when it is full; 0: the price does not follow the free space
    probe_period_s: Annotated[int, seconds(1, TIME_S_MAX)] = DAY_S  # how often a witness test-reads each node
    directory: str = dataclasses.field(default="", compare=False, metadata=NOT_A_KEY)  # of the file
    monthly_traffic_bytes: MonthlySize = 0  # sent and received together; 0: no cap
    traffic_reset_day: Annotated[int, msgspec.Meta(ge=1, le=31)] = 1  # of the month, in UTC
    rebalance: bool = True  # hand a few shares a day to much emptier nodes
    alert_url: Url = dataclasses.field(default="", repr=False)  # a webhook; such URLs contain secrets
    alert_command: CommandLine = dataclasses.field(default="", repr=False)
    heartbeat_url: Url = dataclasses.field(default="", repr=False)
    use_relays: bool = True  # be reached through other members while nobody can dial this node
    offer_relay: bool = True  # carry the connections of members that cannot be dialled
    public_name: PublicName = ""  # published on the ledger, unlike `name`; empty: the name there stays

    @property
    def ledger_access(self) -> LedgerAccess:
        return _ledger_access(self)


def _ledger_access(config: ClientConfig | NodeConfig) -> LedgerAccess:
    access = LedgerAccess.of(config.ledger, config.ledger_hosts, config.ledger_genesis)
    return LedgerAccess(access.hosts, access.genesis, config.bootstrap, Path(config.directory) if config.directory else None)


@dataclass(frozen=True, slots=True)
class Ports:
    """ports.json: the ports assigned to a daemon whose configuration says 0. They are reused, because peers remember them."""

    port: int = 0
    dht_port: int = 0


@dataclass(frozen=True, slots=True)
class NodeState:
    """state.json: written by a running node once it serves, removed at a clean stop."""

    pid: int
    id: str  # the NodeID's text form
    address: str  # host:port of the peer interface
    dht_address: str = ""
    started_ms: int = 0  # Unix time
    roles: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class NodeHome:
    """The files of one node."""

    root: Path

    @property
    def config_file(self) -> Path:
        return self.root / "node.toml"

    @property
    def key_file(self) -> Path:
        return self.root / "node.key"

    @property
    def store_dir(self) -> Path:
        return self.root / (os.readlink(self.store_link) if self.store_link.is_symlink() else "store")

    @property
    def store_link(self) -> Path:
        """Leads to the store once it has been moved."""
        return self.root / "store.moved"

    @property
    def proposal_file(self) -> Path:
        """Holds a capacity that the operator did not choose, until the node registers."""
        return self.root / "proposed-capacity"

    @property
    def shrinking_file(self) -> Path:
        """Exists until the node has handed over what exceeds a lowered capacity."""
        return self.root / "shrinking"

    @property
    def log_file(self) -> Path:
        return self.root / "node.log"

    @property
    def state_file(self) -> Path:
        return self.root / "state.json"

    @property
    def origin_dir(self) -> Path:
        """Holds one directory for each put handed to the origin."""
        return self.root / "origin"

    @property
    def repairs_file(self) -> Path:
        """The node's repair queue and recent results."""
        return self.root / "repairs"

    @property
    def purse_file(self) -> Path:
        """The node's payment channels for its reads from other nodes."""
        return self.root / "purse.sqlite"

    @property
    def edge_dir(self) -> Path:
        """An edge's cached blocks."""
        return self.root / "edge"

    def read_state(self) -> NodeState | None:
        """Return the state that the node last wrote, or None. It does not prove that the process is still running."""
        try:
            return msgspec.json.decode(self.state_file.read_bytes(), type=NodeState)
        except FileNotFoundError, msgspec.DecodeError:
            return None

    def write_state(self, state: NodeState) -> None:
        write_atomic(self.state_file, msgspec.json.encode(state))


@dataclass(frozen=True, slots=True)
class Home:
    """The files of one person's home."""

    root: Path

    @classmethod
    def open(cls, path: Path | None = None) -> Home:
        """Open the home at `path`, else $DDS_HOME, else ~/.dds. A missing one is created, private to its owner.

        Raises:
            ConfigError: it is not a directory, belongs to another user, or cannot be created.
        """
        return cls(private_directory(home_path(path)))

    @property
    def config_file(self) -> Path:
        return self.root / "config.toml"

    @property
    def identity_file(self) -> Path:
        return self.root / "identity.key"

    @property
    def wallets_dir(self) -> Path:
        return self.root / "wallets"

    @property
    def catalog_file(self) -> Path:
        return self.root / "catalog.sqlite"

    @property
    def catalog_mode_file(self) -> Path:
        return self.root / "catalog-sync"

    def note_backed_up(self) -> None:
        """A failure is ignored: a home on a full or read-only disk needs its key backup most."""
        with suppress(OSError, DDSError):
            write_atomic(self.root / BACKED_UP_NAME, self.identity().public)

    def is_backed_up(self) -> bool:
        """Whether the present identity was written to a key backup, came from one, or derives from a root."""
        if (self.root / WORKING_KEY_NAME).exists():
            return True
        try:
            return (self.root / BACKED_UP_NAME).read_bytes() == self.identity().public
        except OSError:
            return False

    @property
    def known_nodes_file(self) -> Path:
        return self.root / "known-nodes"

    @property
    def terms_dir(self) -> Path:
        return self.root / "terms"

    @property
    def repairs_file(self) -> Path:
        """The daemon's repair queue and recent results."""
        return self.root / "repairs"

    @property
    def policy_file(self) -> Path:
        return self.root / "policy.toml"

    @property
    def names_dir(self) -> Path:
        return self.root / "names"

    @property
    def cache_dir(self) -> Path:
        return self.root / "cache"

    @property
    def alerts_dir(self) -> Path:
        return self.root / "alerts"

    @property
    def buckets_dir(self) -> Path:
        return self.root / "buckets"

    @property
    def spool_dir(self) -> Path:
        return self.root / "spool"

    @property
    def node(self) -> NodeHome:
        return NodeHome(self.root / "node")

    @property
    def devnet_dir(self) -> Path:
        return self.root / "devnet"

    def client_config(self) -> ClientConfig:
        """
        Raises:
            ConfigError: config.toml is missing or invalid.
        """
        if not self.config_file.exists():
            raise ConfigError(f"{self.root} is not connected to a network: it has no config.toml", hint=setup_hint(self.root))
        return load_client_config(self.config_file)

    def identity(self) -> SigningKey:
        """Return the creator's key, creating it at first use.

        Raises:
            ConfigError: the key is missing but has stored objects, which another key could neither renew nor remove; or it
                is to come from a key backup.
        """
        from dds.storage.homes.keyfile import load_or_create_key

        if self.is_restore_unfinished():
            raise ConfigError("the restore is unfinished: this home has no key yet to find your data with", hint=FINISH_RESTORE)
        if not self.identity_file.exists() and (self.root / EXPECTED_NAME).exists():
            raise ConfigError(
                f"{self.root} was connected from a key backup, but has no key yet",
                hint="repeat 'dds key restore' or 'dds key revoke'; for a new identity, run: dds network join INVITATION",
            )
        return load_or_create_key(self.identity_file, self.catalog_file if self._has_put() else None)

    def expect_identity(self, is_expected: bool = True) -> None:
        """Keep commands from making up an identity while this home waits for one from a key backup. Raises ConfigError."""
        if not is_expected:
            (self.root / EXPECTED_NAME).unlink(missing_ok=True)
        elif not (self.identity_file.exists() or self.is_restore_unfinished()):
            write_atomic(self.root / EXPECTED_NAME, b"")

    def note_unfinished_restore(self) -> None:
        """As `expect_identity`, but joining a network makes up none either. Raises ConfigError."""
        if not self.identity_file.exists():
            write_atomic(self.root / EXPECTED_NAME, RESTORE_UNFINISHED)

    def is_restore_unfinished(self) -> bool:
        note = self.root / EXPECTED_NAME
        return not self.identity_file.exists() and note.exists() and note.stat().st_size > 0

    def _has_put(self) -> bool:
        """Called only in the rare case that the key is missing."""
        if self.identity_file.exists() or not self.catalog_file.exists():
            return False
        from dds.storage.disk.database import damaged_copies
        from dds.storage.disk.read_only import has_rows

        return has_rows(self.catalog_file, "contents") or bool(damaged_copies(self.catalog_file))


def home_path(path: Path | None = None) -> Path:
    """Return the home's absolute path: `path`, else $DDS_HOME, else ~/.dds."""
    chosen = path if path is not None else Path(os.environ.get(HOME_VARIABLE) or DEFAULT_HOME)
    return Path(os.path.abspath(chosen.expanduser()))


def setup_hint(root: Path, hint: str = CONNECT_HINT) -> str:
    """Advice for a home that lacks something. One in a custom place that was never set up may be an unmounted disk."""
    if root == Path(os.path.expanduser(DEFAULT_HOME)) or os.path.exists(Home(root).config_file):
        return hint
    return f"if this home is on a separate disk, check that it is mounted. Otherwise {hint}"


def private_directory(path: Path) -> Path:
    """Ensure that `path` is a directory that only this user can enter. A new one is created durably, with mode 0700.

    Raises:
        ConfigError: that is not possible.
    """
    try:
        new = [each for each in (path, *path.parents) if not each.exists()]
        path.mkdir(mode=PRIVATE_DIRECTORY_MODE, parents=True, exist_ok=True)
        if new:
            platforms.make_private(path)
        for made in new:
            with suppress(PermissionError):  # a directory that may be entered and not read
                FileOps().sync_directory(made.parent)
        info = path.stat()
    except FileExistsError:
        raise ConfigError(f"{path} is not a directory") from None
    except OSError as error:
        raise ConfigError(f"cannot use the directory {path}: {error.strerror}") from None
    if (exposed := platforms.exposure(path, info)) is not None:
        problem, remedy = exposed
        raise ConfigError(f"{path} {problem}", hint=remedy or "choose another directory with --home or DDS_HOME")
    return path


def load_client_config(path: Path) -> ClientConfig:
    """
    Raises:
        ConfigError: naming the file and the key.
    """
    return _client_config(path, read_text(path, CONFIG_FILE_BYTES_MAX))


@lru_cache(1)  # a session reads the file for every put, so that a change counts at once
def _client_config(path: Path, text: str) -> ClientConfig:
    config = parse_config(path, text, ClientConfig)
    _check_addresses(path, config, config.dht_bootstrap)
    return dataclasses.replace(config, directory=str(path.parent))


def in_region(config: ClientConfig, region: str) -> ClientConfig:
    """Return the configuration with another region.

    Raises:
        InputError: the region name is invalid.
    """
    try:
        return dataclasses.replace(config, region=checked(region, Label))
    except InputError as error:
        raise InputError(f"invalid region: {error.message}") from None


def load_node_config(path: Path) -> NodeConfig:
    """Load node.toml, filling in the previously assigned ports where it says 0.

    Raises:
        ConfigError: naming the file and the key.
    """
    config = load_config(path, NodeConfig)
    _check_addresses(path, config, config.dht_bootstrap + config.advertised)
    if config.ask_price_min > config.ask_price_max:
        raise ConfigError(f"{path}: ask_price_min is above ask_price_max", hint="raise ask_price_max, or remove both")
    try:
        config = dataclasses.replace(config, public_name=checked_name(config.public_name))
    except InputError as error:
        raise ConfigError(f"{path}: public_name: {error.message}", hint=error.hint, key="public_name") from None
    kept = kept_ports(path)
    return dataclasses.replace(
        config, port=config.port or kept.port, dht_port=config.dht_port or kept.dht_port, directory=str(path.parent)
    )


def write_client_config(path: Path, config: ClientConfig) -> None:
    """Write config.toml, preserving manual edits (see `write_config`)."""
    write_config(path, config)


def write_node_config(path: Path, config: NodeConfig, *, chosen: Collection[str] = ()) -> None:
    """Write node.toml, preserving manual edits (see `write_config`)."""
    write_config(path, config, before=load_node_config(path) if path.exists() else None, chosen=chosen)


def kept_ports(config_file: Path) -> Ports:
    """Return the ports assigned to this configuration's daemon; 0 if it has not run or the configuration sets them."""
    try:
        return msgspec.json.decode(config_file.with_name(PORTS_NAME).read_bytes(), type=Ports)
    except FileNotFoundError, msgspec.DecodeError:
        return Ports()


def keep_ports(config_file: Path, ports: Ports) -> None:
    if ports != kept_ports(config_file):
        write_atomic(config_file.with_name(PORTS_NAME), msgspec.json.encode(ports))


def _check_addresses(path: Path, config: ClientConfig | NodeConfig, hosts: tuple[str, ...]) -> None:
    if config.ledger_hosts and not config.ledger:
        raise ConfigError(f"{path}: ledger_hosts is set, but ledger is empty", hint="set ledger to the first host")
    try:
        for text in config.bootstrap + config.ledger_access.hosts:
            parse_node_address(text)
        for text in hosts:
            parse_host_port(text)
    except InputError as error:
        raise ConfigError(f"{path}: {error.message}", hint=error.hint) from None
