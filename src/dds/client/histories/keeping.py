"""After a backup: removes the versions that retention does not keep, and keeps the others paid.

protocol/retention.py decides what goes. Source: docs/manual/backups.md, "Retention" and "Payment".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from dds.client.histories.clock import confirm_clock
from dds.client.histories.prepaid import prepaid_among, unchecked_among
from dds.client.objects.home_terms import load_terms
from dds.client.objects.renewal import RenewalOffer, RenewalResult, keep_until
from dds.client.objects.revival import Reviver
from dds.client.objects.segment_lock import using_segments
from dds.client.objects.settling import relying
from dds.client.results import Progress
from dds.client.session import ClientSession
from dds.ledger.records import PARAMS
from dds.ledger_client.spending import quoted
from dds.primitives.cid import CID
from dds.primitives.errors import UnavailableError
from dds.protocol.histories import History, Version
from dds.protocol.quote import parse_term
from dds.protocol.references import Reference, Role
from dds.protocol.retention import thinned
from dds.storage.client_state.catalog import Catalog
from dds.wire.histories import VersionNote

DUE_PART: Final = 8  # the kept versions are extended together, once one of them has used up 1/N of the term
PUT_SLACK_MS: Final = 60_000  # between a put's reference and its run


async def apply_retention(client: ClientSession, history: bytes, progress: Callable[[Progress], None]) -> list[Version]:
    """Return the removed versions. Raises as `ClientSession.remove`; the next backup then removes them."""
    catalog, network = client.catalog, client.network
    if not await confirm_clock(network):
        raise UnavailableError("no node confirms this machine's clock", hint="check the date and time")
    if await client.catalog_sync.is_on():  # another home may have held a version, or changed the policy
        await client.catalog_sync.pull(is_patient=True)
    now_ms = network.now_ms()
    if (found := await asyncio.to_thread(catalog.histories.get, history)) is None or found.retention is None:
        return []
    due = thinned(found, found.retention, now_ms).going
    if prepaid := await prepaid_among(client, found, due):
        await asyncio.to_thread(catalog.histories.exempt, prepaid)
        client.batching.changed()
    removable = {each.content for each in due} - await unchecked_among(client, due)
    dropped, going = await asyncio.to_thread(
        catalog.database.batch, "applying retention", partial(_thin, catalog, history, removable, now_ms)
    )
    if not going:
        return dropped
    await client.remove(
        list(dict.fromkeys(each.content for each in going)),
        which=partial(_is_forgotten, catalog, going[0].note.name),
        progress=progress,
        is_undoable=True,
    )
    left = await asyncio.to_thread(catalog.histories.get, history)
    staying = {each.content for each in left.versions} if left else set()
    return [*dropped, *(each for each in going if each.content not in staying)]


def _thin(catalog: Catalog, history: bytes, removable: set[CID], now_ms: int) -> tuple[list[Version], list[Version]]:
    """Return the versions that are dropped from objects that stay, and those whose objects are to lose the name."""
    histories = catalog.histories
    if (found := histories.get(history)) is None or found.retention is None:
        return [], []
    changed, due = thinned(found, found.retention, now_ms)
    going = [each for each in due if each.content in removable]
    dropped, forgotten, keys = list[Version](), list[Version](), {each.note.key for each in going}
    spared = [each for each in found.versions if each.note.is_forgotten and each.note.key not in keys]  # by a new policy
    for content, note in (*spared, *changed):
        histories.write(content, replace(note, is_forgotten=False))
    for each in going:
        content, note = each
        if staying := [other for other in _notes(catalog, content, note.name) if other.key not in keys]:
            histories.write(content, replace(staying[0], thinned_ms=max(staying[0].thinned_ms, note.last_put_ms)))
            histories.drop(content, note)
            dropped.append(each)
        elif _was_put_again(catalog, content, note.name):
            histories.write(content, replace(note, is_retained=False))
        else:
            histories.write(content, replace(note, is_forgotten=True))
            forgotten.append(each)
    return dropped, forgotten


def _is_forgotten(catalog: Catalog, name: str, content: CID, reference: Reference) -> bool:
    """The removal reads the catalog again, so whatever another home has done to the object meanwhile counts."""
    if reference.key != (Role.PUT, name):
        return False
    notes = _notes(catalog, content, name)
    return bool(notes) and all(each.is_dropped for each in notes) and not _was_put_again(catalog, content, name)


def _notes(catalog: Catalog, content: CID, name: str) -> list[VersionNote]:
    return [each for each in catalog.histories.notes([content])[content] if each.name == name]


def _was_put_again(catalog: Catalog, content: CID, name: str) -> bool:
    """By something that leaves no note, such as an older release."""
    if (listed := catalog.content(content)) is None:
        return False
    put_ms = max((each.put_ms or listed.put_ms for each in listed.references if each.key == (Role.PUT, name)), default=0)
    return put_ms > max(each.last_put_ms for each in _notes(catalog, content, name)) + PUT_SLACK_MS


async def revive_expired(
    client: ClientSession, history: History, term: str, confirm: Callable[[RenewalOffer], bool]
) -> RenewalResult:
    """Pay again for the expired versions that nodes still hold. Raises as `ClientSession.renew`.

    Call it before the put, which cannot reuse an expired segment and would store a second copy of the unchanged files.
    A version that is lost is a problem only for the first backup after its end.
    """
    catalog, network = client.catalog, client.network
    kept = [each for each in history.versions if not each.note.is_dropped]
    promised = {content for content, note in kept if note.retention is not None or note.hold is not None}

    def expired() -> dict[CID, int]:
        ends = catalog.terms.ends(each.content for each in kept)
        return {each: end.ends_ms for each, end in ends.items() if end.ends_ms <= network.now_ms()}

    if ends_ms := await asyncio.to_thread(expired):  # automatic renewal may have moved these ends
        await load_terms(network, catalog, client.ledger(), await asyncio.to_thread(catalog.contents_of, ends_ms))
        ends_ms = {each: end_ms for each, end_ms in (await asyncio.to_thread(expired)).items() if each in promised}
    revivable = await Reviver(network, catalog, client.ledger()).ended(sorted(ends_ms)) if ends_ms else []
    wanted = [each for each in sorted(ends_ms) if each in revivable or ends_ms[each] > history.newest.note.last_run_ms]
    return await client.renew(wanted, term, confirm=confirm, is_by_hand=False) if wanted else RenewalResult([], 0, 0, 0)


async def keep_paid(
    client: ClientSession, history: History, term: str, confirm: Callable[[RenewalOffer], bool]
) -> RenewalResult:
    """Extend the earlier versions to a full term from now, if that is due. Raises as `ClientSession.renew`."""
    catalog, network = client.catalog, client.network
    now_ms = network.now_ms()
    params = client.ledger().params or await client.ledger().find(PARAMS)
    assert params is not None, "the put has paid this ledger"
    term_ms = parse_term(term, params.epoch_ms) * params.epoch_ms
    contents = {each.content for each in history.versions if not each.note.is_dropped} - {history.newest.content}
    recorded = await asyncio.to_thread(catalog.terms.ends, contents)
    ends_ms = {each: recorded[each].ends_ms if each in recorded else 0 for each in sorted(contents)}
    short = {each: end_ms for each, end_ms in ends_ms.items() if not end_ms or now_ms < end_ms < now_ms + term_ms}
    if not any(end_ms < now_ms + term_ms - term_ms // DUE_PART for end_ms in short.values()):
        return RenewalResult([], 0, 0, 0)
    async with using_segments(catalog), relying(network, catalog, client.ledger()):
        with quoted(confirm) as limiting:
            paid = await keep_until(network, catalog, client.ledger(), dict.fromkeys(short, now_ms + term_ms), limiting)
    client.batching.changed()
    return paid
