"""Finds the objects that cannot be restored for a whole notice period, because removed data is not renewed.

Source: docs/spec/ledger.md, "The notice period".
"""

from __future__ import annotations

from dataclasses import dataclass

from dds.client.session import ClientSession
from dds.ledger.notice import expired_epochs
from dds.ledger.records import PARAMS


@dataclass(frozen=True, slots=True)
class ShortUndo:
    objects: int
    name: str  # of the one whose term ends first
    paid_until_ms: int
    restorable_ms: int  # for how long it could be restored if it were removed now


async def short_undo(client: ClientSession, notice_ms: int) -> ShortUndo | None:
    """None if every object outlasts a notice of this length. Raises as `ClientSession.dates`."""
    (params,) = await client.ledger().find_many([(PARAMS, b"")])
    unpaid_ms = expired_epochs(params) * params.epoch_ms
    now_ms = client.network.now_ms()
    rows = (await client.dates(summed=True)).values()
    ends = [(row.paid_until_ms, row.name, row.count) for row in rows if row.paid_until_ms is not None]
    short = [each for each in ends if now_ms < each[0] < now_ms + notice_ms - unpaid_ms]
    if not short:
        return None
    end_ms, name, _ = min(short)
    return ShortUndo(sum(count for *_, count in short), name, end_ms, end_ms + unpaid_ms - now_ms)
