"""What the ledger's client reports of transactions and events."""

from dataclasses import dataclass

from dds.ledger.events import Event


@dataclass(frozen=True, slots=True)
class TxDone:
    """A transaction that did what it says. `events`: what it did; `whole` is False where the host left some out."""

    tx_id: bytes
    height: int
    events: tuple[Event, ...]
    whole: bool = True
    is_repeated: bool = False  # a program had sent it that was cut off


@dataclass(frozen=True, slots=True)
class LedgerEvent:
    """`seq` is the cursor to go on from; `tx_id` is empty for an epoch's change."""

    seq: int
    height: int
    tx_id: bytes
    tx_name: str
    event: Event
