"""Backs up a file or folder, for the command line and Python alike: a put with a backup's defaults, and then retention.

The order makes an interruption harmless: store the version, judge it, and only then remove old ones.
Source: docs/manual/backups.md.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from msgspec import structs

from dds.client.alerts.backups import backup_findings, note_success
from dds.client.histories.clock import confirm_clock
from dds.client.histories.exclusions import exclude_files, with_exclusions
from dds.client.histories.judging import judge_backup
from dds.client.histories.keeping import apply_retention, keep_paid, revive_expired
from dds.client.histories.prepaid import prepaid_among
from dds.client.histories.reporting import reporting
from dds.client.name_uses import ALL_OBJECTS
from dds.client.objects.renewal import RenewalResult
from dds.client.payment.offers import accept
from dds.client.reader import silent
from dds.client.results import Progress, PutOptions, PutResult
from dds.client.session import ClientSession
from dds.client.typed_names import stored_name
from dds.client.write.job_keys import KEPT_NOTE
from dds.ledger_client.spending import Priced
from dds.placement.policy import FALLBACK_CLASS
from dds.placement.sizing import default_geometry
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InputError, InsufficientBalance, NotFoundError, UnavailableError
from dds.primitives.text import counted, valid_name
from dds.protocol.claims import is_answered
from dds.protocol.histories import DEFAULT_RETENTION, History, Version
from dds.protocol.retention import thinned
from dds.protocol.verdict import Finding
from dds.runtime.dates import date_text
from dds.runtime.tasks import in_stoppable_thread
from dds.storage.client_state.sources import source_of
from dds.storage.homes.backup_note import is_only_here
from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode, set_catalog_mode
from dds.storage.trees.named_path import is_stream
from dds.wire.histories import Retention, Run, Settings, VersionNote

if TYPE_CHECKING:
    from dds.client.write.class_choice import Explanation
    from dds.client.write.continuing import Continuing

TERM: Final = "15mo"  # every kept version then outlasts the last backup by more than a year
NO_KEY_BACKUP: Final = "only this home has the key to this backup; keep a copy elsewhere: dds key backup FILE"
NO_CATALOG: Final = "this home keeps no catalog on the network, so no other home can find this backup; run: dds catalog sync"


@dataclass(frozen=True, slots=True)
class Request:
    """What the user has given. Everything else is as in the history's last backup."""

    source: Path
    name: str = ""
    retention: Retention | None = None
    settings: Mapping[str, Any] = field(default_factory=dict)  # by the names of the fields of `Settings`; files as paths
    allow_empty: bool = False
    reread: bool = False
    new_key: bool = False  # for this version and the later ones
    is_unattended: bool = False  # nobody sees its errors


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
    source_label: str  # selects only this source's versions, if the history has others too

    @property
    def failures(self) -> list[str]:
        """Why the run has failed, although its version is stored."""
        return [*self.stored.warnings, *self.problems]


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
    """`confirm` gets the put's quote, and sometimes one that revives or extends the earlier versions.

    Raises:
        As `ClientSession.put`. Nothing has been removed then, and running it again is safe.
        InputError: also if it would be the first backup, and its only key is on this disk.
        UnavailableError: also if the version is stored, but the catalog on the network does not list it.
    """
    async with reporting(client, request.source, is_unattended=request.is_unattended):
        await confirm_clock(client.network)
        await _share_catalog(client)
        found = await _history_for(client, request)
        if (refusal := await asyncio.to_thread(_unsaved_key, client, found)) is not None:
            client.network.require_ledger()  # a key backup would not help then
            raise refusal
        before = found.own
        options, on_patterns = await in_stoppable_thread(_options, request, before, client.network.now_ms())
        renewals, problems = list[RenewalResult](), list[str]()
        is_paid = client.network.configured_ledger() is not None
        if is_paid and found.history is not None:
            try:
                renewals.append(await revive_expired(client, found.history, options.term, confirm or (lambda offer: True)))
            except DDSError as error:
                problems.append(f"the expired versions were not revived: {_with_hint(error)}")
        stored = await _store(client, request, options, before, progress, confirm)
        claim = None if before is None else before.claim
        judge = partial(judge_backup, is_answer=not _keeps_claim(request, before))
        history = await in_stoppable_thread(judge, client.catalog, stored, request.source, options, claim)
        await asyncio.to_thread(note_success, client.home, history)
        client.batching.changed()
        removed = list[Version]()
        try:
            removed = await apply_retention(client, history.id, progress)
        except DDSError as error:
            problems.append(f"old versions stay until a later backup: {_with_hint(error)}")
        history = await asyncio.to_thread(lambda: client.catalog.histories.get(stored.history) or history)
        if is_paid:
            try:
                renewals.append(await keep_paid(client, history, options.term, confirm or (lambda offer: True)))
            except DDSError as error:
                problems.append(f"the earlier versions were not extended: {_with_hint(error)}")
        problems += _unpaid(history, renewals)
        await _send_catalog(client)
        alerts = await asyncio.to_thread(backup_findings, client.catalog, client.network.now_ms())
    notes = [NO_KEY_BACKUP] * (not client.home.is_backed_up()) + [NO_CATALOG] * (not catalog_mode(client.home).is_on)
    notes += [*_weaker_than_default(client, request, options), *on_patterns]
    is_new = before is None or before.newest.content != stored.content
    stored = replace(stored, notes=[each for each in stored.notes if each != KEPT_NOTE])  # it is what a backup is
    extended = len({content for each in renewals for content in each.ends_ms} - {stored.content})
    cost = sum(each.rent + each.fee + each.reserve for each in renewals)
    labels = [history.only(each).label for each in history.by_source if each.id == found.source.id]
    source_label = labels[0] if labels and len(history.by_source) > 1 else ""
    return Backup(stored, history, is_new, removed, extended, cost, problems, alerts, notes, source_label)


async def preview(client: ClientSession, request: Request) -> Preview:
    """Stores and removes nothing. Raises as `ClientSession.explain`."""
    await client.catalog_sync.is_on()
    found = await _history_for(client, request)
    history = found.history
    options, on_patterns = await in_stoppable_thread(_options, request, found.own, client.network.now_ms())
    put = await client.explain(request.source, options)
    refusal = await asyncio.to_thread(_unsaved_key, client, found)
    put = replace(put, notes=(*put.notes, *on_patterns, *([_with_hint(refusal)] if refusal else [])))
    listed = history and await asyncio.to_thread(client.catalog.histories.get, history.id)  # without its removed versions
    if listed is None or options.retention is None or _keeps_claim(request, found.own):
        return Preview(history, options, put, [])
    now_ms = client.network.now_ms()
    run = Run(now_ms, time.localtime(now_ms // 1000).tm_gmtoff, found.source.id)
    note = VersionNote(listed.id, listed.name, now_ms, (run,), retention=options.retention, sources=(found.source,))
    after = replace(listed, versions=(Version(CID(b""), note), *listed.versions))
    going = thinned(after, options.retention, now_ms).going
    prepaid = await prepaid_among(client, listed, going)
    return Preview(history, options, put, [each for each in going if each.content not in prepaid])


async def find_backup(client: ClientSession, text: str) -> History:
    """By its name or path. Raises InputError or NotFoundError unless `text` selects one."""
    histories = client.catalog.histories
    await client.refresh_catalog(to_list=True)

    def look() -> list[History]:
        name = valid_name(stored_name(client.catalog, text, ALL_OBJECTS)).rstrip("/")
        wholes = (histories.get(each.id) for each in histories.named(name))  # a source's label selects only a part
        return [each for each in wholes if each is not None and each.retention is not None]

    found = await asyncio.to_thread(look)
    if not found:
        raise NotFoundError(f"there is no backup of {text}", hint="list the names with: dds list")
    if len(found) > 1:
        raise InputError(f"several backups are called {text}", hint=f"choose one: {', '.join(each.label for each in found)}")
    return found[0]


async def _send_catalog(client: ClientSession) -> None:
    """Only the catalog leads to a backup, whose link nobody has seen."""
    from dds.client.stores.catalog.sync import report

    await client.batching.flush()
    if catalog_mode(client.home).is_on and await client.catalog_sync.pending():  # or another process has changed it since
        try:
            report(await client.catalog_sync.sync())
        except DDSError as error:
            client.batching.changed()  # a program that goes on tries again
            raise UnavailableError(
                f"the version is stored, but no other home can find it yet: {error.message}",
                hint="; ".join(filter(None, [error.hint, "to send the catalog, run: dds catalog sync"])),
            ) from None


async def _share_catalog(client: ClientSession) -> None:
    """Without the catalog, a backup would be lost with its home."""
    if not await client.catalog_sync.is_on() and catalog_mode(client.home) == CatalogMode.UNSET:
        await asyncio.to_thread(set_catalog_mode, client.home, CatalogMode.RESTORING)


async def _history_for(client: ClientSession, request: Request) -> Continuing:
    if await asyncio.to_thread(is_stream, request.source):
        raise InputError(f"{request.source} is a stream, and has no versions", hint="write it to a file first")
    if source_of(request.source) == source_of(client.home.root):
        hint = "its key is already backed up" if client.home.is_backed_up() else "keep its key with: dds key backup FILE"
        raise InputError(f"{request.source} is the DDS home, which a backup skips", hint=hint)
    return await client.history_for(request.source, request.name, is_backup=True)


def _unsaved_key(client: ClientSession, found: Continuing) -> InputError | None:
    """A backup whose only key is on this disk would be lost with it. But an identity that has backups goes on making them,
    because a refusal would only stop a nightly job. Blocks.
    """
    is_backed_up = client.home.is_backed_up()
    if is_backed_up and not is_only_here(client.home):
        return None
    if (found.history is not None and found.history.retention is not None) or client.catalog.histories.backups():
        return None
    if is_backed_up:
        return InputError(
            "the first backup needs a key backup that outlasts this disk, but it or its passphrase may exist only here",
            hint="copy the key backup elsewhere, write its passphrase down, and confirm that: dds setup",
        )
    return InputError(
        "the first backup needs a key backup, because only this disk has the key that would open it",
        hint="run 'dds key backup FILE', in a script with --passphrase-file, and copy FILE to another machine",
    )


def _options(request: Request, history: History | None, now_ms: int) -> tuple[PutOptions, list[str]]:
    """Return them with the warnings about their patterns. Blocks."""
    settings = Settings() if history is None else history.settings
    if history is None or history.retention is None:
        settings = structs.replace(settings, hidden=True, preserve_mode=True, preserve_mtime=True, term="", price_max=None)
    given = dict(request.settings)
    if "exclude_files" in given:
        given["exclude_files"] = exclude_files(given["exclude_files"], request.source)
    settings = structs.replace(settings, **given)
    options = PutOptions(
        **structs.asdict(structs.replace(settings, term=settings.term or TERM)),
        private=True,
        keep_key=not request.new_key,
        reread=request.reread,
        name=request.name,
        allow_empty=request.allow_empty,
        retention=request.retention or (history and history.retention) or DEFAULT_RETENTION,
        backup_ms=now_ms,
    )
    return with_exclusions(options, request.source, history, given)


def _keeps_claim(request: Request, history: History | None) -> bool:
    claim = None if history is None else history.claim
    return claim is not None and not is_answered(claim, request.retention, request.settings)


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


def _unpaid(history: History, renewals: Sequence[RenewalResult]) -> list[str]:
    earlier = {content: note.put_ms for content, note in history.versions if content != history.newest.content}
    return [
        f"the version of {date_text(earlier[row.content])} was not extended: {row.problem}"
        for each in renewals
        for row in each.contents
        if row.problem and row.content in earlier
    ]


def _with_hint(error: DDSError) -> str:
    return f"{error.message}; {error.hint}" if error.hint else error.message
