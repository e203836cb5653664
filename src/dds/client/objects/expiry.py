"""Messages about content whose term has ended. Nodes keep it for a while, which matters to a user with no other copy.

Estimates how long the content remains available and gives advice, most urgent first. It never advises forgetting content that
may still exist. While nodes hold it, a payment revives it (revival.py).
protocol/garbage_collection.py decides when a node deletes it.
"""

from __future__ import annotations

from typing import Final

from dds.ledger.notice import expired_epochs
from dds.ledger.params import Params
from dds.protocol.garbage_collection import grace_ms
from dds.protocol.terms import PUT_AGAIN, LedgerSnapshot, TermOver
from dds.runtime.dates import date_text

FETCH: Final = "download it with 'dds get' now if you have no other copy"
STORE_AGAIN: Final = f"{FETCH}, then store it again with 'dds put'"
REVIVE: Final = f"'dds renew' may still revive it without an upload; if that fails, {STORE_AGAIN}"
RESCUE: Final = f"nodes keep it for 60 days at most: {REVIVE}"
UNREGISTERED: Final = (
    "it was paid for but is no longer registered on the ledger, so its holders are unpaid and it is not repaired"
)
RECOVER: Final = "if the ledger is new, restored or replaced, 'dds recover' registers it again without an upload"
UNLISTED_HINT: Final = f"{RECOVER}; if it has expired, run 'dds renew', or store it again: dds put"
SEE_FIRST: Final = f"check with 'dds get' whether it is still available; {PUT_AGAIN}"


def held_until_ms(params: Params, ends_ms: int, books: LedgerSnapshot | None = None) -> int:
    """Estimate until when nodes with free space keep content whose term ended at `ends_ms`, by the rules of that time."""
    if books is None or params.epoch_of(ends_ms) < books.rules_epoch:
        return ends_ms + grace_ms(params)
    return ends_ms + expired_epochs(params) * params.epoch_ms


def over(params: Params, ends_ms: int | None, now_ms: int, books: LedgerSnapshot | None = None) -> TermOver:
    """Build the error for content that can be neither renewed nor revived. `ends_ms`: the end of its term, if known."""
    if ends_ms is None:
        return TermOver("its term has ended", hint=f"nodes keep it for 60 days at most: {STORE_AGAIN}")
    held_ms, ended = held_until_ms(params, ends_ms, books), f"its term ended on {date_text(ends_ms)}"
    if now_ms < held_ms:
        return TermOver(
            f"{ended}; it remains available until about {date_text(held_ms)}",
            hint=STORE_AGAIN,
        )
    return TermOver(f"{ended}, and nodes have been free to delete it since {date_text(held_ms)}", hint=SEE_FIRST)
