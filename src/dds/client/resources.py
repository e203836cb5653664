"""Opens and closes a client's resources: the home's catalog, identity, read payments and network."""

from __future__ import annotations

import asyncio
import secrets
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from dds import platforms
from dds.client.discovery.network import Network, open_network
from dds.client.payment.channels import Purse, PurseTerms
from dds.primitives.keys import SEED_BYTES, SigningKey
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import ClientConfig, Home, in_region
from dds.storage.homes.known_nodes import load_known_nodes
from dds.transport.borrowing import socket_name
from dds.transport.heap import CLIENT_KEPT_BYTES, CLIENT_MAPPED_BYTES_MIN, keep_freed_memory
from dds.transport.open_files import CLIENT_OPEN_FILES_MIN, CLIENT_OPEN_FILES_WANTED, need_open_files
from dds.wire.codec import building_lock

# A child that inherited the lock while another thread held it could decode nothing new.
platforms.at_fork(before=building_lock.acquire, after_in_parent=building_lock.release, after_in_child=building_lock.release)


@asynccontextmanager
async def open_session(
    home: Home, region: str | None, grant: bytes, *, via_daemon: bool
) -> AsyncIterator[tuple[Network, Catalog]]:
    """Arguments and errors: see `open_client`."""
    config = home.client_config()
    if region is not None:
        config = in_region(config, region)
    keep_freed_memory(CLIENT_KEPT_BYTES, CLIENT_MAPPED_BYTES_MIN)
    need_open_files(CLIENT_OPEN_FILES_MIN, CLIENT_OPEN_FILES_WANTED)
    catalog = await asyncio.to_thread(Catalog, home.catalog_file)
    try:
        key = _identity(home, catalog)
        known = await asyncio.to_thread(load_known_nodes, home.known_nodes_file)
        may_borrow = via_daemon and sys.platform == "linux" and not config.simulated_rtt_ms
        daemon = socket_name(home.root, key, config.network) if may_borrow else ""
        async with (
            open_purse(key, config, home, grant) as purse,
            open_network(key, config, purse, remembered=known, cache=home.known_nodes_file, daemon=daemon) as network,
        ):
            yield network, catalog
    finally:
        catalog.close()


def _identity(home: Home, catalog: Catalog) -> SigningKey:
    """Return the home's identity. A read-only home without one gets a temporary key, which is enough for reading."""
    if catalog.refusal and not home.identity_file.exists():
        return SigningKey(secrets.token_bytes(SEED_BYTES))
    return home.identity()


@asynccontextmanager
async def open_purse(key: SigningKey, config: ClientConfig, home: Home, grant: bytes) -> AsyncIterator[Purse]:
    """Open the session's payment channels. The ledger is contacted only when the deposit must be checked."""
    terms = PurseTerms(config.reading_deposit, config.reading_price_max)
    purse = Purse(key, config.network, home.catalog_file, terms, config.ledger_access, grant=grant)
    try:
        yield purse
    finally:
        await purse.close()
