"""Converts a state straight to rules 11, as a function of the state alone. No I/O.

Source: docs/spec/ledger.md, "Converting older ledgers".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from msgspec import msgpack
from msgspec.structs import replace

from dds.ledger.audit_money import check_state
from dds.ledger.events import Event
from dds.ledger.migrations.price_limits import known_prices, lift_default_limits
from dds.ledger.migrations.rent_by_rate import convert_segments
from dds.ledger.records import (
    BY_PREFIX,
    CONTRACTS,
    EARNINGS,
    RESERVATIONS,
    SEGMENTS,
    UPGRADE,
    VERDICTS,
    Table,
    Upgrade,
    Verdicts,
    number_key,
)
from dds.ledger.rent import subsidy
from dds.ledger.rules import voters
from dds.ledger.state import State
from dds.placement.selection import RULES, described_bends
from dds.primitives.errors import CorruptError
from dds.wire.seal import is_sealed, seal

TARGET: Final = 11
PROBLEMS_SHOWN: Final = 3

Entries = Callable[[], Iterable[tuple[bytes, bytes]]]  # every committed key and value, in any order

_decoders: Final = {prefix: msgpack.Decoder(table.kind) for prefix, table in BY_PREFIX.items()}


def convert(state: State, entries: Entries, genesis: bytes) -> tuple[Event, ...]:
    """Convert a state that has no uncommitted changes, and return the events. The caller commits or abandons the changes.

    Raises:
        CorruptError: the result fails the audit.
    """
    before = state.find(UPGRADE) or Upgrade()
    prices = before.former_prices or known_prices(state)
    state.put(UPGRADE, b"", replace(_upgraded(state, before, genesis), former_prices=()))
    lift_default_limits(state, _identifiers(entries, CONTRACTS), prices)
    _number_bends(state, _identifiers(entries, RESERVATIONS))
    convert_segments(state, _identifiers(entries, SEGMENTS))
    _recount_subsidies(state)
    if state.find(VERDICTS) is None:  # the audits passed so far count as service
        state.put(VERDICTS, b"", Verdicts(state.epoch))
    voters.count(state)
    state.emit("converted", detail="to the present rules")
    events = tuple(state.keep())
    if problems := check_state(_records(entries, state.changes())):
        raise CorruptError(
            f"the ledger cannot be converted, because it would fail its audit: {'; '.join(problems[:PROBLEMS_SHOWN])}",
            hint="nothing was changed: run the previous release of dds again, and report this",
        )
    return events


def _upgraded(state: State, upgrade: Upgrade, genesis: bytes) -> Upgrade:
    if not is_sealed(name := state.chain.network):  # what was signed for the plain name stays valid for the evidence window
        upgrade = replace(upgrade, former_network=name, former_until=state.epoch + 1 + state.params.evidence_epochs)
        state.set_chain(network=seal(name, genesis))
    if upgrade.next_version <= TARGET:
        upgrade = replace(upgrade, next_version=0, next_epoch=0)
    return upgrade if upgrade.version == TARGET else replace(upgrade, version=TARGET, since_epoch=state.epoch + 1)


def _number_bends(state: State, reservations: Iterable[bytes]) -> None:
    """Before rules 9, a reservation described each relaxed spread rule in a sentence."""
    for identifier in reservations:
        if (found := state.find(RESERVATIONS, identifier)) is not None and found.bends:
            relaxed = tuple((RULES.index(each.rule), each.limit, each.worst) for each in described_bends(found.bends))
            state.put(RESERVATIONS, identifier, replace(found, bends=(), relaxed=relaxed))


def _recount_subsidies(state: State) -> None:
    """Before rules 7, another part of the fee backed them."""
    earnings = state.find_all(EARNINGS, map(number_key, range(state.chain.nodes)))
    state.set_chain(subsidy_due=sum(subsidy(state.params, each.rate) for each in earnings if each is not None))


def _identifiers(entries: Entries, table: Table[Any]) -> list[bytes]:
    return sorted(key[1:] for key, _ in entries() if key[:1] == table.prefix)


def _records(entries: Entries, changes: dict[bytes, bytes | None]) -> Iterator[tuple[bytes, Any]]:
    merged = dict(entries()) | changes
    return ((key, _decoders[key[:1]].decode(raw)) for key, raw in merged.items() if raw is not None)
