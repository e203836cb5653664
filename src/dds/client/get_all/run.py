"""`dds get --all`: reads the state of every key, then writes each item, and goes on after any that fails.

Source: docs/spec/reading.md, "Getting everything".
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, closing, nullcontext
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final, ParamSpec, TypeVar

from dds import platforms
from dds.client.get_all.generations import UNLISTED, Generation, Generations, guessed_keys
from dds.client.get_all.items import Holdings, Item
from dds.client.get_all.sessions import Sessions
from dds.client.keys.ring import key_name
from dds.client.payment.read_quoter import ReadConsent
from dds.client.reader import silent
from dds.client.results import Progress
from dds.client.stores.state import Gap
from dds.content.private import Keys
from dds.primitives.errors import ConfigError, DDSError, InputError, LinkDown, NotFoundError, PaymentRequired
from dds.primitives.ids import account_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import MIB
from dds.runtime.dates import iso_text
from dds.runtime.tasks import finished, gather_all
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.disk.fileops import disk_errors
from dds.storage.homes.home import ClientConfig, Home
from dds.storage.homes.key_backup import Backup
from dds.storage.homes.known_nodes import load_known_nodes
from dds.storage.homes.working_key import working_key_of
from dds.storage.trees.collection import INDEX_FILE, Collection, signature_of
from dds.storage.trees.restoring import NO_MODES
from dds.transport.open_files import CLIENT_OPEN_FILES_MIN, CLIENT_OPEN_FILES_WANTED, need_open_files
from dds.wire.catalog import Changes

if TYPE_CHECKING:
    from dds.storage.node_state.stopped_node import NodeFiles

Params = ParamSpec("Params")
T = TypeVar("T")
INDEX_VERSION: Final = 1
ITEMS_AT_ONCE: Final = 8
LARGE_BYTES: Final = 8 * MIB  # larger items are read one at a time, which bounds the memory
NO_HEADS: Final = "they are in heads.sqlite and logs.sqlite, which lie beside a node's store and not in it"
QUOTED_OBJECTS_MAX: Final = 8  # the largest ones, whose holders name the price


@dataclass(frozen=True, slots=True)
class Problem:
    key: str  # such as laptop-2; empty if it concerns all
    what: str  # a part of a store, or a path in the output
    why: str

    def __str__(self) -> str:
        return f"{self.what}: {self.why}"


@dataclass(slots=True)
class GetAllResult:
    out: str
    index: str  # the path of the JSON list
    items: int = 0  # complete ones, including `present`
    size_bytes: int = 0
    present: int = 0  # written by an earlier run
    superseded: int = 0  # of a key that another has replaced
    unlisted: int = 0  # found by their manifests, because no catalog was
    missing: list[Problem] = field(default_factory=list)
    uncertain: list[Problem] = field(default_factory=list)  # where a newer state may exist
    warnings: list[str] = field(default_factory=list)
    lacks_heads: bool = False  # only stores were given, without any node's own directory
    unwritable: int = 0  # the part of `missing` that the destination cannot hold


async def get_all(
    out: Path,
    home: Home | None,
    backup: Backup | None = None,
    stores: Sequence[Path] = (),
    *,
    key_names: Sequence[str] = (),
    consent: ReadConsent | None = None,
    progress: Callable[[Progress], None] = silent,
    bytes_per_s_max: int = 0,
) -> GetAllResult:
    """Write all that the backup's identity has, or else the home's. With `stores`, only those directories are read.

    Raises:
        InputError, ConfigError: nothing was read. UnavailableError: no node answers. StorageError: `out` is not writable.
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
            holdings = Holdings(await sessions.of(key), [Keys(each.seed) for each in formers])
            await holdings.read(stack, *local)
            return holdings

        progress(Progress("waiting", 0, detail="reading the lists of objects"))
        found = Generations()
        if backup is None and info is not None:
            await found.read_working_key(sessions, key, info.name, info.salt, read)
        else:
            await found.read_root(sessions, key, names, read)
        progress(Progress("waiting", 0))
        writer = _Writer(collection, result, progress)
        await writer.write([*found.all, *await found.unlisted(sessions, guessed_keys(key, names))], consent)
        is_explained = any(each.holdings and (each.holdings.has_catalog or each.holdings.gaps) for each in found.all)
        result.lacks_heads = bool(nodes) and all(each.directory is None for each in nodes)
        if result.lacks_heads:  # this explains every key and catalog that was not found
            found.gaps[:] = [Gap("names, sites, buckets, owners and the newest small objects", NotFoundError(NO_HEADS))]
        if not (is_explained or found.gaps) and (backup is not None or result.unlisted):
            why = "none was found. If the home had a working key, pass its name with --key"
            found.gaps.append(Gap("the catalog", NotFoundError(why)))
        _add_problems(result, found)
        result.warnings += sessions.warnings
        if not (result.missing or result.uncertain):
            await writer.on_disk(collection.set_aside_the_rest)
        await writer.on_disk(collection.write_index, _summary(config.network, found, result) | {"folders": writer.folders})
    return result


class _Writer:
    def __init__(self, collection: Collection, result: GetAllResult, progress: Callable[[Progress], None]) -> None:
        self._collection = collection
        self._result = result
        self._progress = progress
        self._disk = asyncio.Lock()  # it is fair, so names are given in the order of the items
        self._large = asyncio.Lock()
        self._total_bytes = 0
        self._done_bytes = 0
        self.folders = list[dict[str, object]]()  # the empty keys with which S3 clients mark them

    async def on_disk(self, work: Callable[Params, T], *args: Params.args, **kwargs: Params.kwargs) -> T:
        async with self._disk:
            return await finished(asyncio.to_thread(work, *args, **kwargs))

    async def write(self, generations: Sequence[Generation], consent: ReadConsent | None) -> None:
        sizes = [sum(item.size_bytes for item in each.items()) for each in generations]
        self._total_bytes = sum(sizes)
        for each, size_bytes in zip(generations, sizes, strict=True):
            if each.holdings is None:
                continue
            largest = heapq.nlargest(QUOTED_OBJECTS_MAX, ((one.size_bytes, one.content) for one in each.items() if one.content))
            quoter = each.holdings.client.read_quoter([content for _, content in largest], consent)
            quoter.expect_many(size_bytes)
            items = each.items()
            missing_before = len(self._result.missing)
            try:
                async with quoter.paying():
                    await gather_all([self._write_some(each, items) for _ in range(ITEMS_AT_ONCE)])
                    if len(self._result.missing) > missing_before:
                        await quoter.require_paid()
            except (PaymentRequired, InputError) as error:  # what an unpaid node withholds is not lost
                why = "; ".join(filter(None, [error.message, error.hint]))
                self._result.missing.insert(0, Problem(each.label, "what nodes serve only for payment", why))
            self._result.unwritable += each.holdings.unwritable
            self._result.warnings += sorted(each.holdings.warnings.difference(self._result.warnings))

    async def _write_some(self, owner: Generation, items: Iterator[Item]) -> None:
        for item in items:
            await self._write_item(owner, item)

    async def _write_item(self, owner: Generation, item: Item) -> None:
        shown_bytes = 0

        def show(progress: Progress) -> None:
            nonlocal shown_bytes
            if progress.phase == "waiting":
                self._progress(progress)
            elif (done_bytes := min(progress.done_bytes, item.size_bytes)) > shown_bytes:
                self._done_bytes += done_bytes - shown_bytes
                shown_bytes = done_bytes
                self._progress(Progress("fetching", self._done_bytes, self._total_bytes))

        path = await self.on_disk(self._collection.place, (*owner.folder, *item.names), is_folder=item.write is None)
        try:
            if item.write is None:
                await self.on_disk(self._collection.make_folder, path)
                self.folders += [{"path": path, **item.record, "key": owner.label}] if item.record else []
            elif await self._fetch(owner, item, path, show):
                self._result.items += 1
                self._result.size_bytes += item.size_bytes
                self._result.superseded += owner.state == "superseded"
                self._result.unlisted += owner.state == UNLISTED
        except LinkDown:
            raise
        except DDSError as error:
            self._result.missing.append(Problem(owner.label, path, error.message))
        show(Progress("fetching", item.size_bytes))

    async def _fetch(self, owner: Generation, item: Item, path: str, show: Callable[[Progress], None]) -> bool:
        """Returns whether all of it is in place."""
        assert item.write is not None
        collection = self._collection
        record = {**item.record, "key": owner.label, "state": owner.state}
        if (part := await self.on_disk(collection.begin, path, item.identity, record)) is None:
            self._result.present += 1
            return True
        is_whole = False
        try:
            async with self._large if item.size_bytes > LARGE_BYTES else nullcontext():
                left_out = await item.write(part, show)
            is_whole = not left_out
        finally:  # what an earlier run had written goes back into place, whatever has happened
            with disk_errors(f"writing {collection.root / path}"):
                signature = await finished(asyncio.to_thread(signature_of, part, sync=True))
            await self.on_disk(collection.end, path, item.identity, record, part, signature, is_whole=is_whole)
        self._result.missing += [Problem(owner.label, f"{path}/{each.path}".removesuffix("/."), each.what) for each in left_out]
        return is_whole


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
    }
