"""Rules upgrades: a running ledger switches to new rules at an epoch announced in advance.

Decides when enough operators support the next rules, when these take effect, and how the state changes at that moment. A rule
that differs between versions checks `state.rules`; blocks of earlier epochs are applied under the rules of their time.

    an operator's software supports rules v    AcceptRules
    2/3 of the votes support them              they take effect after `unbonding_epochs`, so dissenters can leave first
    that epoch begins                          `activate`, after every other epoch step

Source: docs/spec/ledger.md, "Rules and their versions".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from dds.ledger.faults import Refused, require
from dds.ledger.records import (
    EARNINGS,
    KNOWN_RULES,
    LANES,
    OPERATORS,
    UPGRADE,
    VERDICTS,
    NumberOf,
    Upgrade,
    Verdicts,
    number_key,
)
from dds.ledger.rent import subsidy
from dds.ledger.rules import voters
from dds.ledger.rules.rates import calm_price
from dds.ledger.state import State
from dds.ledger.versions import Rules
from dds.primitives.errors import UnsupportedVersion
from dds.primitives.money import MILLION
from dds.wire.ledger import AcceptRules, Tx
from dds.wire.seal import seal

NEWEST: Final = max(Rules).value


def require_known(version: int) -> None:
    """Raise UnsupportedVersion if this release does not know these rules."""
    if version > NEWEST:
        message = f"the ledger now uses rules {version}, but this dds supports only rules up to {NEWEST}"
        raise UnsupportedVersion(message, hint="upgrade dds", found=version, known=NEWEST)


def require_present(state: State) -> None:
    """Raise UnsupportedVersion unless this release can apply a block to the state."""
    require_known(state.rules)
    if state.rules < NEWEST:
        message = f"the block followed the ledger's rules {state.rules}, but this dds replays only rules {NEWEST}"
        raise UnsupportedVersion(message, hint="verify it with dds 0.4", found=state.rules, known=NEWEST)


def accept_rules(state: State, tx: Tx, body: AcceptRules) -> None:
    """Sent by a bonded operator, or by one of its nodes on its behalf."""
    operator = operator_of(state, tx.sender)
    known = state.find(KNOWN_RULES, operator)
    is_new = known is None or known.number != body.version
    require(is_new, "known-already", f"the operator has already accepted rules {body.version}")
    state.put(KNOWN_RULES, operator, NumberOf(body.version))
    state.emit("rules-accepted", account=operator, detail=f"up to rules {body.version}")
    decide(state)


def operator_of(state: State, sender: bytes) -> bytes:
    number = state.node_number(sender)
    operator = sender if number is None else state.node(number).operator
    found = state.find(OPERATORS, operator)
    if found is None or found.bond <= 0:
        raise Refused("not-an-operator", "only a bonded operator or one of its nodes can accept rules")
    return operator


def decide(state: State) -> None:
    """Schedule the newest rules that enough bond supports, unless a change is already scheduled."""
    present = state.find(UPGRADE) or Upgrade()
    version = _accepted(state, present.version)
    if present.next_version or version <= present.version:
        return
    begins = state.epoch + max(1, state.params.unbonding_epochs)
    state.put(UPGRADE, b"", replace(present, next_version=version, next_epoch=begins))
    state.emit("rules-decided", detail=f"rules {version} hold from epoch {begins} on")


def _accepted(state: State, present: int) -> int:
    """The newest rules that at least `quorum_ppm` of the voters' bond accepts."""
    bonds, _ = voters.bonds_of(state)
    versions = {operator: known.number for operator in bonds if (known := state.find(KNOWN_RULES, operator)) is not None}
    total = sum(bonds.values())
    for version in sorted(set(versions.values()), reverse=True):
        agreed = sum(bonds[operator] for operator, known in versions.items() if known >= version)
        if version > present and agreed * MILLION >= total * state.params.quorum_ppm:
            return version
    return present


# -- the change itself --------------------------------------------------------------------------------------------------------


def next_change(state: State) -> int | None:
    """The first epoch under the scheduled rules; None if none are scheduled."""
    upgrade = state.find(UPGRADE)
    return upgrade.next_epoch if upgrade is not None and upgrade.next_version else None


def activate(state: State, beginning: int, genesis: bytes) -> None:
    """Migrate the state if new rules take effect in the epoch `beginning`, which has just begun.

    Raises:
        UnsupportedVersion: this release does not know them, and must stop applying blocks.
    """
    upgrade = state.find(UPGRADE)
    if upgrade is None or not upgrade.next_version or upgrade.next_epoch > beginning:
        return
    version = upgrade.next_version
    require_known(version)
    state.put(UPGRADE, b"", replace(upgrade, version=version, since_epoch=beginning, next_version=0, next_epoch=0))
    for newer in range(upgrade.version + 1, version + 1):
        _CHANGES[newer](state, genesis)
    state.emit("rules-hold", detail=f"rules {version}")
    decide(state)  # others may have been accepted meanwhile


def _seal(state: State, genesis: bytes) -> None:
    """Rules 2: signatures name this particular ledger. Earlier ones stay valid for the evidence window."""
    upgrade, network = state.find(UPGRADE) or Upgrade(), state.chain.network
    until = state.epoch + state.params.evidence_epochs
    state.put(UPGRADE, b"", replace(upgrade, former_network=network, former_until=until))
    state.set_chain(network=seal(network, genesis))


def _nothing(_state: State, _genesis: bytes) -> None:
    """Rules 3 to 6 and 10: entries get their new fields when those are first used."""


def _resize_subsidies(state: State, _genesis: bytes) -> None:
    """Rules 7: a different part of the fee backs subsidies, so the total due per epoch changes."""
    earnings = state.find_all(EARNINGS, map(number_key, range(state.chain.nodes)))
    rates, params = [each.rate for each in earnings if each is not None], state.params
    former = replace(params, reward_fee_ppm=params.fee_burned_ppm)
    more = sum(subsidy(params, rate) - subsidy(former, rate) for rate in rates)
    state.set_chain(subsidy_due=state.chain.subsidy_due + more)


def _earn_votes(state: State, _genesis: bytes) -> None:
    """Rules 9: the audits that nodes have passed so far count as their service."""
    state.put(VERDICTS, b"", Verdicts(state.epoch))
    voters.count(state)


def _note_prices(state: State, _genesis: bytes) -> None:
    """Rules 11: the default limits of existing contracts are recognized by these prices (price_limit.py)."""
    lanes = zip(LANES, state.chain.lanes, strict=True)
    prices = tuple((state.params.price_start, lane.price, lane.reference, calm_price(state, role)) for role, lane in lanes)
    state.put(UPGRADE, b"", replace(state.find(UPGRADE) or Upgrade(), former_prices=prices))


_CHANGES: Final[dict[int, Callable[[State, bytes], None]]] = {
    Rules.V2: _seal,
    **dict.fromkeys(range(Rules.V3, Rules.V7), _nothing),
    Rules.V7: _resize_subsidies,
    Rules.V8: lambda state, _genesis: voters.count(state),
    Rules.V9: _earn_votes,
    Rules.V10: _nothing,
    Rules.V11: _note_prices,
}


def begin_with(state: State, version: int, genesis: bytes) -> None:
    """Set up a new ledger that follows rules `version` from its first epoch on."""
    state.set_chain(network=seal(state.chain.network, genesis))
    state.put(VERDICTS, b"", Verdicts(0))
    state.put(UPGRADE, b"", Upgrade(version))
    voters.count_first(state)
