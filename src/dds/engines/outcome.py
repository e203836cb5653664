"""The outcome of a submitted transaction."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dds.ledger.events import Event
from dds.ledger.machine import OK

BAD_NONCE: Final = "bad-nonce"  # the rules' code (ledger/machine.py)


@dataclass(frozen=True, slots=True)
class Outcome:
    """What became of a transaction. `height` is that of its block; 0 where it was refused before it came into one.

    BAD_NONCE is final only where the account's committed nonce has passed the transaction's (`Replica.fate_of`). Until then the
    same bytes may still be done, and whoever signs their body anew may have it done twice.
    """

    height: int
    code: str  # empty where it did what it says, else why it was refused
    message: str = ""
    events: tuple[Event, ...] = ()

    @property
    def ok(self) -> bool:
        return self.code == OK
