"""Keeps a home's congestion fees within its unattended limit.

The most that a request can cost is recorded before it is signed. Each transaction names that rate, and the
ledger refuses it at a higher one. Source: docs/spec/ledger.md, "Transactions"; docs/spec/quotes.md, "Unattended work".
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dds.ledger.events import Event
from dds.ledger.params import Params
from dds.ledger.records import Traffic
from dds.ledger.rules.traffic import FREE, fee_after
from dds.primitives.errors import OverLimit, RemoteError, StorageError
from dds.primitives.money import AMOUNT_MAX, mul_div_ceil
from dds.primitives.units import KIB
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.codec import encode
from dds.wire.ledger import AnyBody
from dds.wire.ledger_api import TxOutcome

if TYPE_CHECKING:
    from dds.ledger_client.unattended import Unattended

TX_FRAME_BYTES_MAX: Final = 256  # around a body: the sender, network, nonce, salt, rate and signature
RATE_HEADROOM: Final = 2  # a factor, for what others send before the block


@dataclass(frozen=True, slots=True)
class Allowance:
    """For one request."""

    rate_max: int | None = None  # base units per KiB; None: its transactions name no limit
    recorded: Unattended | None = None

    def rate_for(self, body: AnyBody) -> int | None:
        return None if isinstance(body, FREE) else self.rate_max


@dataclass(slots=True)
class Fees:
    look: Callable[[], Awaitable[object]]  # reads the ledger, and calls `note`
    parse: Callable[[bytes], Event]
    catalog_file: Path | None = None  # of the home that pays; without one, nothing is limited
    _params: Params = field(default_factory=Params)
    _traffic: Traffic = field(default_factory=Traffic)
    _has_met_fee: bool = False  # since the last lookup
    _crowded_epoch: int = -1  # as the ledger has shown, whatever this machine's clock says

    def note(self, params: Params, epoch: int, traffic: Traffic) -> None:
        self._params = params
        self._traffic = traffic if traffic.epoch >= epoch else Traffic()
        if self._has_met_fee:
            self._crowded_epoch = traffic.epoch
            self._has_met_fee = False

    def note_fee(self) -> None:
        """The ledger has charged a fee, or asked for a higher one."""
        self._has_met_fee = True

    def _is_crowded(self) -> bool:
        if self._traffic.bytes <= self._params.traffic_free_bytes:
            return False
        return self._traffic.epoch == self._crowded_epoch or self._traffic.epoch >= self._params.epoch_of(wall_clock_ms())

    async def allow(self, bodies: Sequence[AnyBody]) -> Allowance:
        """Raises OverLimit, StorageError, RemoteError."""
        if self.catalog_file is None:
            return Allowance()
        if self._has_met_fee or self._is_crowded():
            await self.look()
        rate = 0
        recorded = None
        if self._is_crowded():
            size = sum(len(encode(body)) + TX_FRAME_BYTES_MAX for body in bodies if not isinstance(body, FREE))
            rate = min(AMOUNT_MAX, RATE_HEADROOM * fee_after(self._params, self._traffic.bytes + size, KIB))
            most = mul_div_ceil(size, rate, KIB) + len(bodies) if size else 0  # each fee is rounded up
            recorded = _operation(self.catalog_file)
            try:
                await recorded.record(lambda: most, is_paid=False)
            except OverLimit as error:
                error.hint = f"try again in an hour, or {error.hint}"
                raise
        return Allowance(rate, recorded)

    async def settle(self, allowance: Allowance, outcomes: Sequence[TxOutcome]) -> None:
        """Replace the recorded bound by what was paid. If that is unknown, the bound stays."""
        if self.catalog_file is None or allowance.rate_max == 0:
            return
        if allowance.recorded is not None and not all(each.whole for each in outcomes):
            return
        with suppress(StorageError, RemoteError):  # the outcomes must reach the caller
            first_events = [self.parse(each.events[0]) for each in outcomes if each.events]
            paid = -sum(event.delta for event in first_events if event.name == "traffic")
            if paid:
                self.note_fee()
            await (allowance.recorded or _operation(self.catalog_file)).record(lambda: paid, is_paid=True)


def _operation(catalog_file: Path) -> Unattended:
    from dds.ledger_client.unattended import Unattended  # readers do not load the catalog

    return Unattended(catalog_file, "sending to a congested ledger")
