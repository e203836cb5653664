"""The ledger client's result types for transactions and events."""

from dataclasses import dataclass

from dds.ledger.events import Event


@dataclass(frozen=True, slots=True)
class TxDone:
    """An applied transaction and its events. `whole` is False if the host omitted some."""

    tx_id: bytes
    height: int
    events: tuple[Event, ...]
    whole: bool = True
    is_repeated: bool = False  # an interrupted program had already sent it


@dataclass(frozen=True, slots=True)
class LedgerEvent:
    """`seq` is the cursor to continue from. `tx_id` is empty for an epoch change."""

    seq: int
    height: int
    tx_id: bytes
    tx_name: str
    event: Event
