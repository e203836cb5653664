"""Tells the ledger, on the operator's behalf, which rules versions this software supports, so a running ledger can upgrade.

Decides when to send that and when to warn the operator to upgrade. ledger/rules/upgrade.py processes it.
Source: docs/spec/ledger.md, "Rules and their versions".
"""

from __future__ import annotations

import logging
from functools import cached_property
from typing import Final

from dds.ledger.records import KNOWN_RULES, NODES, NUMBERS, PARAMS, UPGRADE, Upgrade, number_key
from dds.ledger.rules.upgrade import NEWEST
from dds.ledger_client.watch import LedgerPort
from dds.primitives.errors import LedgerRefused
from dds.primitives.keys import SigningKey
from dds.runtime.logs import event
from dds.runtime.workers import NOW, Wait, Worker
from dds.wire.ledger import AcceptRules

LOOK_EVERY_S: Final = 3600.0

_log: Final = logging.getLogger("dds.rules")


class RulesAcceptor:
    """`newest`: the highest version that the operator accepts; 0: whatever this release knows."""

    def __init__(self, key: SigningKey, ledger: LedgerPort, newest: int) -> None:
        self._key, self._ledger = key, ledger
        self._accepts = min(newest, NEWEST) if newest else NEWEST

    @cached_property
    def run(self) -> Worker:
        return Worker(self.look, Wait(LOOK_EVERY_S), first=NOW, tolerate=logging.DEBUG)

    async def look(self) -> bool:
        """Report the accepted version if the ledger does not have it yet. Returns whether a transaction was sent.

        Raises:
            DDSError: the ledger is unreachable.
        """
        upgrade, number, params = await self._ledger.find_many([(UPGRADE, b""), (NUMBERS, self._key.public), (PARAMS, b"")])
        upgrade = upgrade or Upgrade()
        if upgrade.next_version > NEWEST:
            begins_ms = params.genesis_ms + upgrade.next_epoch * params.epoch_ms
            event(_log, logging.WARNING, "upgrade dds: the ledger gets rules that it does not know", from_ms=begins_ms)
        if number is None or upgrade.version >= self._accepts:
            return False
        (node,) = await self._ledger.find_many([(NODES, number_key(number.number))])
        (known,) = await self._ledger.find_many([(KNOWN_RULES, node.operator)])
        if known is not None and known.number == self._accepts:
            return False
        try:
            await self._ledger.submit(self._key, AcceptRules(self._accepts))
        except LedgerRefused as refusal:  # another node of the operator was quicker, or the host is older
            event(_log, logging.DEBUG, "the ledger did not take which rules are accepted", error=refusal)
            return False
        event(_log, logging.INFO, "accepted the ledger's next rules", version=self._accepts)
        return True
