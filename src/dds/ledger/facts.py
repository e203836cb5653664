"""The ledger's public inputs to proofs, read from a state or from a light client's proven entries.

Locates each input and assembles a node's challenge; proofs/ verifies the answers. A light client starts without the entries:
`Entries` reports the missing ones, and the caller fetches them and calls the same function again.
Source: docs/spec/proofs.md, "Challenges" and "Evidence".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any, Protocol, cast

from dds.ledger.inventory import find_held, inventory_root, locate, new_assignments, page_id, total_leaves
from dds.ledger.records import (
    CHAIN,
    EPOCHS,
    NODES,
    PAGES,
    PARAMS,
    SEGMENTS,
    UPGRADE,
    Chain,
    EpochRecord,
    Former,
    Segment,
    Table,
    V,
    audited_room,
    number_key,
    signed_networks,
)
from dds.proofs.audit import Asked
from dds.proofs.challenge import SegmentFacts, Target, audit_seed, drawn_leaves, extra_leaf, target_of

Key = tuple[Table[Any], bytes]  # an entry's table and identifier
Found = tuple[Target, SegmentFacts]


class Reader(Protocol):
    """A state, or a light client's proven entries."""

    def find(self, table: Table[V], identifier: bytes = b"") -> V | None: ...


class NotLoaded(Exception):
    """Raised by `Entries` for the entries that its caller must fetch first."""

    def __init__(self, keys: Iterable[Key]) -> None:
        super().__init__("entries are not loaded")
        self.keys = tuple(keys)


class Entries:
    """A reader over the entries fetched so far; any other raises NotLoaded."""

    def __init__(self) -> None:
        self._found: dict[bytes, Any] = {}

    def __len__(self) -> int:
        return len(self._found)

    def put(self, key: Key, value: Any) -> None:
        """A `value` of None records that the ledger has no such entry."""
        self._found[key[0].key(key[1])] = value

    def find(self, table: Table[V], identifier: bytes = b"") -> V | None:
        try:
            return cast("V | None", self._found[table.key(identifier)])
        except KeyError:
            raise NotLoaded([(table, identifier)]) from None


class LedgerFacts:
    """The facts that `verify_evidence` needs, as of the reader's height."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    @property
    def network(self) -> tuple[str, ...]:
        return signed_networks(self._reader.find(CHAIN) or Chain(), self._reader.find(UPGRADE))

    @property
    def epochs(self) -> tuple[int, int]:
        """The evidence window, during which withdrawn bond also stays slashable."""
        chain, params = self._reader.find(CHAIN) or Chain(), self._reader.find(PARAMS)
        assert params is not None, "genesis was applied"
        return max(0, chain.epoch - params.evidence_epochs), chain.epoch

    def segment(self, segment_id: bytes) -> SegmentFacts | None:
        found = self._reader.find(SEGMENTS, segment_id)
        return None if found is None else _segment_facts(found)


def _segment_facts(segment: Segment | Former) -> SegmentFacts:
    return SegmentFacts(segment.segment_root, segment.stripes, segment.registered_epoch)


def _frozen_facts(segment: Segment, epoch: int) -> SegmentFacts:
    """The segment as it was when the inventories of `epoch` were frozen, before any re-encoding since."""
    changed = segment.former if segment.registered_epoch >= epoch else None
    frozen = changed or segment
    return replace(_segment_facts(frozen), room=audited_room(frozen, epoch))


def asked_of(reader: Reader, number: int, epoch: int) -> Asked | None:
    """A node's challenge; None if `epoch` is not the present one, or the node has nothing to prove.

    Inventories are frozen only for the present epoch, so a challenge cannot be assembled later.

    Raises:
        NotLoaded: from `Entries` only, naming as many entries at once as possible.
    """
    chain, record, params, node, total, news, _ = each(
        lambda: reader.find(CHAIN),
        lambda: reader.find(EPOCHS, number_key(epoch)),
        lambda: reader.find(PARAMS),
        lambda: reader.find(NODES, number_key(number)),
        lambda: total_leaves(reader, number),
        lambda: new_assignments(reader, number),
        lambda: reader.find(PAGES, page_id(number)),  # the trie's root page: saves a request
    )
    if chain is None or chain.epoch != epoch or record is None or params is None or node is None:
        return None
    if not total or not was_audited(record, number):
        return None
    seed = audit_seed(record.beacon, node.node_id, inventory_root(reader, number))
    drawn = [_drawn(reader, number, epoch, leaf) for leaf in drawn_leaves(seed, total, params.audit_leaves)]
    fresh = [_fresh(reader, number, epoch, seed, *new) for new in news]
    found = [spot for spot in each(*drawn, *fresh) if spot is not None]
    segments = {target.segment_id: facts for target, facts in found}
    targets = tuple(sorted({target for target, facts in found if facts.room is None}))
    rooms = tuple(sorted({(target.segment_id, target.index) for target, facts in found if facts.room is not None}))
    return Asked(chain.network, epoch, record.beacon, number, node.node_id, targets, segments, rooms=rooms)


def target_at(reader: Reader, number: int, point: int) -> Found | None:
    """The leaf of the node's frozen inventory that a large number selects; None if it has none, or the leaf is in a room.

    Raises:
        NotLoaded: from `Entries` only.
    """
    chain, total = each(lambda: reader.find(CHAIN), lambda: total_leaves(reader, number))
    found = _drawn(reader, number, chain.epoch, point % total)() if chain is not None and total else None
    return None if found is None or found[1].room is not None else found


def was_audited(record: EpochRecord, number: int) -> bool:
    """Whether the node had something to prove when the epoch began."""
    return number // 8 < len(record.audited) and bool(record.audited[number // 8] >> number % 8 & 1)


def each(*looks: Callable[[], Any]) -> Sequence[Any]:
    """Run independent lookups and return their results.

    Raises:
        NotLoaded: with the entries that all of them lack, so that one request can fetch them.
    """
    results: list[Any] = []
    missing: list[Key] = []
    for look in looks:
        try:
            results.append(look())
        except NotLoaded as lack:
            missing += lack.keys
    if missing:
        raise NotLoaded(missing)
    return results


def _drawn(reader: Reader, number: int, epoch: int, leaf: int) -> Callable[[], Found | None]:
    def look() -> Found | None:
        segment_id, index, within = locate(reader, number, leaf)
        return _place(reader, number, epoch, segment_id, index, lambda leaves: within)

    return look


def _fresh(reader: Reader, number: int, epoch: int, seed: bytes, segment_id: bytes, index: int) -> Callable[[], Found | None]:
    return lambda: _place(reader, number, epoch, segment_id, index, lambda leaves: extra_leaf(seed, segment_id, index, leaves))


def _place(
    reader: Reader, number: int, epoch: int, segment_id: bytes, index: int, leaf_of: Callable[[int], int]
) -> Found | None:
    held, segment = each(lambda: find_held(reader, number, segment_id, index), lambda: reader.find(SEGMENTS, segment_id))
    if held is None or segment is None:
        return None
    facts = _frozen_facts(segment, epoch)
    target = target_of(facts.stripes, segment_id, index, leaf_of(held.leaves), held.released)
    return None if target is None else (target, facts)
