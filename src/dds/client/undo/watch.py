"""Watches over a home for as long as its daemon, S3 server or gateway runs: the daily check, and the owner's alerts.

Several programs may watch one home. Locks and due times on its disk make them do each thing once, also across restarts.
Source: docs/spec/daily-check.md; docs/manual/monitoring.md, "Alerts".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from dataclasses import asdict
from typing import TYPE_CHECKING, Final

from dds.client.alerts.backups import STOPPED, backup_sources
from dds.client.alerts.channels import channels_of, home_settings
from dds.client.alerts.delivery import EVENTS, Alerts
from dds.client.alerts.notices import read_notices
from dds.client.alerts.schedules import schedule_sources
from dds.client.objects.abandoned import abandoned_drafts
from dds.client.objects.health import look, troubles
from dds.client.objects.home_terms import LIST_PATIENCE_S
from dds.client.objects.listing import scope
from dds.client.payment.renewal_budget import ensure_budget
from dds.client.stores.posts.choice import noted_anchor
from dds.client.undo.large_removals import note_large_removals
from dds.client.undo.schedule import DUE, INCOMPLETE_SINCE
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.errors import DDSError
from dds.primitives.text import and_more
from dds.protocol.verdict import Finding
from dds.runtime.dates import date_text
from dds.runtime.logs import event
from dds.runtime.workers import Wait, Worker, in_background
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.compaction_journal import try_lock
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home, load_node_config, private_directory
from dds.storage.homes.keyfile import load_key

if TYPE_CHECKING:
    from dds.client.session import ClientSession
    from dds.client.undo.daily_check import Coverage

POLL_S: Final = 60.0  # of the wall clock; timers stop while the machine sleeps
RETRY_MS: Final = 10 * 60_000  # after a check that failed or was interrupted
INCOMPLETE_RETRY_MS: Final = DAY_MS // 4
INCOMPLETE_MS_MAX: Final = 3 * DAY_MS  # then the owner is told
CONTENT_EVERY_MS: Final = 3_600_000
AHEAD_EVERY_MS: Final = 3 * 3_600_000
COMMAND_SETTLE_S: Final = 10.0  # shorter than the daemon's, because somebody waits
COMMAND_READING_S: Final = 3.0
COMMAND_WALK_S_MAX: Final = 20.0  # unless it finds something to rescue

_log: Final = logging.getLogger("dds.home")


def has_content(home: Home, catalog: Catalog) -> bool:
    """Whether there may be anything to check. Blocks."""
    return bool(catalog.contents(limit=1) or catalog.posts.unpacked(1)) or catalog_mode(home).is_on


class Watch:
    """Call `check` and `tell` every POLL_S. Both raise DDSError."""

    def __init__(self, home: Home, client: Callable[[], AbstractAsyncContextManager[ClientSession]]) -> None:
        self._home = home
        self._client = client
        self._content_ms = 0
        self._ahead_ms = 0
        self._read_ms = 0  # of the catalog, for the backups
        self._ahead: dict[str, list[Finding]] = {}  # by source, until it is delivered
        self._release_ms = 0  # not before then
        self._removals: object = None  # their stamp at the last look
        self._failures: dict[str, str] = {}

    async def check(self, catalog: Catalog, now_ms: int) -> None:
        """Release what failed puts have left, and run the daily check and the forecast, if they are due."""
        if catalog.refusal:
            return
        if now_ms >= self._release_ms and await asyncio.to_thread(lambda: bool(abandoned_drafts(catalog, now_ms))):
            self._release_ms = now_ms + RETRY_MS
            async with self._client() as client, client.catalog_sync.releasing():
                pass  # it ends by releasing what is due
        if await asyncio.to_thread(self._is_due, catalog, now_ms):
            await self._check(catalog, now_ms)
        await self._look_ahead(catalog, now_ms)

    async def catch_up(self, catalog: Catalog, now_ms: int) -> list[Finding]:
        """For a command: do a bounded part of a daily check that is due, and return what the owner must hear."""
        if not await asyncio.to_thread(self._is_due, catalog, now_ms):
            return []
        known = await asyncio.to_thread(read_notices, self._home, now_ms)
        with suppress(DDSError):  # it counts as incomplete
            await self._check(catalog, now_ms, is_command=True)
        notices = await asyncio.to_thread(read_notices, self._home, now_ms)
        found = [Finding(each.code, each.found, each.todo) for each in notices if each not in known]
        return found + await asyncio.to_thread(_check_findings, catalog, now_ms)

    def _is_due(self, catalog: Catalog, now_ms: int) -> bool:
        """A time more than a day ahead comes from a wrong clock."""
        return not now_ms < catalog.care.due_ms(DUE) <= now_ms + DAY_MS and has_content(self._home, catalog)

    async def _check(self, catalog: Catalog, now_ms: int, *, is_command: bool = False) -> None:
        with try_lock(self._home.root / "daily-check.lock", shared=False) as is_held:
            if not is_held:
                return
            care = catalog.care
            await asyncio.to_thread(care.set_due, DUE, now_ms + RETRY_MS)
            await asyncio.to_thread(lambda: care.set_due(INCOMPLETE_SINCE, care.due_ms(INCOMPLETE_SINCE) or now_ms))
            coverage = await self._cover(catalog, now_ms, is_command=is_command)
            self._content_ms = 0
            if coverage is not None:
                event(_log, logging.WARNING if coverage.unknown else logging.INFO, "daily check", **asdict(coverage))
            if coverage is None or not coverage.unknown:
                await asyncio.to_thread(care.set_due, INCOMPLETE_SINCE, 0)
                await asyncio.to_thread(care.set_due, DUE, now_ms + DAY_MS)
            else:  # what a command had no time for is left to the next one, if this one got anywhere
                goes_on = coverage.postponed and coverage.objects > coverage.remembered
                await asyncio.to_thread(care.set_due, DUE, now_ms + (0 if goes_on else INCOMPLETE_RETRY_MS))

    async def _cover(self, catalog: Catalog, now_ms: int, *, is_command: bool) -> Coverage | None:
        from dds.client.undo.daily_check import check_releases  # a daemon without content never loads the whole client
        from dds.client.undo.rollback import recover_after_rollback

        async with self._client() as client:
            ledger = client.network.configured_ledger()
            if ledger is not None and await asyncio.to_thread(
                lambda: bool(catalog.contents(limit=1))
            ):  # stored by an earlier release
                with suppress(DDSError):  # the check matters more, and tomorrow's tries again
                    await ensure_budget(ledger, client.network.key, client.network.first_budget)
            await recover_after_rollback(client)
            if await asyncio.to_thread(noted_anchor, catalog) is not None and ledger is not None:  # anybody may revive it
                await client.posts.pack_removed()
            if is_command:
                return await check_releases(
                    client, settle_s=COMMAND_SETTLE_S, reading_s=COMMAND_READING_S, walk_s_max=COMMAND_WALK_S_MAX
                )
            coverage = await check_releases(client)
            if ledger is not None:  # a server has no other way to learn of an expiry
                await look(client.network, catalog, ledger, now_ms, LIST_PATIENCE_S, health=False, summed=True)
            return coverage

    async def tell(self, catalog: Catalog, now_ms: int) -> None:
        """Deliver what the owner has not been told yet."""
        home = self._home
        settings = await asyncio.to_thread(home_settings, home)
        if not channels_of(settings):
            return
        with try_lock(private_directory(home.alerts_dir) / "lock", shared=False) as is_held:
            if not is_held:
                return
            sender = load_key(home.node.key_file).public if home.node.key_file.exists() else b""
            alerts = Alerts(home.alerts_dir, sender)
            alerts.failures = self._failures
            ahead = self._ahead
            backups = await self._backup_sources(catalog, now_ms)
            await alerts.tell(settings, await asyncio.to_thread(self._findings, catalog, now_ms) | backups | ahead)
            self._failures = alerts.failures
            if not self._failures and ahead is self._ahead:  # another program of the home may have a newer forecast soon
                self._ahead = {}

    async def _backup_sources(self, catalog: Catalog, now_ms: int) -> dict[str, list[Finding]]:
        """After a sleep, this home lacks the other homes' runs. So only a catalog that was just read shows a stop."""
        sources = await asyncio.to_thread(backup_sources, catalog, now_ms)
        has_stopped = any(each.code == STOPPED for found in sources.values() for each in found)
        if not has_stopped or abs(now_ms - self._read_ms) < CONTENT_EVERY_MS or not catalog_mode(self._home).is_on:
            return sources
        try:
            async with self._client() as client:
                await client.catalog_sync.pull()
        except DDSError:  # without their common source, nothing is reported as over
            return {name: found for name, found in sources.items() if any(each.code != STOPPED for each in found)}
        self._read_ms = now_ms
        return await asyncio.to_thread(backup_sources, catalog, now_ms)

    async def _look_ahead(self, catalog: Catalog, now_ms: int) -> None:
        """Forecast money and space, if that is due and somebody listens."""
        home = self._home
        if abs(now_ms - self._ahead_ms) < AHEAD_EVERY_MS or not channels_of(await asyncio.to_thread(home_settings, home)):
            return
        if not (home.config_file.exists() and home.client_config().ledger):
            return
        self._ahead_ms = now_ms - AHEAD_EVERY_MS + RETRY_MS
        if await asyncio.to_thread(has_content, home, catalog):
            async with self._client() as client:
                self._ahead = await self._forecast(client, catalog, now_ms)
            self._ahead_ms = now_ms

    async def _forecast(self, client: ClientSession, catalog: Catalog, now_ms: int) -> dict[str, list[Finding]]:
        from dds.client.payment.runway import money_findings
        from dds.ledger_client.space import space_findings

        ledger, node_file, found = client.network.configured_ledger(), self._home.node.config_file, {}
        if ledger is None:
            return {}
        if not (node_file.exists() and STORAGE_ROLES.intersection(load_node_config(node_file).roles)):  # else the node tells
            found["space"] = await space_findings(ledger)
        seen = await look(client.network, catalog, ledger, now_ms, LIST_PATIENCE_S, health=False, summed=True)
        if seen.terms.books is not None:
            found["money"] = await money_findings(ledger, self._home, seen.terms.books)
        return found

    def _findings(self, catalog: Catalog, now_ms: int) -> dict[str, list[Finding]]:
        if (removals := catalog.deleted.stamp()) != self._removals:
            note_large_removals(self._home, catalog, now_ms)
            self._removals = removals
        found = {
            f"{EVENTS}/{each.about}/{each.since_ms}/{each.code}": [Finding(each.code, each.found, each.todo)]
            for each in read_notices(self._home, now_ms)
        }
        found |= schedule_sources(self._home, catalog, now_ms)
        found["check"] = _check_findings(catalog, now_ms)
        if self._failures or abs(now_ms - self._content_ms) >= CONTENT_EVERY_MS:
            self._content_ms = now_ms
            found["content"] = _content_findings(self._home, catalog, now_ms)
        return found


def _check_findings(catalog: Catalog, now_ms: int) -> list[Finding]:
    if not 0 < (since_ms := catalog.care.due_ms(INCOMPLETE_SINCE)) < now_ms - INCOMPLETE_MS_MAX:
        return []
    text = f"the daily check has not covered everything since {date_text(since_ms)}"
    return [Finding("check-incomplete", text, "run: dds doctor", is_problem=False)]


def _content_findings(home: Home, catalog: Catalog, now_ms: int) -> list[Finding]:
    """One for each kind of trouble, from the last recorded terms and health."""
    own = scope(catalog, summed=True)
    found = troubles(catalog, now_ms, is_paid=bool(home.client_config().ledger), of=own)
    found = [each for each in found if each.todo and each.code != "unsure"]
    kinds = {code: [each for each in found if each.code == code] for code in sorted({each.code for each in found})}
    return [
        Finding(
            f"content-{code}",
            f"{and_more(alike[0].name, sum(own.count(each.content) for each in alike))}: {alike[0].says}",
            alike[0].todo + ("; 'dds list' shows all" if len(alike) > 1 else ""),
            is_problem=code != "ends",
        )
        for code, alike in kinds.items()
    ]


def watching(client: ClientSession) -> AbstractAsyncContextManager[None]:
    """For a server: watch its home in the background."""

    def worker(step: Callable[[Catalog, int], Awaitable[None]]) -> Worker:
        return Worker(lambda: step(client.catalog, wall_clock_ms()), Wait(POLL_S), tolerate=logging.INFO)

    watch = Watch(client.home, lambda: nullcontext(client))
    return in_background({"home-check": worker(watch.check), "home-alerts": worker(watch.tell)})
