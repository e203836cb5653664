"""Judges two listings: a command must not lower another name's date, or change how it renews, unless it said so. No I/O.

It reads only what `dds list --json` shows. Source: docs/fault-tester.md, "Dates".
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from dds.ledger.price_limit import NO_LIMIT
from harness.sim.tester.oracle import SLACK_MS, Promises, instant, row_of

DAY_MS: Final = 86_400_000
HORIZON_MS: Final = 100 * 365 * DAY_MS  # later dates count as equal: those of a budget move with every payment
ESTIMATE_SLACK_MS: Final = 35 * DAY_MS  # an estimate counts whole renewals
ESTIMATE_SLACK_PERCENT: Final = 15  # the catalog grows without a quote, and renews from the same money
ANNOUNCEMENT: Final = "shortens_others"


@dataclass(frozen=True, slots=True)
class Shown:
    """One row. Its dates are durations from a moment that both listings share."""

    content: str
    paid_ms: int
    stored_ms: int  # with renewals
    rent: int  # base units a month
    kept_term: str | None = None


@dataclass(frozen=True, slots=True)
class Listing:
    names: Mapping[str, Shown]  # the promised objects and sites
    rows: Collection[Shown]  # also addresses, logs and old versions
    budget: int | None = None
    unlisted: Collection[str] = ()  # the sites whose live version has no row, as when a build key pays for it


def listing_of(result: Mapping[str, Any], promises: Promises, now_ms: int) -> Listing:
    def shown(row: Mapping[str, Any]) -> Shown:
        stored_ms = min(HORIZON_MS, max(0, (row["stored_until_ms"] or 0) - now_ms))
        paid_ms = min(stored_ms, max(0, (row["paid_until_ms"] or 0) - now_ms))
        return Shown(row["content"], paid_ms, stored_ms, row["rent_month"] or 0, row["kept_term"])

    rows = result["contents"]
    found: dict[str, Mapping[str, Any] | None] = {}
    for each in promises.due(now_ms, instant()):
        row = row_of(rows, each.content, each.listed_name)
        if row is not None and (not each.has_own_name or each.name in (row.get("names") or [each.name])):
            found[each.name] = row
    for part in result["site_parts"]:
        if part["role"] == "live":
            found[site_name(part["site"])] = row_of(rows, part["content"], f"site/{part['site']}")
    names = {name: shown(row) for name, row in found.items() if row is not None}
    return Listing(names, [shown(row) for row in rows], result["renew_limit"], found.keys() - names.keys())


def site_name(site: object) -> str:
    return f"the site {site}"


def is_announced(output: object) -> bool:
    """Whether a command's JSON says anywhere that it shortens other objects."""
    if isinstance(output, dict):
        return bool(output.get(ANNOUNCEMENT)) or is_announced([*output.values()])
    return isinstance(output, list) and any(map(is_announced, output))


def harms(before: Listing, after: Listing, words: Collection[object], *, announced: bool) -> Iterator[str]:
    """Describe what a command with these words has done to names that it was not about."""
    rents = {each.content: each.rent for each in before.rows}
    joined = [each for each in after.rows if each.rent > rents.get(each.content, 0)]
    if before.budget != after.budget and (before.budget, after.budget) != (None, NO_LIMIT):  # a first put turns it on
        yield f"changes the renewal budget from {before.budget} to {after.budget}"
    for name, old in before.names.items():
        if old.content in words:
            continue
        new = after.names.get(name)
        if name in after.unlisted:  # the command may only have learned of a later version, and must leave this one alone
            new = next((each for each in after.rows if each.content == old.content), None)
        if new is None:
            yield f"removes {name}, which was stored for {old.stored_ms // DAY_MS} days"
        elif new.stored_ms + SLACK_MS < old.paid_ms:
            yield f"{_fall(name, old, new)}, although {old.paid_ms // DAY_MS} were prepaid"
        elif _falls_short(new, least_ms := _shared_ms(old, joined)):
            yield f"{_fall(name, old, new)}; sharing its renewals would leave {least_ms // DAY_MS}"
        elif _falls_short(new, old.stored_ms) and not (announced or name in map(site_name, words)):
            yield f"{_fall(name, old, new)}, and does not say so"
        elif new.content == old.content and new.kept_term != old.kept_term:
            yield f"changes the renewal term of {name} from {old.kept_term} to {new.kept_term}"


def harms_of_prices(before: Listing, after: Listing, multiple: int) -> Iterator[str]:
    """Prices have risen by less than `multiple`, so the same money still buys that part of the renewals."""
    for name, old in before.names.items():
        new = after.names.get(name)
        if new is not None and _falls_short(new, old.stored_ms // multiple):
            yield _fall(name, old, new)


def _shared_ms(old: Shown, joined: Collection[Shown]) -> int:
    """The earliest date if all that has joined renews from this row's money, once its own prepaid term is over."""
    if not joined:
        return old.stored_ms
    alone_ms = min(old.stored_ms, *(each.paid_ms for each in joined))
    return alone_ms + (old.stored_ms - alone_ms) * old.rent // (old.rent + sum(each.rent for each in joined))


def _falls_short(new: Shown, least_ms: int) -> bool:
    return new.stored_ms + ESTIMATE_SLACK_MS < least_ms * (100 - ESTIMATE_SLACK_PERCENT) // 100


def _fall(name: str, old: Shown, new: Shown) -> str:
    return f"lowers the date of {name} from {old.stored_ms // DAY_MS} days to {new.stored_ms // DAY_MS}"
