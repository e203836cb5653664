"""Backs up a file or folder, for the command line and Python alike: a put with a backup's defaults, and then retention.

The order makes an interruption harmless: store the version, judge it, and only then remove old ones.
Source: docs/manual/backups.md.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from msgspec import structs

from dds.client.alerts.backups import backup_findings, note_failure, note_success
from dds.client.histories.clock import confirm_clock
from dds.client.histories.keeping import apply_retention, keep_paid
from dds.client.payment.offers import accept
from dds.client.reader import silent
from dds.client.results import Progress, PutOptions, PutResult
from dds.client.session import ClientSession
from dds.client.undo.watch import Watch
from dds.client.write.job_keys import KEPT_NOTE
from dds.ledger_client.spending import Priced
from dds.placement.policy import FALLBACK_CLASS
from dds.placement.sizing import default_geometry
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InputError, InsufficientBalance, NotFoundError
from dds.primitives.text import counted
from dds.protocol.histories import History, Version
from dds.protocol.retention import thinned
from dds.protocol.rhythm import with_beat
from dds.protocol.suspicion import accepted, judged
from dds.protocol.verdict import Finding
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sources import source_of
from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode, set_catalog_mode
from dds.storage.trees.named_path import is_stream
from dds.storage.trees.probing import take_probe
from dds.storage.trees.source_types import SourceOptions
from dds.wire.histories import Retention, Run, Settings, VersionNote

if TYPE_CHECKING:
    from dds.client.write.class_choice import Explanation

TERM: Final = "15mo"  # every kept version then outlasts the last backup by more than a year
RETENTION: Final = Retention(last=3, daily=7, weekly=5, monthly=12)
NO_KEY_BACKUP: Final = "only this home has the key to this backup; keep a copy elsewhere: dds key backup FILE"
NO_CATALOG: Final = "this home keeps no catalog on the network, so no other home can find this backup; run: dds catalog sync"


@dataclass(frozen=True, slots=True)
class Request:
    """What the user has given. Everything else is as in the history's last backup."""

    source: Path
    name: str = ""
    retention: Retention | None = None
    settings: Mapping[str, Any] = field(default_factory=dict)  # by the names of the fields of `Settings`
    allow_empty: bool = False
    reread: bool = False
    new_key: bool = False  # for this version and the later ones


@dataclass(frozen=True, slots=True)
class Backup:
    stored: PutResult
    history: History  # afterwards
    is_new: bool  # False: nothing has changed since the last version
    removed: list[Version]
    extended: int  # the number of earlier versions that were paid for longer
    extension_cost: int  # base units
    problems: list[str]  # of retention and payment; the version is stored all the same
    alerts: list[Finding]  # about any backup of this identity
    notes: list[str]


@dataclass(frozen=True, slots=True)
class Preview:
    history: History | None  # None: it would begin one
    options: PutOptions
    put: Explanation
    removed: list[Version]  # if the source has changed, and is not suspicious


async def back_up(
    client: ClientSession,
    request: Request,
    progress: Callable[[Progress], None] = silent,
    *,
    confirm: Callable[[Priced], bool] | None = None,
) -> Backup:
    """`confirm` gets the put's quote, and sometimes a second one that extends the earlier versions.

    Raises:
        As `ClientSession.put`. Nothing has been removed then, and running it again is safe.
    """
    async with _alerting(client, request.source):
        await confirm_clock(client.network)
        await _share_catalog(client)
        before = await _history_for(client, request)
        options = _options(request, before)
        stored = await _store(client, request, options, before, progress, confirm)
        history = await asyncio.to_thread(_judge, client.catalog, stored, request.source, options)
        await asyncio.to_thread(note_success, client.home, history)
        client.batching.changed()
        removed, extended, cost, problems = list[Version](), 0, 0, list[str]()
        try:
            removed = await apply_retention(client, history.id, progress)
        except DDSError as error:
            problems.append(f"old versions stay until a later backup: {_with_hint(error)}")
        history = await asyncio.to_thread(lambda: client.catalog.histories.get(stored.history) or history)
        if client.network.configured_ledger() is not None:
            try:
                paid = await keep_paid(client, history, options.term, confirm or (lambda offer: True))
            except DDSError as error:
                problems.append(f"the earlier versions were not extended: {_with_hint(error)}")
            else:
                extended, cost = len(paid.ends_ms), paid.rent + paid.fee + paid.reserve
                problems += [_unpaid(history, row.content, row.problem) for row in paid.contents if row.problem]
        alerts = await asyncio.to_thread(backup_findings, client.catalog, client.network.now_ms())
    notes = [NO_KEY_BACKUP] * (not client.home.is_backed_up()) + [NO_CATALOG] * (not catalog_mode(client.home).is_on)
    notes += _weaker_than_default(client, request, options)
    is_new = before is None or before.newest.content != stored.content
    stored = replace(stored, notes=[each for each in stored.notes if each != KEPT_NOTE])  # it is what a backup is
    return Backup(stored, history, is_new, removed, extended, cost, problems, alerts, notes)


async def preview(client: ClientSession, request: Request) -> Preview:
    """Stores and removes nothing. Raises as `ClientSession.explain`."""
    await client.catalog_sync.is_on()
    history = await _history_for(client, request)
    options = _options(request, history)
    put = await client.explain(request.source, options)
    listed = history and await asyncio.to_thread(client.catalog.histories.get, history.id)  # without its removed versions
    if listed is None or options.retention is None:
        return Preview(history, options, put, [])
    now_ms = client.network.now_ms()
    run = Run(now_ms, time.localtime(now_ms // 1000).tm_gmtoff, await asyncio.to_thread(client.catalog.histories.home_id))
    note = VersionNote(listed.id, listed.name, now_ms, (run,), retention=options.retention, is_shared=listed.is_shared)
    after = replace(listed, versions=(Version(CID(b""), note), *listed.versions))
    return Preview(history, options, put, thinned(after, options.retention, now_ms).going)


async def accept_changes(client: ClientSession, text: str) -> tuple[History, int]:
    """Release the held versions of a backup, given by its name or path, to the next retention. Returns their number.

    Raises:
        InputError, NotFoundError: `text` does not select one backup.
    """
    history = await _selected(client, text)
    await _write(client, accepted(history))
    return history, sum(note.hold is not None for _, note in history.versions)


async def end_backups(client: ClientSession, text: str) -> History:
    """Expect no more runs, until they are regular again. Raises as `accept_changes`."""
    history = await _selected(client, text)
    await _write(client, [Version(cid, structs.replace(note, beats_ms=())) for cid, note in history.versions if note.beats_ms])
    return history


async def _selected(client: ClientSession, text: str) -> History:
    histories = client.catalog.histories
    await client.refresh_catalog(to_list=True)

    def look() -> list[History]:
        home, path = histories.home_id(), source_of(Path(text))
        backups = histories.backups()
        here = [each for each in backups if (place := each.place_of(home)) and os.fsdecode(place.path) == path]
        return here or [each for each in backups if text in (each.name, each.full_label)]

    found = await asyncio.to_thread(look)
    if not found:
        raise NotFoundError(f"there is no backup of {text}", hint="list the names with: dds list")
    if len(found) > 1:
        raise InputError(f"several backups are called {text}", hint=f"choose one: {', '.join(each.label for each in found)}")
    return found[0]


async def _write(client: ClientSession, versions: Sequence[Version]) -> None:
    client.catalog.check_writable()
    await asyncio.to_thread(_record, client.catalog, versions)
    client.batching.changed()


def _record(catalog: Catalog, versions: Sequence[Version]) -> None:
    def write() -> None:
        for each in versions:
            catalog.histories.write(*each)

    catalog.database.batch("recording a backup", write)


@asynccontextmanager
async def _alerting(client: ClientSession, source: Path) -> AsyncIterator[None]:
    """Nobody watches a nightly run, and its home may have no daemon. So it delivers the alerts itself."""
    catalog = client.catalog

    def note(error: DDSError) -> None:
        for each in catalog.histories.from_path(source_of(source))[:1]:
            if each.retention is not None:
                note_failure(client.home, each, error, client.network.now_ms())

    async def tell() -> None:
        with suppress(DDSError):  # the next run tries again
            await Watch(client.home, lambda: nullcontext(client)).tell(catalog, client.network.now_ms())

    try:
        yield
    except DDSError as error:
        with suppress(DDSError):
            await asyncio.to_thread(note, error)
        await tell()
        raise
    await tell()


async def _share_catalog(client: ClientSession) -> None:
    """Without the catalog, a backup would be lost with its home."""
    if not await client.catalog_sync.is_on() and catalog_mode(client.home) == CatalogMode.UNSET:
        await asyncio.to_thread(set_catalog_mode, client.home, CatalogMode.RESTORING)


async def _history_for(client: ClientSession, request: Request) -> History | None:
    if await asyncio.to_thread(is_stream, request.source):
        raise InputError(f"{request.source} is a stream, and has no versions", hint="write it to a file first")
    return (await client.history_for(request.source, request.name, is_backup=True)).history


def _options(request: Request, history: History | None) -> PutOptions:
    settings = Settings() if history is None else history.settings
    if history is None or history.retention is None:
        settings = structs.replace(settings, hidden=True, preserve_mode=True, preserve_mtime=True, term="", price_max=None)
    settings = structs.replace(settings, **request.settings)
    return PutOptions(
        **structs.asdict(settings) | {"term": settings.term or TERM},
        private=True,
        keep_key=not request.new_key,
        reread=request.reread,
        name=request.name,
        allow_empty=request.allow_empty,
        retention=request.retention or (history and history.retention) or RETENTION,
    )


def _weaker_than_default(client: ClientSession, request: Request, options: PutOptions) -> list[str]:
    """A geometry that was chosen during an outage is repeated like any option, and must not stay unnoticed."""
    usual = default_geometry(len(client.network.candidates(FALLBACK_CLASS)))
    if "class_name" in request.settings or options.m is None or usual is None or options.m >= usual.m:
        return []
    return [
        f"this backup repeats -k {options.k} -m {options.m}, so it survives the loss of {counted(options.m, 'node')} "
        f"where the default survives {usual.m}; to return to the default, pass --class auto once"
    ]


async def _store(
    client: ClientSession,
    request: Request,
    options: PutOptions,
    history: History | None,
    progress: Callable[[Progress], None],
    confirm: Callable[[Priced], bool] | None,
) -> PutResult:
    """Pay at least as long as for the version that it replaces, unless the account can afford only a term that was named."""
    end = None if history is None else await asyncio.to_thread(client.catalog.terms.end, history.newest.content)
    as_long = replace(options, until_ms_min=0 if end is None else end.ends_ms)
    try:
        return await client.put(request.source, as_long, progress, confirm=confirm or accept)
    except InsufficientBalance as error:
        if end is None or not request.settings.get("term"):
            error.hint = f"{error.hint}; or name a shorter --term"
            raise
        return await client.put(request.source, options, progress, confirm=confirm or accept)


def _judge(catalog: Catalog, stored: PutResult, source: Path, options: PutOptions) -> History:
    """The probe is taken after the put, so that a version is never better than its probe says."""
    history = catalog.histories.get(stored.history)
    if history is None or history.newest.content != stored.content:
        raise InputError("another command has changed this backup's versions meanwhile", hint="run it again")
    changed = [history.newest]
    if history.newest.note.findings is None:
        probe = take_probe(source, SourceOptions.of(options))
        changed = judged(history, probe, [*stored.changed, *stored.vanished, *stored.unreadable])
    content, note = changed.pop()
    note = structs.replace(note, beats_ms=with_beat(history.beats_ms, note.last_run_ms))
    _record(catalog, [*changed, Version(content, note)])
    return catalog.histories.get(history.id) or history


def _unpaid(history: History, content: CID, problem: str) -> str:
    put_ms = next(note.put_ms for each, note in history.versions if each == content)
    return f"the version of {date_text(put_ms)} was not extended: {problem}"


def _with_hint(error: DDSError) -> str:
    return f"{error.message}; {error.hint}" if error.hint else error.message
