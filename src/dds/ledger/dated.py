"""Queues of work that is due at the start of an epoch, at most a notice period ahead."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from dds.ledger import queues, rules_11
from dds.ledger.notice import LATE_EPOCHS, notice_epochs_max
from dds.ledger.records import PAGES, number_key
from dds.ledger.state import State
from dds.primitives.ids import ID_BYTES

ERASURES: Final = b"X"  # of segments
REFUNDS: Final = b"Y"  # to accounts
_HORIZON: Final = b"X"  # in PAGES: the last epoch for which anything is queued, so that a long pause is not searched


def append(state: State, kind: bytes, epoch: int, identifier: bytes) -> None:
    queues.append(state, kind + number_key(epoch), identifier)
    if not rules_11.hold(state) and epoch > _horizon(state, state.epoch):
        queues.write(state, _HORIZON, number_key(epoch))


def take(state: State, kind: bytes, ending: int, beginning: int) -> Iterator[tuple[int, bytes]]:
    """Empty the queues of the epochs after `ending`, up to `beginning`. Yields each item with its epoch."""
    for epoch in range(ending + 1, min(beginning, _horizon(state, ending)) + 1):
        if queues.length(state, key := kind + number_key(epoch)):
            yield from [(epoch, identifier) for identifier in queues.take(state, key, ID_BYTES)]


def record_horizon(state: State) -> None:
    """Before rules 11 end, which kept no record of it."""
    queues.write(state, _HORIZON, number_key(_horizon(state, state.epoch)))


def _horizon(state: State, epoch: int) -> int:
    if rules_11.hold(state):
        return epoch + 1 + notice_epochs_max(state.params) + LATE_EPOCHS
    found = state.find(PAGES, _HORIZON)
    return 0 if found is None else int.from_bytes(found.data, "big")
