"""The files and the command line of CometBFT nodes.

Decides the configuration that DDS needs (block and transaction sizes, empty blocks so that time advances, no index, RPC on
loopback only) and the genesis document that follows from ours.
Source: CometBFT v0.38, docs/core/configuration.md.
"""

from __future__ import annotations

import base64
import json
import os
import secrets
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from dds.engines.abci_app import VOTING_POWER, app_state, chain_id
from dds.engines.port import FOUNDED, Instance
from dds.ledger.genesis import Genesis
from dds.primitives.errors import ConfigError
from dds.primitives.hashing import sha256
from dds.primitives.keys import SEED_BYTES, SigningKey
from dds.primitives.units import MIB
from dds.storage.disk.fileops import write_atomic
from dds.wire.discovery import format_address
from dds.wire.ledger import TX_BYTES_MAX

BINARY_VARIABLE: Final = "DDS_COMETBFT"
BINARY_IN_TREE: Final = Path(__file__).parents[3] / ".tools/bin/cometbft"  # `make cometbft` puts it there
BLOCK_BYTES_MAX: Final = 4 * MIB
MEMPOOL_TXS_MAX: Final = 20_000
MEMPOOL_BYTES_MAX: Final = 64 * MIB
BLOCKS_PER_EPOCH_MIN: Final = 4  # empty ones, so that an epoch's end is late by a quarter of it at most
EMPTY_BLOCK_MS: Final = (250, 60_000)  # the shortest and longest interval between empty blocks


@dataclass(frozen=True, slots=True)
class Timing:
    """Consensus timeouts in ms. The defaults suit one machine; over the internet, use CometBFT's own (3000, 1000, 1000)."""

    propose_ms: int = 1000
    vote_ms: int = 300
    commit_ms: int = 200


@dataclass(frozen=True, slots=True)
class CometNode:
    """One validator in `home`. Its RPC is on 127.0.0.1; `proxy_app` is where it finds its application."""

    home: Path
    p2p_port: int
    rpc_port: int
    proxy_app: str
    p2p_host: str = "127.0.0.1"
    log_level: str = "info"
    signed_file: str = "data/priv_validator_state.json"
    can_dial: bool = False  # its RPC offers dial_peers, which CometBFT counts among the "unsafe" calls

    @property
    def rpc(self) -> str:
        return f"http://127.0.0.1:{self.rpc_port}"

    @property
    def log_file(self) -> Path:
        return self.home / "cometbft.log"


def find_binary() -> Path | None:
    """$DDS_COMETBFT, else .tools/bin/cometbft of the checkout that DDS runs from, else the PATH's."""
    named = os.environ.get(BINARY_VARIABLE)
    if named:
        return Path(named)
    if BINARY_IN_TREE.is_file():
        return BINARY_IN_TREE
    found = shutil.which("cometbft")
    return None if found is None else Path(found)


def lay_out(nodes: Sequence[CometNode], genesis: Genesis, *, genesis_time_ms: int, timing: Timing = Timing()) -> None:
    """Write every validator's keys, configuration and the one genesis document.

    Raises:
        ConfigError: one of the homes already exists.
    """
    keys = [SigningKey(secrets.token_bytes(SEED_BYTES)) for _ in nodes]
    peer_keys = [SigningKey(secrets.token_bytes(SEED_BYTES)) for _ in nodes]
    peers = [f"{peer_id(key.public)}@127.0.0.1:{node.p2p_port}" for node, key in zip(nodes, peer_keys, strict=True)]
    document = genesis_document(genesis, [key.public for key in keys], genesis_time_ms)
    for number, node in enumerate(nodes):
        if node.home.exists():
            raise ConfigError(f"{node.home} already exists")
        others = [peer for at, peer in enumerate(peers) if at != number]
        write_files(node, config_text(node, others, genesis.params.epoch_ms, timing), document, keys[number], peer_keys[number])


def write_files(node: CometNode, config: str, document: object, key: SigningKey, peer_key: SigningKey) -> None:
    """Write or refresh a node's files. The record of what it has signed is never reset: it prevents double signing."""
    for name in ("config", "data"):
        (node.home / name).mkdir(mode=0o700, parents=True, exist_ok=True)
    files = {
        "config/config.toml": config,
        "config/genesis.json": json.dumps(document, indent=1),
        "config/node_key.json": json.dumps({"priv_key": _private(peer_key)}),
        "config/priv_validator_key.json": json.dumps(_validator_key(key)),
    }
    if not (node.home / node.signed_file).exists():
        files[node.signed_file] = '{"height": "0", "round": 0, "step": 0}'
    for name, text in files.items():
        write_atomic(node.home / name, text.encode())


def command(home: Path, binary: Path) -> list[str]:
    """The command line, by which a validator is also recognised (runtime/processes.py)."""
    return [str(binary), "start", "--home", str(home)]


def start(node: CometNode, binary: Path) -> subprocess.Popen[bytes]:
    """Start the validator in a session of its own, its log appended to `log_file`; the caller ends it by its pid.

    Raises:
        ConfigError: the binary cannot be run.
    """
    try:
        with node.log_file.open("ab") as log:
            return subprocess.Popen(
                command(node.home, binary), stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
    except OSError as error:
        raise ConfigError(f"cannot run {binary}: {error.strerror}", hint="make cometbft, or set DDS_COMETBFT") from None


def empty_block_ms(epoch_ms: int) -> int:
    """Return how long CometBFT waits for transactions before it makes an empty block."""
    least, most = EMPTY_BLOCK_MS
    return min(max(epoch_ms // BLOCKS_PER_EPOCH_MIN, least), most)


def config_text(node: CometNode, peers: Sequence[str], epoch_ms: int, timing: Timing) -> str:
    """Render the settings that differ from CometBFT's defaults."""
    return f"""\
proxy_app = "{node.proxy_app}"
moniker = "{node.home.name}"
log_level = "{node.log_level}"
priv_validator_state_file = "{node.signed_file}"

[rpc]
laddr = "tcp://127.0.0.1:{node.rpc_port}"
pprof_laddr = ""
unsafe = {str(node.can_dial).lower()}

[p2p]
laddr = "tcp://{format_address(node.p2p_host, node.p2p_port)}"
persistent_peers = "{",".join(peers)}"
addr_book_strict = false
allow_duplicate_ip = true
pex = false

[mempool]
size = {MEMPOOL_TXS_MAX}
max_txs_bytes = {MEMPOOL_BYTES_MAX}
max_tx_bytes = {TX_BYTES_MAX}
cache_size = {2 * MEMPOOL_TXS_MAX}

[consensus]
timeout_propose = "{timing.propose_ms}ms"
timeout_prevote = "{timing.vote_ms}ms"
timeout_precommit = "{timing.vote_ms}ms"
timeout_commit = "{timing.commit_ms}ms"
create_empty_blocks = true
create_empty_blocks_interval = "{empty_block_ms(epoch_ms)}ms"

[tx_index]
indexer = "null"
"""


def genesis_document(
    genesis: Genesis, validators: Sequence[bytes], time_ms: int, instance: Instance = FOUNDED
) -> dict[str, object]:
    return {
        "genesis_time": datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
        "chain_id": chain_id(genesis, instance),
        "initial_height": str(instance.first_height),
        "consensus_params": {
            "block": {"max_bytes": str(BLOCK_BYTES_MAX), "max_gas": "-1"},
            "evidence": {"max_age_num_blocks": "100000", "max_age_duration": "172800000000000", "max_bytes": "1048576"},
            "validator": {"pub_key_types": ["ed25519"]},
            "version": {"app": "0"},
            "abci": {"vote_extensions_enable_height": "0"},
        },
        "validators": [{"pub_key": _public(key), "power": str(VOTING_POWER), "name": ""} for key in validators],
        "app_hash": "",
        "app_state": app_state(genesis),
    }


def _validator_key(key: SigningKey) -> dict[str, object]:
    return {"address": peer_id(key.public).upper(), "pub_key": _public(key.public), "priv_key": _private(key)}


def _public(key: bytes) -> dict[str, str]:
    return {"type": "tendermint/PubKeyEd25519", "value": base64.b64encode(key).decode()}


def _private(key: SigningKey) -> dict[str, str]:
    return {"type": "tendermint/PrivKeyEd25519", "value": base64.b64encode(key.seed + key.public).decode()}


def peer_id(public: bytes) -> str:
    return sha256(public)[:20].hex()
