"""Decides whether a put surveys its source before the quote, and asks again if that quote turns out too low.

Source: docs/spec/deduplication.md, "Quoting a repeated put".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from dds.client.payment.offers import Offer
from dds.client.results import Progress, PutResult
from dds.client.write.dedup import OFF
from dds.client.write.missing import PUT_MS_MAX, find_missing
from dds.client.write.preview import SMALL_PUT_BYTES_MAX
from dds.client.write.private import plain_source
from dds.client.write.put import Put
from dds.client.write.put_source import Source, listed_name
from dds.client.write.stored_segments import StoredSegments
from dds.client.write.survey import PROBE_BYTES_MAX, Survey, skips_unchanged, survey_source, was_put
from dds.ledger_client.outage import surviving_outages
from dds.primitives.cid import CID
from dds.primitives.errors import InsufficientBalance, OverLimit
from dds.runtime.logs import TOLD
from dds.runtime.tasks import in_stoppable_thread
from dds.storage.client_state.sources import source_of
from dds.storage.trees.stopping import check_stopped

SURVEYS_MAX: Final = 2  # then the whole source is quoted, which no loss can exceed

told = logging.getLogger(TOLD)


async def put_missing(
    new_put: Callable[[], Put], source: Source, total_bytes: int | None, packed_bytes: int | None
) -> PutResult:
    """Like `Put.run`. A later attempt reuses the segments that an earlier one has paid for."""
    for _ in range(SURVEYS_MAX):
        put = new_put()
        put.survey = await _survey(put, source, packed_bytes)
        try:
            return await put.run(source, total_bytes, packed_bytes)
        except OverLimit:
            if put.desk is None or put.desk.missing is None:
                raise
            told.warning("the source, its stored data or their cost has changed since the quote, so the put is quoted again")
    return await new_put().run(source, total_bytes, packed_bytes)


async def offer_missing(put: Put, source: Source, packed_bytes: int) -> Offer:
    """Return a quote that still covers that of `put_missing` if it is called soon. Raises as `PutPayment.offer`."""
    assert put.desk is not None
    is_private = put.options.private or put.options.key_of is not None  # the plaintext's blocks say nothing about those
    if not is_private and (survey := await _survey(put, source, packed_bytes)) is not None:
        stored = StoredSegments(put.network, put.desk)
        put.desk.find_missing = partial(find_missing, survey, put.catalog, stored, put.options, 2 * PUT_MS_MAX)
    return await put.desk.offer(packed_bytes)


async def _survey(put: Put, source: Source, packed_bytes: int | None) -> Survey | None:
    if not await _is_worth_a_survey(put, source, packed_bytes or 0):
        return None
    await put.learn_history(source)
    is_related = put.job is not None and (put.job.has_segments or put.job.keys.is_shared)

    def on_read(done_bytes: int) -> None:
        check_stopped()
        put.progress(Progress("reading", done_bytes))

    return await in_stoppable_thread(
        survey_source, put.catalog, put.spool_dir, source, put.options, put.unread, on_read, is_related=is_related
    )


async def _is_worth_a_survey(put: Put, source: Source, packed_bytes: int) -> bool:
    options = put.options
    path = plain_source(source)
    if put.desk is None or not isinstance(path, Path) or options.dedup == OFF or options.sealed or options.ack != "all":
        return False
    earlier = options.previous or options.follows
    if earlier is not None and await asyncio.to_thread(_is_half_over, put, earlier):
        return True  # a quote for the whole source may not cover its extension, and the put would store it again
    if packed_bytes <= SMALL_PUT_BYTES_MAX:
        return False
    if put.job is not None and put.job.has_segments:  # the survey finds those whose terms must be extended first
        return True

    def is_repeated() -> bool:
        begun = put.catalog.jobs.resumable(put.network.now_ms())
        if (options.previous or options.follows) is not None or any(each.path == source_of(path) for each in begun):
            return True
        is_temporary = path.is_relative_to(put.spool_dir)  # bytes or an upload: its name says nothing
        return not is_temporary and was_put(put.catalog, listed_name(source), path)

    if put.desk.space is not None and not await put.desk.space.is_ample(packed_bytes):
        return True  # what is stored already, under whatever name, needs no space
    if not await asyncio.to_thread(is_repeated):
        return False
    if packed_bytes <= PROBE_BYTES_MAX or await asyncio.to_thread(skips_unchanged, path, options):
        return True
    with suppress(InsufficientBalance), surviving_outages():  # only a lack of money justifies reading everything twice
        await put.desk.offer(packed_bytes)
        return False
    return True


def _is_half_over(put: Put, version: CID) -> bool:
    """Whether it was last put longer ago than it is still paid for."""
    note, end, now_ms = put.catalog.content(version), put.catalog.terms.end(version), put.network.now_ms()
    return note is not None and end is not None and now_ms - note.put_ms > end.ends_ms - now_ms
