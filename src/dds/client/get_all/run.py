"""`dds get --all`: reads the state of every key, has its items written, and lists them in the index.

Source: docs/spec/reading.md, "Getting everything".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, closing
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dds import platforms
from dds.client.get_all.generations import Generations, guessed_keys
from dds.client.get_all.items import Holdings
from dds.client.get_all.sessions import Sessions
from dds.client.get_all.writer import GetAllResult, Problem, Writer
from dds.client.keys.ring import key_name
from dds.client.payment.read_quoter import ReadConsent
from dds.client.reader import silent
from dds.client.results import Progress
from dds.client.stores.state import Gap
from dds.primitives.errors import ConfigError, InputError, NotFoundError
from dds.primitives.ids import account_text
from dds.primitives.keys import SigningKey
from dds.runtime.dates import iso_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import ClientConfig, Home
from dds.storage.homes.key_backup import Backup
from dds.storage.homes.known_nodes import load_known_nodes
from dds.storage.homes.working_key import working_key_of
from dds.storage.trees.collection import INDEX_FILE, Collection
from dds.storage.trees.restoring import NO_MODES
from dds.transport.open_files import CLIENT_OPEN_FILES_MIN, CLIENT_OPEN_FILES_WANTED, need_open_files
from dds.wire.catalog import Changes

if TYPE_CHECKING:
    from dds.storage.node_state.stopped_node import NodeFiles

INDEX_VERSION: Final = 1
NO_LEDGER: Final = "the ledger does not answer, so only the nodes were asked; puts that no catalog lists yet are left out"
NO_HEADS: Final = "they are in heads.sqlite and logs.sqlite, which lie beside a node's store and not in it"


async def get_all(
    out: Path,
    home: Home | None,
    backup: Backup | None = None,
    stores: Sequence[Path] = (),
    *,
    key_names: Sequence[str] = (),
    all_versions: bool = False,
    consent: ReadConsent | None = None,
    progress: Callable[[Progress], None] = silent,
    bytes_per_s_max: int = 0,
) -> GetAllResult:
    """Write all that the backup's identity has, or else the home's. With `stores`, only those directories are read.

    Raises:
        InputError, ConfigError: nothing was read. UnavailableError: no node answers. StorageError: `out` is not writable.
        DiskFullError: it is too small.
    """
    need_open_files(CLIENT_OPEN_FILES_MIN, CLIENT_OPEN_FILES_WANTED)
    names = [*map(key_name, key_names)]
    home_key = home.identity() if home is not None and home.identity_file.exists() else None
    info = working_key_of(home) if home is not None and home_key is not None else None
    key = home_key if backup is None else backup.identity
    if key is None:
        why = "this home has no identity" if backup is None else "the backup has only the keys of nodes or wallets"
        raise InputError(why, hint="pass --backup FILE, with the backup of the home that stored the data")
    if backup is None and info is not None and names:
        raise InputError("only the root derives other keys", hint="pass --backup FILE")
    names += [info.name] if info is not None and info.root == key.public else []
    nodes = await asyncio.to_thread(_find_nodes, stores, out) if stores else []
    config, known_nodes = _network(home, backup, nodes)
    own = (home, home_key) if home is not None and home_key is not None and _network_name(home) == config.network else None

    async with AsyncExitStack() as stack:
        collection = stack.enter_context(closing(Collection(out)))
        result = GetAllResult(str(out), str(out / INDEX_FILE))
        result.warnings += [] if collection.stores_modes else [NO_MODES]
        opened = None
        if nodes:
            from dds.client.get_all.offline import open_stores  # it needs a POSIX system

            progress(Progress("waiting", 0, detail="opening the stores"))
            opened = await stack.enter_async_context(open_stores(nodes, config.network, collection.scratch))
            result.warnings += opened.warnings
            if blind_spot := await asyncio.to_thread(opened.blind_spot):
                result.uncertain.append(Problem("", "the list of keys, sites and logs", blind_spot))
        sessions = Sessions(stack, config, known_nodes, opened, own, bytes_per_s_max)

        async def read(key: SigningKey, formers: Sequence[SigningKey]) -> Holdings:
            local = await asyncio.to_thread(_local_catalog, own[0]) if own and own[1].public == key.public else ({}, {})
            holdings = Holdings(await sessions.of(key), formers, own[0] if own else None, all_versions)
            await holdings.read(stack, *local)
            return holdings

        progress(Progress("waiting", 0, detail="reading the lists of objects"))
        found = Generations()
        if backup is None and info is not None:
            await found.read_working_key(sessions, key, info.name, info.salt, read)
        else:
            await found.read_root(sessions, key, names, read)
        progress(Progress("waiting", 0))
        writer = Writer(collection, result, progress, all_versions=all_versions)
        await writer.write([*found.all, *await found.unlisted(sessions, guessed_keys(key, names))], consent)
        is_explained = any(each.holdings and (each.holdings.has_catalog or each.holdings.gaps) for each in found.all)
        result.lacks_heads = bool(nodes) and all(each.directory is None for each in nodes)
        if result.lacks_heads:  # this explains every key and catalog that was not found
            found.gaps[:] = [Gap("names, sites, buckets, owners and the newest small objects", NotFoundError(NO_HEADS))]
        if not (is_explained or found.gaps) and (backup is not None or result.unlisted):
            why = "none was found. If the home had a working key, pass its name with --key"
            found.gaps.append(Gap("the catalog", NotFoundError(why)))
        _add_problems(result, found)
        result.warnings += [NO_LEDGER] * sessions.is_ledger_silent
        if not (result.missing or result.uncertain or sessions.is_ledger_silent):  # or unlisted puts would count as removed
            await writer.on_disk(collection.set_aside_the_rest)
        await writer.on_disk(collection.write_index, _summary(config.network, found, result) | {"folders": writer.folders})
    return result


def _find_nodes(stores: Sequence[Path], out: Path) -> list[NodeFiles]:
    if platforms.IS_WINDOWS:
        raise InputError("reading a node's directory needs Linux or macOS", hint="use a virtual machine or WSL 2")
    from dds.storage.node_state.stopped_node import find_nodes

    nodes = find_nodes(stores)
    for path in (path for each in nodes for path in each.paths):
        if out.resolve().is_relative_to(path) or path.is_relative_to(out.resolve()):
            raise InputError(f"the output {out} and {path} are inside each other", hint="write to another directory")
    return nodes


def _network_name(home: Home | None) -> str | None:
    return home.client_config().network if home is not None and home.config_file.exists() else None


def _network(home: Home | None, backup: Backup | None, nodes: Sequence[NodeFiles]) -> tuple[ClientConfig, list[bytes]]:
    """A home on the backup's network has the newer settings. Keys and signatures depend on the network's name."""
    saved = None if backup is None else backup.network
    names = {name for each in nodes if (name := each.network)}
    known_nodes = [] if saved is None else saved.known_nodes
    if home is not None and (name := _network_name(home)) and (saved is None or saved.config.network == name):
        config = home.client_config()
        known_nodes = [*load_known_nodes(home.known_nodes_file), *known_nodes]
    elif saved is not None:
        config = saved.config
    elif len(names) == 1:
        config = ClientConfig(min(names))
    else:
        hint = "join it with 'dds network join INVITATION', or pass --store with a node's directory that has its node.toml"
        raise ConfigError("neither the backup nor the home names a network", hint=hint)
    if others := sorted(names - {config.network}):
        raise InputError(f"a store belongs to the network {others[0]}, but the identity to {config.network}")
    return config, known_nodes


def _local_catalog(home: Home) -> tuple[Changes, Changes]:
    with Catalog(home.catalog_file) as catalog:
        state = SyncState(catalog.database)
        return state.synchronized(), state.pending()


def _add_problems(result: GetAllResult, found: Generations) -> None:
    def problems(key: str, gaps: Sequence[Gap]) -> list[Problem]:
        return list(dict.fromkeys(Problem(key, each.what, each.error.message) for each in gaps))

    missing = problems("", found.gaps)
    result.uncertain += problems("", found.doubts)
    for each in found.all:
        if each.holdings is not None and (each.is_current or next(each.items(), None)):
            missing += problems(each.label, each.holdings.gaps)
            result.uncertain += problems(each.label, each.holdings.doubts)
    result.missing[:0] = missing


def _summary(network: str, found: Generations, result: GetAllResult) -> dict[str, object]:
    keys = [{"key": each.label, "account": account_text(each.key.public), "state": each.state} for each in found.all]
    return {
        "version": INDEX_VERSION,
        "date": iso_text(wall_clock_ms()),
        "network": network,
        "keys": keys,
        "missing": [*map(asdict, result.missing)],
        "uncertain": [*map(asdict, result.uncertain)],
        "warnings": result.warnings,
        "older_versions": result.older_versions,
    }
