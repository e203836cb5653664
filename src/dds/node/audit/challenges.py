"""Looks up a witness's challenges for one epoch, batching many nodes into a few ledger requests.

Each batch holds the nodes whose answers are due next. ledger/scans.py derives the challenges.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from dds.ledger.facts import Reader, each
from dds.ledger.scans import challenge_of
from dds.ledger_client.watch import LedgerPort, look_up
from dds.node.audit.auditor import spread
from dds.proofs.audit import Asked

GROUP_NODES: Final = 32


class Challenges:
    def __init__(self, ledger: LedgerPort, epoch: int, beacon: bytes, numbers: Mapping[bytes, int]) -> None:
        """`numbers` maps the audited nodes' IDs to their ledger numbers."""
        self._ledger, self._epoch, self._numbers = ledger, epoch, numbers
        in_turn = [numbers[node] for node in sorted(numbers, key=partial(spread, beacon))]
        groups = [(in_turn[at : at + GROUP_NODES], asyncio.Lock()) for at in range(0, len(in_turn), GROUP_NODES)]
        self._groups = {number: group for group in groups for number in group[0]}
        self._ready: dict[int, Asked | None] = {}  # cached until requested

    async def of(self, node_id: bytes) -> Asked | None:
        """Return the node's challenge, or None if it has none or the epoch is over.

        Raises:
            DDSError: the ledger is unreachable.
        """
        number = self._numbers[node_id]
        unseen, turn = self._groups[number]
        async with turn:
            if number not in self._ready:
                wanted = unseen or [number]
                self._ready.update(zip(wanted, await look_up(self._ledger, partial(self._look, wanted)), strict=True))
                unseen.clear()
            asked = self._ready.pop(number)
        return asked if asked is not None and asked.node_id == node_id else None  # a rollback may have reassigned the number

    def _look(self, numbers: Sequence[int], reader: Reader) -> Sequence[Asked | None]:
        return each(*(partial(challenge_of, reader, number, self._epoch) for number in numbers))
