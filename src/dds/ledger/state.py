"""The ledger's state as rules see it: typed tables over a key-value base, with a transaction's changes on top.

A change is visible to its own rule at once, to the block when the transaction is kept, and to the base when the engine persists
`changes()`. No I/O: the base is passed in.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, Protocol, cast

import msgspec

from dds.ledger.events import Event
from dds.ledger.faults import Refused
from dds.ledger.params import Params
from dds.ledger.records import (
    BY_PREFIX,
    CHAIN,
    LANES,
    NODES,
    NUMBERS,
    OPERATORS,
    PARAMS,
    STANDINGS,
    UPGRADE,
    Chain,
    Node,
    Operator,
    Standing,
    Table,
    V,
    encoded,
    number_key,
    signed_networks,
)
from dds.wire.codec import Message

_decoders: dict[bytes, msgspec.msgpack.Decoder[Any]] = {
    prefix: msgspec.msgpack.Decoder(table.kind) for prefix, table in BY_PREFIX.items()
}

Member = tuple[Node, Operator | None, Standing]  # a node, its operator and its audit history
MEMBERS: Final = frozenset({NODES.prefix, OPERATORS.prefix, STANDINGS.prefix})
UNJUDGED: Final = Standing()


class Base(Protocol):
    """Committed entries: canonical bytes by key."""

    def get(self, key: bytes) -> bytes | None: ...


class State:
    """One ledger. Not thread-safe: one block is applied at a time."""

    def __init__(self, base: Base) -> None:
        self.time_ms = 0  # of the block that is being applied
        self._base = base
        self._hot: dict[bytes, Any] = {}  # decoded entries of hot tables, as of the block
        self._block: dict[bytes, Any] = {}  # changed in this block; None: deleted
        self._tx: dict[bytes, Any] = {}  # changed in this transaction
        self._events: list[Event] = []
        self._nodes: list[Node] | None = None  # a cache of all nodes, by number; None: not loaded
        self._operators: list[Operator | None] | None = None  # their operators
        self._standings: list[Standing] = []  # loaded with the nodes

    # -- entries ------------------------------------------------------------------------------------------------------------

    def find(self, table: Table[V], identifier: bytes = b"") -> V | None:
        key = table.prefix + identifier
        for layer in (self._tx, self._block, self._hot):
            if key in layer:
                value: V | None = layer[key]
                return value
        raw = self._base.get(key)
        value = None if raw is None else _decoders[table.prefix].decode(raw)
        if table.hot and value is not None:
            self._hot[key] = value
        return value

    def find_all(self, table: Table[V], identifiers: Iterable[bytes]) -> list[V | None]:
        """`find` for many identifiers at once: an epoch's end reads every node."""
        prefix, tx, block, hot, find = table.prefix, self._tx, self._block, self._hot, self.find
        return [
            tx[key]
            if (key := prefix + each) in tx
            else block[key]
            if key in block
            else hot[key]
            if key in hot
            else find(table, each)
            for each in identifiers
        ]

    def get(self, table: Table[V], identifier: bytes, code: str, what: str) -> V:
        """Like `find`, but raises Refused with `code` if the entry is missing; `what` names it in the message."""
        value = self.find(table, identifier)
        if value is None:
            raise Refused(code, f"there is no {what} {identifier.hex()[:16]}")
        return value

    def put(self, table: Table[V], identifier: bytes, value: V) -> None:
        self._tx[table.prefix + identifier] = value
        if table.prefix in MEMBERS and self._nodes is not None:
            self._follow(self._nodes, identifier, value)

    def delete(self, table: Table[V], identifier: bytes) -> None:
        self._tx[table.prefix + identifier] = None
        if table.prefix in MEMBERS:
            self._nodes = None

    # -- common lookups -----------------------------------------------------------------------------------------------------

    @property
    def params(self) -> Params:
        params = self.find(PARAMS)
        assert params is not None, "genesis was applied"
        return params

    @property
    def chain(self) -> Chain:
        return self.find(CHAIN) or Chain()

    def set_chain(self, **changes: Any) -> None:
        self.put(CHAIN, b"", msgspec.structs.replace(self.chain, **changes))

    def set_lane(self, role: str, **changes: Any) -> None:
        lanes = zip(LANES, self.chain.lanes, strict=True)
        self.set_chain(lanes=tuple(msgspec.structs.replace(lane, **changes) if each == role else lane for each, lane in lanes))

    @property
    def epoch(self) -> int:
        return self.chain.epoch

    @property
    def signed_networks(self) -> tuple[str, ...]:
        """The network names under which vouchers, grants and consents may be signed in the present epoch."""
        return signed_networks(self.chain, self.find(UPGRADE))

    def node(self, number: int) -> Node:
        """Raises Refused if no node has this number."""
        return self.get(NODES, number_key(number), "no-such-node", "node")

    def put_node(self, node: Node) -> None:
        self.put(NODES, number_key(node.number), node)

    def node_number(self, node_id: bytes) -> int | None:
        found = self.find(NUMBERS, node_id)
        return None if found is None else found.number

    def nodes(self) -> Sequence[Node]:
        """Every node ever registered, by number."""
        if self._nodes is None:
            keys = [number_key(number) for number in range(self.chain.nodes)]
            self._nodes = cast("list[Node]", self.find_all(NODES, keys))  # numbers have no gaps
            self._standings = [each or UNJUDGED for each in self.find_all(STANDINGS, keys)]
            self._operators = None
        return self._nodes

    def members(self) -> Iterator[Member]:
        """Every node with its operator and standing, as needed for selection, asks and committees."""
        nodes = self.nodes()
        if self._operators is None:
            self._operators = self.find_all(OPERATORS, [node.operator for node in nodes])
        return zip(nodes, self._operators, self._standings, strict=True)

    def members_of(self, numbers: Iterable[int]) -> Iterator[Member]:
        """`members` for these registered nodes."""
        keys = [number_key(number) for number in numbers]
        nodes = cast("list[Node]", self.find_all(NODES, keys))
        operators = self.find_all(OPERATORS, [node.operator for node in nodes])
        return zip(nodes, operators, [each or UNJUDGED for each in self.find_all(STANDINGS, keys)], strict=True)

    def _follow(self, nodes: list[Node], identifier: bytes, value: Message) -> None:
        """Update the caches of `members` after a put."""
        if isinstance(value, Operator):
            self._operators = None
        elif (number := int.from_bytes(identifier, "big")) >= len(nodes):
            self._nodes = None
        elif isinstance(value, Standing):
            self._standings[number] = value
        elif isinstance(value, Node):
            if value.operator != nodes[number].operator:
                self._operators = None
            nodes[number] = value

    # -- events -------------------------------------------------------------------------------------------------------------

    def emit(self, name: str, **fields: Any) -> None:
        self._events.append(Event(name, self.epoch, **fields))

    # -- transactions and blocks --------------------------------------------------------------------------------------------

    def keep(self) -> list[Event]:
        """Make the transaction's changes part of the block, and return its events."""
        self._block.update(self._tx)
        for key, value in self._tx.items():
            if key in self._hot:
                if value is None:
                    del self._hot[key]
                else:
                    self._hot[key] = value
        self._tx.clear()
        events, self._events = self._events, []
        return events

    def drop(self) -> None:
        """Roll back the transaction's changes."""
        if any(key[:1] in MEMBERS for key in self._tx):
            self._nodes = None
        self._tx.clear()
        self._events.clear()

    def changes(self) -> dict[bytes, bytes | None]:
        """The block's changes, encoded and in key order, for the engine's tree and disk."""
        assert not self._tx, "a transaction is open"
        return {key: None if value is None else encoded(value) for key, value in sorted(self._block.items())}

    def committed(self) -> None:
        """Call this once the base has the changes."""
        self._block.clear()

    def abandon(self) -> None:
        """Discard a block that was only proposed, or could not be made durable."""
        self.drop()
        for key in self._block:
            self._hot.pop(key, None)
        self._nodes = None
        self._block.clear()
