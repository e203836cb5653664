"""The outcome of a submitted transaction."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dds.ledger.events import Event
from dds.ledger.machine import OK

BAD_NONCE: Final = "bad-nonce"  # the rules' code (ledger/machine.py)


@dataclass(frozen=True, slots=True)
class Outcome:
    """A transaction's outcome. `height` is its block's, or 0 if it was refused before reaching a block.

    BAD_NONCE is final only once the account's committed nonce has passed the transaction's (`Replica.fate_of`). Until then the
    same bytes may still be applied, so signing the body again could apply it twice.
    """

    height: int
    code: str  # empty on success, otherwise the reason for the refusal
    message: str = ""
    events: tuple[Event, ...] = ()

    @property
    def ok(self) -> bool:
        return self.code == OK
