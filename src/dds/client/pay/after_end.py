"""What people are told of content whose term is over: nodes keep it for a while yet, and who has no other copy must hear that.

Decides until about when it is still there and what to do, most urgent first. Nobody is told to forget what may be there. The
ledger ends a segment for good, so it can only be stored anew (docs/spec/tiering.md, "Letting go"). When a node really lets go
is protocol/letting_go.py's.
"""

from __future__ import annotations

from typing import Final

from dds.ledger.params import Params
from dds.protocol.letting_go import grace_ms
from dds.protocol.terms import PUT_AGAIN, TermOver
from dds.runtime.dates import date_text

FETCH: Final = "'dds get' it now if you have no other copy"
RESCUE: Final = f"nodes keep it for a week at most: {FETCH}, then 'dds put' pays for it again"
UNREGISTERED: Final = "the ledger does not know it any more, though it was paid for: nobody pays its holders or repairs it"
RECOVER: Final = "if the ledger was restored or replaced, 'dds recover' registers it again without an upload"
SEE_FIRST: Final = f"'dds get' tells whether it is still there; {PUT_AGAIN}"


def held_until_ms(params: Params, ends_ms: int) -> int:
    """About until when nodes that have room keep what was paid for until `ends_ms`."""
    return ends_ms + grace_ms(params)


def over(params: Params, ends_ms: int | None, now_ms: int) -> TermOver:
    """Why a content cannot be made longer, and what to do. `ends_ms`: until when it was paid for; None: not known."""
    if ends_ms is None:
        return TermOver("its term is over", hint=RESCUE)
    held_ms, ended = held_until_ms(params, ends_ms), f"its term ended on {date_text(ends_ms)}"
    if now_ms < held_ms:
        return TermOver(
            f"{ended}; it is still there until about {date_text(held_ms)}", hint=f"{FETCH}, then 'dds put' pays for it again"
        )
    return TermOver(f"{ended}, and since {date_text(held_ms)} nodes may let go of it", hint=SEE_FIRST)
