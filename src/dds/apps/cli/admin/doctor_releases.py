"""The part of `dds doctor` that runs the daily check, and shows the owner's recent alerts."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import asdict
from typing import Final

from dds.apps.cli.common.session import run_async
from dds.client.checks.contents import check_alerts
from dds.client.objects.expiry import UNLISTED_HINT
from dds.client.session import open_client
from dds.client.undo.daily_check import Coverage, check_releases
from dds.client.undo.schedule import INCOMPLETE_SINCE
from dds.client.undo.watch import has_content
from dds.primitives.errors import DDSError
from dds.primitives.text import printable
from dds.protocol.verdict import Check, Grade
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home

SETTLE_S: Final = 10.0  # shorter than the daemon's, because somebody waits
READING_S: Final = 120.0
AGAIN: Final = "run 'dds doctor' again later; a daemon or server repeats this check by itself"


def examine_releases(home: Home) -> Iterator[Check]:
    try:
        if _is_paying(home):
            yield _graded(run_async(_check(home)))
    except DDSError as error:
        yield Check("releases", "warn", f"unknown whether all needed data is still paid for: {error.message}", AGAIN)
    yield from check_alerts(home, wall_clock_ms())


def _is_paying(home: Home) -> bool:
    if not (home.config_file.exists() and home.client_config().ledger):
        return False
    if not home.catalog_file.exists():
        return catalog_mode(home).is_on
    with Catalog(home.catalog_file) as catalog:
        return has_content(home, catalog)


async def _check(home: Home) -> Coverage | None:
    async with open_client(home) as client:
        coverage = await check_releases(client, settle_s=SETTLE_S, reading_s=READING_S)
        if coverage is not None and not coverage.unknown:
            await asyncio.to_thread(client.catalog.care.set_due, INCOMPLETE_SINCE, 0)
        return coverage


def _graded(coverage: Coverage | None) -> Check:
    if coverage is None:
        return Check("releases", "ok", "not checked: this home has no ledger")
    grade: Grade = "warn" if coverage.unknown or coverage.cancelled or coverage.incomplete or coverage.short else "ok"
    todo = UNLISTED_HINT if coverage.unregistered else AGAIN
    return Check("releases", grade, printable(coverage.text()), todo if coverage.unknown else "", asdict(coverage))
