"""Finds the versions that a site keeps after a theft, and names what differs. Source: docs/spec/keys.md, "Sites"."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dds.client.keys.addresses import last_trusted
from dds.client.keys.journal import Journal
from dds.client.keys.plan import Aspect
from dds.client.keys.succession import Succession
from dds.client.replicated.heads.keys import HeadKey
from dds.client.replicated.heads.names import TTL_S
from dds.client.sites.site_head import SiteHead, read_head
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, FormatError, NotFoundError
from dds.primitives.keys import SigningKey
from dds.protocol.catalog import references_of
from dds.protocol.inheriting import kept_history
from dds.runtime.dates import date_texts
from dds.wire.site_history import History, SitePoint, Version

LATER_POINTS_MAX: Final = 1024  # of one site; the owner's come first


async def history_after_theft(
    succession: Succession,
    name: str,
    address: SiteHead,
    head: HeadKey,
    writers: Sequence[SigningKey],
    inherit: Callable[[History], Awaitable[None]] | None,
) -> tuple[History, int]:
    """Returns the history and its TTL. `inherit` lists a history's versions; None if the site stays removed."""
    new = succession.new
    point, later = await last_trusted(new, address, head, writers, succession.since_ms or 0)
    later = sorted(later[:LATER_POINTS_MAX], key=lambda each: each.sequence if len(writers) > 1 else 0)
    then = point or SitePoint(0, TTL_S, History())
    histories = [each.history for each in later]
    with suppress(DDSError):  # a point has only the newest versions
        histories.append((await read_head(new, head)).history)
    versions = {each.content: each for history in histories for each in history.versions if _may_be_version(succession, each)}
    notes = await asyncio.to_thread(new.catalog.contents_of, map(CID, versions))
    for content in (address.key.anchor.content, head.anchor.content, *(each.cid for each in notes if each.role.is_exclusive)):
        versions.pop(content, None)
    trusted = {each.content: each for each in then.history.versions}
    succession.unverified |= {CID(each) for each in versions.keys() - trusted.keys() - succession.entries.keys()}
    versions |= trusted
    stored = set(versions)
    if inherit is not None:
        await inherit(replace(then.history, versions=tuple(versions.values())))
        listed = {each.cid for each in await asyncio.to_thread(new.catalog.contents_of, map(CID, versions))}
        failed = {cid for cid, error in succession.failed.items() if not isinstance(error, NotFoundError)}
        stored = {*listed, *(failed & trusted.keys())}
    history = kept_history(then.history, histories, stored, new.network.now_ms())
    if inherit is not None and later:
        _name_differences(succession, name, then, later[-1], history)
    return history if history.versions else then.history, then.ttl_s


def _may_be_version(succession: Succession, version: Version) -> bool:
    """A site would release a pack or an anchor that a forged history calls a version."""
    content = CID(version.content)
    try:
        cid_text(content)
    except FormatError, ValueError:
        return False
    entry = succession.entries.get(content)
    return content not in succession.obsolete and not any(
        each.role.is_exclusive for each in (references_of(entry) if entry else ())
    )


async def name_again(succession: Succession, name: str, kept: History) -> None:
    """For a site that an interrupted run has passed on. Its owner may never have seen that run's plan."""
    if not kept.versions or not kept.versions[0].restores:
        return
    journal = Journal(succession.new.network, succession.old.network.key.public, succession.root)
    if kept.versions[0].published_ms >= (await journal.begun_ms() or 0):  # so it is the revocation's rollback
        _name_shown(succession, name, kept, next(iter(kept.versions[1:]), None))


def _name_shown(succession: Succession, name: str, kept: History, last: Version | None, then: History | None = None) -> None:
    """`last`: the version that was live. `then`: the trusted history, if it is known."""
    shown = next((each for each in kept.versions if each.number == kept.versions[0].restores), kept.versions[0])
    times = date_texts(each.published_ms for each in kept.versions)
    text = f"shows version {shown.number} of {times[shown.published_ms]}"
    if then is not None and not then.versions:
        text = f"is new, so check that it is yours; it {text}"
    elif then is not None and then.versions[0].content != shown.content:
        text += f", since nodes no longer have version {then.versions[0].number}"
    if last is not None and last.content != shown.content:
        text += f". If the version of {times[last.published_ms]} is yours, run: dds site rollback {name} --to {last.number}"
    succession.plan.differ(Aspect.CONTENT, f"the site {name}", text, cid_text(CID(shown.content)))


def _name_differences(succession: Succession, name: str, then: SitePoint, now: SitePoint, kept: History) -> None:
    plan = succession.plan
    title = f"the site {name}"
    if kept.versions:
        last = next((each for each in kept.versions for live in now.history.versions[:1] if each.content == live.content), None)
        _name_shown(succession, name, kept, last, then.history)
    if then.history.versions and now.history.keep != then.history.keep:
        plan.differ(Aspect.SETTING, title, f"had its number of versions changed to {now.history.keep}; it keeps {kept.keep}")
    if now.ttl_s != then.ttl_s:
        plan.differ(Aspect.SETTING, title, f"had its TTL changed to {now.ttl_s} s; it is {then.ttl_s} s again")
