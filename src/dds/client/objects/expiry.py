"""Messages about content whose term has ended. Nodes keep it a little longer, which matters to a user with no other copy.

Estimates how long the content remains available and gives advice, most urgent first. It never advises forgetting content that
may still exist. While nodes hold it, a payment revives it (revival.py); under older rules it can only be stored again.
protocol/garbage_collection.py decides when a node deletes it.
"""

from __future__ import annotations

from typing import Final

from dds.ledger.params import Params
from dds.protocol.garbage_collection import grace_ms
from dds.protocol.terms import PUT_AGAIN, TermOver
from dds.runtime.dates import date_text

FETCH: Final = "download it with 'dds get' now if you have no other copy"
STORE_AGAIN: Final = f"{FETCH}, then store it again with 'dds put'"
REVIVE: Final = f"'dds renew' may still revive it without an upload; if that fails, {STORE_AGAIN}"
RESCUE: Final = f"nodes keep it for a week at most: {REVIVE}"
UNREGISTERED: Final = (
    "it was paid for but is no longer registered on the ledger, so its holders are unpaid and it is not repaired"
)
RECOVER: Final = "if the ledger was restored or replaced, 'dds recover' registers it again without an upload"
SEE_FIRST: Final = f"check with 'dds get' whether it is still available; {PUT_AGAIN}"


def held_until_ms(params: Params, ends_ms: int) -> int:
    """Estimate until when nodes with free space keep content whose term ended at `ends_ms`."""
    return ends_ms + grace_ms(params)


def over(params: Params, ends_ms: int | None, now_ms: int) -> TermOver:
    """Build the error for content that can be neither renewed nor revived. `ends_ms`: the end of its term, if known."""
    if ends_ms is None:
        return TermOver("its term has ended", hint=f"nodes keep it for a week at most: {STORE_AGAIN}")
    held_ms, ended = held_until_ms(params, ends_ms), f"its term ended on {date_text(ends_ms)}"
    if now_ms < held_ms:
        return TermOver(
            f"{ended}; it remains available until about {date_text(held_ms)}",
            hint=STORE_AGAIN,
        )
    return TermOver(f"{ended}, and nodes have been free to delete it since {date_text(held_ms)}", hint=SEE_FIRST)
