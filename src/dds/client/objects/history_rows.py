"""Sums up the rows of each history in a listing, for commands and the page. Source: docs/manual/listing.md, "Versions"."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from dds.client.objects.listing import ContentRow, HistoryRow, HomeList, ListedSuspicion, ListedVersion, end_order
from dds.client.own_names import Named, of_history
from dds.primitives.cid import CID
from dds.protocol.held_versions import open_suspicions
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog

_VERDICTS: Final = ("unreadable", "at-risk", None, "safe")
WORST_FIRST: Final = ("lost", "no-manifest", "at-risk", "partial", "expired", "unknown", "healthy")


def with_histories(found: HomeList, catalog: Catalog) -> HomeList:
    """Add the histories that one plain row cannot show: with several versions, a suspicious or partial one, or a namesake.

    Posts that a row stands for are left out, so the work does not grow with them.
    """
    rows = {row.content: row for row in found.contents if not row.posts}
    names = catalog.histories.repeated_names() & {name for row in rows.values() for name in row.names}
    unbilled = set(rows)  # an object may be a version of several
    histories = []
    for history in (each for name in sorted(names) for each in catalog.histories.named(name)):
        named = of_history(history)
        own = [rows[content] for content in named.contents if content in rows]
        if own and (len(named.versions) > 1 or named.versions[0].doubt or named.versions[0].partial or history.has_namesake):
            summary = _summary(named, own, unbilled)
            unbilled.difference_update(named.contents)
            times = named.time_texts()
            versions = [
                ListedVersion(each.content, each.put_ms, times[each.put_ms], each.doubt, each.held, each.partial)
                for each in named.versions
            ]
            suspicions = [
                ListedSuspicion(
                    each.put_ms,
                    times.get(each.put_ms) or date_text(each.put_ms),
                    each.why,
                    times[each.good.note.put_ms] if each.good else "",
                )
                for each in open_suspicions(history)
            ]
            histories.append(HistoryRow(history.id, history.name, history.label, history.path, versions, summary, suspicions))
    return replace(found, histories=histories)


def _summary(named: Named, rows: Sequence[ContentRow], unbilled: Collection[CID]) -> ContentRow:
    """The newest version, with the term that ends first, the worst health and the cost of all."""
    newest = rows[0]
    worst = min(rows, key=lambda row: (WORST_FIRST.index(row.health), (row.live or 0) - (row.fragments or 0)))
    weakest = min(rows, key=lambda row: (_VERDICTS.index(row.verdict), row.losses_survived or 0))
    rents = [row.rent_month for row in rows if row.content in unbilled]
    return replace(
        min(rows, key=end_order),
        content=newest.content,
        name=named.label,
        names=(named.label,),
        kind=newest.kind,
        private=newest.private,
        size_bytes=newest.size_bytes,
        put_ms=newest.put_ms,
        class_name="+".join(sorted({row.class_name for row in rows})),
        health=worst.health,
        live=worst.live,
        fragments=worst.fragments,
        verdict=weakest.verdict,
        losses_survived=weakest.losses_survived,
        weakest_link=weakest.weakest_link,
        remedy=weakest.remedy,
        rent_month=None if None in rents else sum(filter(None, rents)),
        live_bytes=None,
        paid_bytes=None,
        unshared_rent_month=None,
    )


def folded(found: HomeList, keep: Collection[CID] = ()) -> list[tuple[ContentRow, HistoryRow | None]]:
    """The rows to show, with each history in the place of its first version. A version that has another name too, or is in
    `keep`, also stays as a row of its own, without a cost.
    """
    histories: dict[CID, dict[bytes, HistoryRow]] = {}
    for history in found.histories:
        for version in history.versions:
            histories.setdefault(version.content, {})[history.id] = history
    shown = set[bytes]()
    rows: list[tuple[ContentRow, HistoryRow | None]] = []
    for row in found.contents:
        if row.posts or row.content not in histories:
            rows.append((row, None))
            continue
        own = histories[row.content]
        rows += [(each.summary, each) for each in own.values() if each.id not in shown]
        shown.update(own)
        others = tuple(name for name in row.names if all(each.name != name for each in own.values()))
        if others or row.content in keep:
            name = others[0] if others and row.name not in others else row.name
            rows.append((replace(row, name=name, names=others, rent_month=row.rent_month and 0), None))
    return rows
