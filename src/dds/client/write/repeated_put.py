"""Decides whether a put surveys its source before the quote, and asks again if that quote turns out too low.

Source: docs/spec/deduplication.md, "Quoting a repeated put".
"""

from __future__ import annotations

import asyncio
import logging
import threading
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
from dds.client.write.private import PrivateSource
from dds.client.write.put import Put
from dds.client.write.put_source import KeptSource, Source, listed_name, resume_key
from dds.client.write.stored_segments import StoredSegments
from dds.client.write.survey import PROBE_BYTES_MAX, Survey, skips_unchanged, survey_source, was_begun, was_put
from dds.ledger_client.outage import surviving_outages
from dds.primitives.errors import InsufficientBalance, OverLimit, UnavailableError
from dds.runtime.logs import TOLD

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
    stopped = threading.Event()

    def on_read(done_bytes: int) -> None:
        if stopped.is_set():
            raise UnavailableError("the put was stopped")
        put.progress(Progress("reading", done_bytes))

    try:
        return await asyncio.to_thread(survey_source, put.catalog, put.spool_dir, source, put.options, put.unread, on_read)
    finally:
        stopped.set()


async def _is_worth_a_survey(put: Put, source: Source, packed_bytes: int) -> bool:
    options = put.options
    path = source.blocks.path if isinstance(source, KeptSource) and isinstance(source.blocks, PrivateSource) else source
    if put.desk is None or not isinstance(path, Path) or packed_bytes <= SMALL_PUT_BYTES_MAX:
        return False
    if options.dedup == OFF or options.sealed or options.ack != "all":
        return False
    key = resume_key(source, options, put.network.key.public)

    def is_repeated() -> bool:
        if options.previous is not None or was_begun(put.spool_dir, key):
            return True
        is_temporary = path.is_relative_to(put.spool_dir)  # bytes or an upload: its name says nothing
        return not is_temporary and was_put(put.catalog, listed_name(source), path)

    if not await asyncio.to_thread(is_repeated):
        return False
    if packed_bytes <= PROBE_BYTES_MAX or await asyncio.to_thread(skips_unchanged, path, options):
        return True
    with suppress(InsufficientBalance), surviving_outages():  # only a lack of money justifies reading everything twice
        await put.desk.offer(packed_bytes)
        return False
    return True
