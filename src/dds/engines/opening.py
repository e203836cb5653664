"""Parses and verifies signed transactions in bulk. At 50 us each this is every engine's hot spot, so it uses two cores.

Results are cached, so a transaction verified for the mempool is not verified again in a block. PyNaCl releases the GIL while it
verifies, so threads help (docs/why/ledger.md).
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from dds.primitives.errors import FormatError, IntegrityError
from dds.primitives.hashing import sha256
from dds.primitives.units import MIB
from dds.wire.ledger import Tx, open_tx
from dds.wire.ledger_api import OTHER_RULES
from dds.wire.signed import Networks

THREADS: Final = 2
SHARE_MIN: Final = 16  # transactions; fewer are not worth a thread
REMEMBERED_BYTES_MAX: Final = 32 * MIB  # cached transactions that are verified but not in a block yet

Opened = Tx | FormatError


class SignedOtherwise(IntegrityError):
    """A valid signature, but for this ledger's name under other rules. The transaction must be signed again."""

    code = OTHER_RULES


class Opener:
    """Thread-safe. `network` is always the name, or names, that a transaction may be signed for."""

    def __init__(self) -> None:
        self._pool = ThreadPoolExecutor(THREADS, thread_name_prefix="verify")
        self._known: OrderedDict[bytes, tuple[Tx, int, Networks]] = OrderedDict()  # by the transaction's id
        self._known_bytes = 0
        self._lock = threading.Lock()

    def open(self, raw: bytes, network: Networks, *, remember: bool = False) -> Opened:
        """Return the verified transaction, or the error. `remember` caches it, because it is likely to come again."""
        known = self._known.get(sha256(raw))
        if known is not None and known[2] == network:
            return known[0]
        try:
            tx = open_tx(raw, network)
        except FormatError as error:
            return error
        if remember:
            self._remember(tx, len(raw), network)
        return tx

    def open_many(self, raws: Sequence[bytes], network: Networks, *, remember: bool = False) -> list[Opened]:
        """Open all transactions, keeping their order."""

        def opened(part: Sequence[bytes]) -> list[Opened]:
            return [self.open(raw, network, remember=remember) for raw in part]

        share = max(SHARE_MIN, -(-len(raws) // THREADS))
        parts = [raws[at : at + share] for at in range(0, len(raws), share)]
        if len(parts) < 2:
            return opened(raws)
        return [each for part in self._pool.map(opened, parts) for each in part]

    def told_apart(self, opened: Sequence[Opened], raws: Sequence[bytes], others: Sequence[str]) -> list[Opened]:
        """Replace the signature errors in `opened` with SignedOtherwise where the signature is valid for one of `others`."""
        return [
            SignedOtherwise("the transaction is signed for different rules than this ledger's", hint="upgrade dds")
            if isinstance(tx, IntegrityError) and isinstance(self.open(raw, others), Tx)
            else tx
            for tx, raw in zip(opened, raws, strict=True)
        ]

    def forget(self, raws: Sequence[bytes]) -> None:
        """Drop transactions from the cache once they are in a block."""
        with self._lock:
            if self._known:
                for raw in raws:
                    self._drop(sha256(raw))

    def close(self) -> None:
        self._pool.shutdown()

    def _remember(self, tx: Tx, size: int, network: Networks) -> None:
        with self._lock:
            self._drop(tx.tx_id)
            self._known[tx.tx_id] = (tx, size, network)
            self._known_bytes += size
            while self._known_bytes > REMEMBERED_BYTES_MAX:
                self._drop(next(iter(self._known)))

    def _drop(self, tx_id: bytes) -> None:
        known = self._known.pop(tx_id, None)
        if known is not None:
            self._known_bytes -= known[1]
