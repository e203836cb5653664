"""A lane's price, from the supply of all its nodes. market.py applies it, within the ceiling.

The price is the higher of two, and a node with the default range of asks can raise neither by joining or by filling up:

    the floor       what the bonds ask, less what a node adds for being full. A newcomer's ask then stays at most the price
                    at which it joined
    the margin      the lowest ask that buys enough space for the stored bytes. More supply can only lower it

Source: docs/spec/ledger.md, "Market".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from dds.ledger.params import RATE_DIVISOR, Params
from dds.ledger.records import Node
from dds.primitives.money import mul_div_ceil, share_ppm

PARTS: Final = 3  # of the stored bytes; every segment has at least so many holders, so no node holds more than one part
PARTS_NEEDED: Final = 2  # so no single node is needed, and none suffices
LAG_PPM: Final = 100_000  # of its range: a node adjusts its ask only when it is this far off (protocol/ask_price.py)


class Seller(NamedTuple):
    """A node that could be selected if it had space. Prices are per MiB-epoch."""

    price: int
    node: Node
    bond: int  # its share of its operator's

    @property
    def held_bytes(self) -> int:
        return min(self.node.promised_bytes, self.node.capacity_bytes)

    def space_bytes(self, price: int, params: Params) -> int:
        """Capacities are unverified, so free space counts only as far as collateral backs it at the market price."""
        backed = self.node.pool_free * RATE_DIVISOR // max(1, max(price, self.price) * params.collateral_epochs)
        return min(self.node.capacity_bytes, self.held_bytes + backed)


def empty_ask(node: Node, lag_ppm: int = 0) -> int:
    """What a node would ask when empty, if its ask doubles as it fills, as by default, and is behind by `lag_ppm`."""
    capacity = max(1, node.capacity_bytes)
    return mul_div_ceil(node.ask_price, capacity, capacity + min(node.promised_bytes, capacity) + share_ppm(capacity, lag_ppm))


def margin(sellers: Sequence[Seller], price: int, params: Params) -> int:
    """The lowest ask at which sellers have space for two thirds of all stored bytes, none counted for more than a third.

    `sellers`: cheapest first, at least one. `price`: the present one.
    """
    part = sum(each.held_bytes for each in sellers) // PARTS
    needed = PARTS_NEEDED * part
    for each in sellers:
        needed -= min(part, each.space_bytes(price, params))
        if needed <= 0:
            return each.price
    return max(sellers, key=lambda each: each.held_bytes).price  # the other holders are offline
