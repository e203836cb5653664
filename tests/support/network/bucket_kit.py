"""A small store of buckets on a paid network, whose one bucket is `media`."""

from __future__ import annotations

import random
import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from copy import copy
from typing import Any

from dds.client.buckets.store import Store, open_store
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.primitives.units import KIB
from dds.storage.homes.home import Home
from dds.wire.buckets import Object
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.node_sites import Site, home_of
from tests.support.network.paid_network import PaidNetwork

ROOM_BYTES = 256 * KIB
OPTIONS = PutOptions(class_name="custom", k=2, m=1)


@asynccontextmanager
async def session(paid: PaidNetwork, name: str) -> AsyncIterator[ClientSession]:
    """In the home of this name. A new one has nothing but the key."""
    path, ledger = paid.directory / name, paid.desk.home.client_config().ledger
    async with open_client(Home.open(path) if path.exists() else home_of(path, paid.nodes, CREATOR, ledger)) as client:
        client.network.now_ms = lambda: paid.desk.now_ms[0]
        yield client


@asynccontextmanager
async def machine(
    paid: PaidNetwork, name: str, options: PutOptions = OPTIONS, **how: Any
) -> AsyncIterator[tuple[ClientSession, Store]]:
    async with session(paid, name) as client, open_store(client, options=options, room_bytes=ROOM_BYTES, **how) as store:
        yield client, store


def log_holders(paid: PaidNetwork, store: Store) -> list[Site]:
    return [node for node in paid.nodes if node.node_id in store._journal._log.holders.group.nodes]


def saved_logs(paid: PaidNetwork) -> Callable[[], None]:
    """Returns what puts every node's logs back to their present state."""
    saved = {path: sqlite3.connect(":memory:") for path in paid.directory.glob("node-*/logs.sqlite")}
    for path, kept in saved.items():
        with closing(sqlite3.connect(path)) as db:
            db.backup(kept)

    def restore() -> None:
        for path, kept in saved.items():
            with closing(kept), closing(sqlite3.connect(path)) as db:
                kept.backup(db)

    return restore


def noise(seed: object, size: int = 10_000) -> bytes:
    return random.Random(str(seed)).randbytes(size)


async def chunks(data: bytes) -> AsyncIterator[bytes]:
    for at in range(0, len(data), 70_001):
        yield data[at : at + 70_001]


async def put(store: Store, key: str, data: bytes, **how: Any) -> Object:
    return await store.put("media", key, await store.receive(chunks(data)), **how)


async def get(store: Store, key: str, *span: int) -> bytes:
    return b"".join([chunk async for chunk in store.read(store.head("media", key), *span)])


async def everything(store: Store) -> dict[str, bytes]:
    return {key: await get(store, key) for key, _ in store.list("media").items}


def saved_writer(store: Store) -> Callable[[], None]:
    """Returns what puts an idle writer's memory back to its present state, as a virtual machine's snapshot does."""
    parts = store._journal, store._journal._log, store._journal._log.holders, store._layers, store._index
    states = [
        {name: copy(value) if type(value) in (list, dict) else value for name, value in vars(each).items()} for each in parts
    ]
    rows = sqlite3.connect(":memory:")
    store._index._db.backup(rows)

    def restore() -> None:
        for each, state in zip(parts, states, strict=True):
            vars(each).update(state)
        with closing(rows):
            rows.backup(store._index._db)

    return restore
