"""A ledger whose storage nodes have disks of given sizes, and ask what their daemons would."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from dds.ledger.genesis import Genesis
from dds.primitives.money import TOKEN
from dds.protocol.ask_price import default_range, joining_range, next_price
from dds.wire.ledger import CONSENT_TAG, Bond, RegisterNode, SetAsk
from tests.support.ledger.ledger_committee import POOL
from tests.support.ledger.ledger_storage import PRICE, Storage, key_of

TERM_MAX = 10_000


class UnequalMarket(Storage):
    """Node 0 is the witness. Nodes from 1 on store, each with an operator of its own."""

    def __init__(self, sizes: Sequence[int]) -> None:
        self._sizes = [1 << 40, *sizes]
        super().__init__(len(sizes), witnesses=1)
        self.ranges = dict.fromkeys(self.storing, default_range(PRICE, 0, 1))

    def _genesis(self) -> Genesis:
        usual = super()._genesis()
        nodes = (
            replace(node, capacity_bytes=size, ask_price=PRICE) for node, size in zip(usual.nodes, self._sizes, strict=True)
        )
        return replace(usual, nodes=tuple(nodes))

    @property
    def price(self) -> int:
        return self.state.chain.lane("ssn").price

    def join(self, size: int, bond: int = 1_000 * TOKEN) -> int:
        """A node of Anna's joins with the default range. Returns its number."""
        number, key = len(self.nodes), key_of(f"newcomer {len(self.nodes)}")
        peers = [self.node(each) for each in self.storing]
        asks = joining_range(self.price, peers)
        consent = key.sign_tagged(CONSENT_TAG, self.state.chain.network, self.anna.public)
        self.ok(self.anna, Bond(bond, ["r"]))
        offer = size, self.anna.public, asks[0], TERM_MAX, POOL
        self.ok(self.anna, RegisterNode(key.public, consent, ["ssn"], "r", f"s{number}", *offer))
        self.nodes.append(key)
        self.operators.append(self.anna)
        self.ranges[number], self.storing = asks, range(1, number + 1)
        return number

    def hold(self, number: int, size: int) -> None:
        """Stands for the segments that would fill the node. Its daemon then adjusts the ask."""
        self.state.put_node(replace(self.node(number), promised_bytes=size))
        self.state.keep()
        self.commit()
        self.follow(number)

    def follow(self, number: int) -> None:
        node = self.node(number)
        self.ask(number, next_price(node.ask_price, *self.ranges[number], node.promised_bytes, node.capacity_bytes))

    def ask(self, number: int, price: int) -> None:
        if price != (node := self.node(number)).ask_price:
            self.ok(self.nodes[number], SetAsk(number, price, node.capacity_bytes, TERM_MAX))

    def all_ask(self, price: int) -> None:
        for number in self.storing:
            self.ask(number, price)

    def settled(self) -> int:
        """The price of the next epoch."""
        self.to_epoch(self.epoch + 1)
        return self.price
