"""The directory of one ledger host, and its configuration file.

    ROOT/  0700
      ledger.toml     the engine, its address, and what the engine needs
      genesis.bin     the initial state: the same file at every host, byte for byte
      ledger.key      the host's Ed25519 seed, 0600: its NodeID is what clients pin
      ledger.sqlite   state, blocks and events
      checkpoints/    state snapshots, from which other hosts start
      cluster.key, nats/, cometbft/   of a replicated ledger (ledger_host/cluster)
      ledger-hosts, standby, nomination   who the hosts are, and how this machine may become one (ledger_host/succession)
      restored        when its operator last chose to go back to a backup
      ledger.log, state.json, ports.json

Defines file names and limits. The engines interpret their own options.
Source: docs/manual/engines.md.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec

from dds.ledger.genesis import GENESIS_BYTES_MAX, Genesis, genesis_bytes, read_genesis
from dds.primitives.amounts import parse_duration_ms
from dds.primitives.errors import ConfigError, FormatError
from dds.storage.disk.config_file import load_config, write_config
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import Host, LedgerHosts, Port, kept_ports, private_directory
from dds.storage.homes.keyfile import load_or_create_key

SERVERS_MAX: Final = 16
CHECKPOINTS_NAME: Final = "checkpoints"  # beside the ledger's file
FETCHED_NAME: Final = "fetched.checkpoint"  # from another host; an interrupted download is resumed
RESTORED_NAME: Final = "restored"
FOR_EVER: Final = "for ever"
KEEP_DEFAULT: Final = "90 days"
KEEP_MS_DEFAULT: Final = 90 * 86_400_000
Url = Annotated[
    str, msgspec.Meta(pattern=r"^[a-z]+://[!-~]{1,256}\Z", description="a URL without spaces, such as http://host:port")
]
Listen = Annotated[
    str,
    msgspec.Meta(
        pattern=r"^((unix|tcp)://[!-~]{1,256})?\Z", description="an address to listen at, unix://PATH or tcp://host:port"
    ),
]
HostID = Annotated[
    str, msgspec.Meta(pattern=r"^[a-z2-7]{52}\Z", description="a host's NodeID: 52 letters a to z and digits 2 to 7")
]

Keep = Annotated[
    str,
    msgspec.Meta(
        pattern=rf"^({FOR_EVER}|[0-9]{{1,6}} ?(min|minutes?|h|hours?|d|days?|w|weeks?|y|years?))\Z",
        description=f'a length of time with its unit, "{KEEP_DEFAULT}", or "{FOR_EVER}"',
    ),
]
Program = Annotated[str, msgspec.Meta(pattern=r"^[^\x00-\x1f]{0,4096}\Z", description="the path of a program")]


@dataclass(frozen=True, slots=True)
class LedgerConfig:
    """ledger.toml."""

    engine: Literal["embedded", "nats", "abci"] = "embedded"
    host: Host = "127.0.0.1"  # the bind address; all interfaces only if the operator asks for it
    port: Port = 0  # 0: any free one at the first start, kept from then on
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    nats_servers: Annotated[tuple[Url, ...], msgspec.Meta(max_length=SERVERS_MAX)] = ()
    nats_sequencers: Annotated[tuple[HostID, ...], msgspec.Meta(max_length=SERVERS_MAX)] = ()  # the same list at each host
    abci_listen: Listen = ""  # CometBFT's proxy_app; by default unix://ROOT/abci.sock
    abci_rpc: Url = "http://127.0.0.1:26657"  # CometBFT's rpc.laddr, as http
    keep: Keep = KEEP_DEFAULT  # how long blocks and events are kept
    members: LedgerHosts = ()  # all hosts, this one too; if set, the host runs its own NATS server or CometBFT node
    validators: Annotated[int, msgspec.Meta(ge=0, le=SERVERS_MAX)] = 0  # abci: the first N members vote
    program: Program = ""  # nats-server or cometbft

    @property
    def keep_ms(self) -> int | None:
        """None means forever."""
        return None if self.keep == FOR_EVER else parse_duration_ms(self.keep)


@dataclass(frozen=True, slots=True)
class LedgerState:
    """state.json: written by a running host once it serves, removed at a clean stop."""

    pid: int
    id: str  # the host's NodeID in text form
    address: str  # host:port
    network: str
    engine: str
    started_ms: int


@dataclass(frozen=True, slots=True)
class LedgerHome:
    """The files of one host."""

    root: Path

    @property
    def config_file(self) -> Path:
        return self.root / "ledger.toml"

    @property
    def genesis_file(self) -> Path:
        return self.root / "genesis.bin"

    @property
    def key_file(self) -> Path:
        return self.root / "ledger.key"

    @property
    def cluster_key_file(self) -> Path:
        """The secret that the NATS servers of one ledger share."""
        return self.root / "cluster.key"

    @property
    def standby_file(self) -> Path:
        """Marks a machine that is no founder: its genesis alone does not make it a host. Names a run whose state it awaits."""
        return self.root / "standby"

    @property
    def nomination_file(self) -> Path:
        return self.root / "nomination"

    @property
    def store_file(self) -> Path:
        return self.root / "ledger.sqlite"

    @property
    def checkpoints_dir(self) -> Path:
        return self.root / CHECKPOINTS_NAME

    @property
    def log_file(self) -> Path:
        return self.root / "ledger.log"

    @property
    def state_file(self) -> Path:
        return self.root / "state.json"

    def config(self) -> LedgerConfig:
        """Load ledger.toml, filling in the previously assigned port if it says 0.

        Raises:
            ConfigError: naming the file and the key.
        """
        config = load_config(self.config_file, LedgerConfig)
        return replace(config, port=config.port or kept_ports(self.config_file).port)

    def write_config(self, config: LedgerConfig) -> None:
        write_config(self.config_file, config, before=self.config() if self.config_file.exists() else None)

    def genesis(self) -> Genesis:
        """
        Raises:
            ConfigError: missing, too large, or not a genesis in its one canonical form.
        """
        try:
            with self.genesis_file.open("rb") as file:
                raw = file.read(GENESIS_BYTES_MAX + 1)
            return read_genesis(raw)
        except OSError as error:
            raise ConfigError(f"cannot read {self.genesis_file}: {error.strerror}") from None
        except FormatError as error:
            raise ConfigError(f"{self.genesis_file}: {error.message}", hint=error.hint) from None

    def restored_ms(self) -> int:
        """When the operator last restored a backup, which overrules the nodes' earlier copies; 0: never."""
        try:
            return int((self.root / RESTORED_NAME).read_bytes())
        except OSError, ValueError:
            return 0

    def mark_restored(self, now_ms: int) -> None:
        write_atomic(self.root / RESTORED_NAME, str(now_ms).encode())

    def read_state(self) -> LedgerState | None:
        """Return the state that the host last wrote, or None. It does not prove that the process is still running."""
        try:
            return msgspec.json.decode(self.state_file.read_bytes(), type=LedgerState)
        except FileNotFoundError, msgspec.DecodeError:
            return None

    def write_state(self, state: LedgerState) -> None:
        write_atomic(self.state_file, msgspec.json.encode(state))


def create_ledger_home(root: Path, genesis: Genesis, config: LedgerConfig | None = None) -> LedgerHome:
    """Lay out a host's directory; `python -m dds.ledger_host.daemon --home ROOT` then runs it.

    Raises:
        ConfigError: there is a ledger already.
    """
    home = LedgerHome(private_directory(root))
    if home.genesis_file.exists():
        raise ConfigError(f"{root} already contains a ledger")
    load_or_create_key(home.key_file)
    home.write_config(config or LedgerConfig())
    write_atomic(home.genesis_file, genesis_bytes(genesis))
    return home
