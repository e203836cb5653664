"""Compares this machine's clock with the nodes'. A version's date decides what retention removes."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

import msgspec

from dds.client.discovery.network import Network
from dds.primitives.amounts import duration_text
from dds.primitives.errors import ConfigError, DDSError
from dds.primitives.ids import NodeID
from dds.primitives.units import KIB
from dds.wire.discovery import READY_PATH

SKEW_MS_MAX: Final = 24 * 3_600_000  # a clock that is set to the wrong time zone stops no backup
ASKED_NODES_MAX: Final = 5
REPLY_BYTES_MAX: Final = 64 * KIB
TIMEOUT_S: Final = 10.0


class _Health(msgspec.Struct):
    time_ms: int


async def confirm_clock(network: Network) -> bool:
    """Return False if no node tells its time. Raises ConfigError if most of those that do disagree."""
    await network.keep_current()
    if network.records():  # each is current for only minutes
        return True

    async def skew_ms(node: NodeID) -> int | None:
        with suppress(DDSError, msgspec.DecodeError):
            raw = await network.client.get(node, READY_PATH, max_bytes=REPLY_BYTES_MAX, timeout_s=TIMEOUT_S)
            return msgspec.json.decode(raw, type=_Health).time_ms - network.now_ms()
        return None

    answers = await asyncio.gather(*map(skew_ms, network.known_nodes()[:ASKED_NODES_MAX]))
    skews_ms = sorted((each for each in answers if each is not None), key=abs)
    if skews_ms and abs(median_ms := skews_ms[(len(skews_ms) - 1) // 2]) > SKEW_MS_MAX:
        raise ConfigError(
            f"this machine's clock is {duration_text(abs(median_ms))} {'behind' if median_ms > 0 else 'ahead'}",
            hint="set the system clock, and turn on NTP",
        )
    return bool(skews_ms)
