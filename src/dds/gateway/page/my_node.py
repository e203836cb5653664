"""The figures of "My node", for a gateway's page with the token, and for `dds node page` on loopback."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from typing import Final

from aiohttp import web

from dds.client.own_node import Json, disks_of, earnings_of, fresh_health, verdict_of
from dds.gateway.page import assets
from dds.ledger_client.client import open_ledger
from dds.ledger_client.node_standing import read_standing
from dds.primitives.errors import DDSError
from dds.primitives.ids import id_text, short_id
from dds.primitives.money import largest, short_tokens
from dds.primitives.node_names import node_label
from dds.protocol.node_history import INCOME
from dds.runtime.service_control import manager_command
from dds.runtime.services import node_service
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import Home, NodeConfig, NodeHome, load_node_config
from dds.storage.homes.keyfile import load_key

LEDGER_TIMEOUT_S: Final = 8.0
MONEY: Final = (*INCOME, "penalties", "earned")
STANDING: Final = {
    "ledger": "Registered as",
    "score": "Audit score",
    "uptime": "Online",
    "vetting": "Vetting",
    "bond": "Bond",
    "pool": "Collateral",
    "ask": "Price",
}
_LOCAL_HOST: Final = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:\d+)?")


async def my_node(files: NodeHome) -> Json:
    """Raises ConfigError or StorageError."""
    config, node, health = load_node_config(files.config_file), load_key(files.key_file).public, None
    with suppress(DDSError):
        health = await fresh_health(files, config.network)
    found, standing = await asyncio.gather(earnings_of(files, config, wall_clock_ms()), _standing(config, node))
    for rows in (found["days"], found["months"], [found["this_month"]], [found["total"]]):
        unit_of = largest(row[name] for row in rows for name in MONEY)
        for row in rows:
            row["text"] = {name: short_tokens(row[name], unit_of=unit_of) for name in MONEY}
    return {
        **found,
        **verdict_of(health, "" if health else _start_command(files)).to_dict(),
        **{name: (health or {}).get(name) for name in ("version", "uptime_s", "used_bytes", "trash_bytes", "free_bytes")},
        "text": {name: short_tokens(found[name]) for name in ("estimate", "uncollected")},
        "id": id_text(node),
        "name": short_id(node),
        "node_name": config.public_name or None,
        "label": node_label(node, config.public_name),
        "network": config.network,
        "is_paid": bool(config.ledger),
        "has_alerts": bool(config.alert_url or config.alert_command),
        "capacity_bytes": config.capacity_bytes,
        "disks": await asyncio.to_thread(disks_of, files),
        "standing": standing,
    }


def _start_command(files: NodeHome) -> str:
    return manager_command("start", node_service(Home(files.root.parent))) or ""


async def _standing(config: NodeConfig, node: bytes) -> list[tuple[str, str]]:
    if config.ledger:
        with suppress(DDSError, TimeoutError):
            async with asyncio.timeout(LEDGER_TIMEOUT_S), open_ledger(config.ledger_access, network=config.network) as ledger:
                checks = (await read_standing(ledger, config, node)).checks
                return [(STANDING[each.name], each.found) for each in checks if each.name in STANDING]
    return []


async def answer_locally(files: NodeHome, request: web.BaseRequest) -> web.Response:
    """Other host names are refused, so that no website can read the page by resolving its own name to loopback."""
    if not _LOCAL_HOST.fullmatch(request.headers.get("Host", "")):
        return web.Response(status=403, text="this page is served at 127.0.0.1 and localhost only")
    match request.method, request.path:
        case "GET" | "HEAD", "/":
            return web.Response(text=assets.page_text("home"), headers=assets.PAGE_HEADERS)
        case "GET", "/page/about":
            return web.json_response({"only_node": True})
        case "GET", "/page/home/node":
            try:
                return web.json_response(await my_node(files), headers={"Cache-Control": "no-store"})
            except DDSError as error:
                return web.Response(status=500, text=f"{error.message}\n{error.hint or ''}")
    return web.Response(status=404, text="no such route")
