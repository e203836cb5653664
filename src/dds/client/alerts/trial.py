"""The test alert. A running node sends it itself, because its rights, variables and network may differ from a terminal's.

Source: docs/manual/monitoring.md, "Alerts".
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from dds.client.alerts.channels import TIMEOUT_S, Alert, channels_of, ping, sender_name
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import NodeConfig
from dds.transport.client import PeerClient

TRIAL_PATH: Final = "/v1/alerts/test"
TRIAL_BYTES_MAX: Final = 16 * KIB
TRIAL_TIMEOUT_S: Final = 2 * TIMEOUT_S  # to connect, and to answer


@dataclass(frozen=True, slots=True)
class Trial:
    failures: dict[str, str]  # by channel
    answers: dict[str, str]
    is_confined: bool  # the sender cannot run set-ID programs, as most mail programs are


async def send_trial(config: NodeConfig, node_id: bytes, now_ms: int) -> Trial:
    """`node_id` is empty in a home without a node."""
    node = id_text(node_id) if node_id else ""
    found = f"alerts from this {'node' if node else 'home'} arrive here"
    alert = Alert("test", "test", found, "", None, node, config.network, now_ms, sender_name(config))
    sends = {name: partial(send, alert) for name, send in channels_of(config).items()}
    if config.heartbeat_url:
        sends["heartbeat"] = partial(ping, config.heartbeat_url)
    trial = Trial({}, {}, _is_confined())

    def attempt(name: str) -> None:
        try:
            trial.answers[name] = sends[name]()
        except UnavailableError as error:
            trial.failures[name] = error.message
            trial.answers[name] = error.hint or ""

    await asyncio.gather(*(asyncio.to_thread(attempt, name) for name in sends))
    return trial


async def request_trial(key: SigningKey, network: str, address: str) -> Trial:
    """Have the node send it. Raises DDSError if it does not answer."""
    node = NodeID(key.public)
    async with PeerClient(key, network=network) as client:
        client.learn(node, [parse_host_port(address)])
        raw = await client.post(node, TRIAL_PATH, b"", max_bytes=TRIAL_BYTES_MAX, timeout_s=TRIAL_TIMEOUT_S)
    return msgspec.json.decode(raw, type=Trial)


def _is_confined() -> bool:
    with suppress(OSError):
        return b"NoNewPrivs:\t1" in Path("/proc/self/status").read_bytes()
    return False
