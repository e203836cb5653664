"""Converts between the ledger's epochs and the months in which people compare prices."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dds.primitives.money import mul_div_ceil
from dds.primitives.units import MIB

if TYPE_CHECKING:
    from dds.ledger.params import Params
    from dds.ledger.records import RenewalBudget

MONTH_MS: Final = 30 * 86_400_000


def month_epochs(params: Params) -> int:
    """Epochs in 30 days, at least one."""
    return max(1, MONTH_MS // params.epoch_ms)


def month_price(price: int, size: int, params: Params) -> int:
    """The cost of `size` bytes of fragments for 30 days at `price` per MiB-epoch; base units, rounded up."""
    return mul_div_ceil(size * price, month_epochs(params), MIB)


def recent(params: Params, budget: RenewalBudget, epoch: int) -> list[tuple[int, int]]:
    """The payments that count against the limit in `epoch`."""
    return [(paid_epoch, amount) for paid_epoch, amount in budget.paid if epoch < paid_epoch + month_epochs(params)]
