"""Creates the engine that a ledger's configuration selects.

Engines are imported on demand, so a host loads only its own.
"""

from __future__ import annotations

import os
from datetime import date
from pathlib import Path
from typing import Final

from dds.engines.port import FOUNDED, Engine, Instance
from dds.engines.programs import require_program
from dds.engines.replica import Replica
from dds.ledger.genesis import Genesis
from dds.primitives.errors import ConfigError
from dds.primitives.ids import parse_id
from dds.primitives.keys import SigningKey
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from dds.storage.ledger_state.ledger_home import CHECKPOINTS_NAME, LedgerConfig

ABCI_SOCKET: Final = "abci.sock"  # beside the ledger's file


def open_engine(
    config: LedgerConfig,
    path: Path,
    genesis: Genesis,
    key: SigningKey,
    *,
    today: date | None = None,
    instance: Instance = FOUNDED,
) -> Engine:
    """Create the engine for the ledger file `path` and the host's `key`, without starting it. May take seconds.

    `today` is the date as the operator confirms it, for the engine that relies on this machine's clock alone.

    Raises:
        ConfigError: what the engine needs is missing, or the file is another network's ledger, or in use.
        StorageError: the disk failed.
    """
    match config.engine:
        case "embedded":
            from dds.engines.embedded import EmbeddedEngine

            return EmbeddedEngine(Replica.open(path, genesis, engine=config.engine), today=today)
        case "nats":
            return _open_nats(config, path, genesis, key, instance)
        case "abci":
            from dds.engines.abci import AbciEngine

            listen = config.abci_listen or f"unix://{path.absolute().with_name(ABCI_SOCKET)}"
            shelf = CheckpointDirectory(path.with_name(CHECKPOINTS_NAME))
            return AbciEngine(
                Replica.open(path, genesis, engine=config.engine),
                listen=listen,
                rpc=config.abci_rpc,
                shelf=shelf,
                instance=instance,
            )


def _open_nats(config: LedgerConfig, path: Path, genesis: Genesis, key: SigningKey, instance: Instance) -> Engine:
    from dds.engines.nats import NatsEngine
    from dds.engines.nats_log import NatsLog

    if not config.nats_servers:
        raise ConfigError("the engine is nats, but nats_servers is empty", hint='nats_servers = ["nats://host:4222"]')
    sequencers = [parse_id(text, "sequencer") for text in config.nats_sequencers] or [key.public]
    log = NatsLog(config.nats_servers, genesis.network, first=instance.first_height)
    return NatsEngine(
        Replica.open(path, genesis, engine=config.engine), key, sequencers, log, may_follow=bool(instance.founders)
    )


def abci_address(host: Path, port: int) -> str:
    """Return where the host listens for its validator: a socket private to its user, if the path is valid for one."""
    from dds.engines.abci_server import SOCKET_PATH_BYTES_MAX

    path = host / ABCI_SOCKET
    return f"unix://{path}" if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX else f"tcp://127.0.0.1:{port}"


def program_of(config: LedgerConfig) -> Path:
    """The path is stored because a service has another PATH than the shell that set it up."""
    found = Path(config.program) if Path(config.program).is_file() else require_program(config.engine)
    assert found is not None, "members are checked to be of an engine that has a program"
    return found.absolute()
