"""Rules upgrades: a running ledger switches to new rules at an epoch announced in advance.

Decides when enough operators support the next rules, and when these take effect. This release applies the newest rules and
those of ledger/rules_11.py. A state of earlier rules is converted by its host (ledger/migrations).

    an operator's software supports rules v    AcceptRules
    2/3 of the votes support them              they take effect after `unbonding_epochs`, so dissenters can leave first
    that epoch begins                          `activate`, after every other epoch step

Source: docs/spec/ledger.md, "Rules and their versions".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger import dated, rules_11
from dds.ledger.faults import Refused, require
from dds.ledger.records import KNOWN_RULES, OPERATORS, UPGRADE, NumberOf, Upgrade
from dds.ledger.rules import voters
from dds.ledger.state import State
from dds.primitives.errors import UnsupportedVersion
from dds.primitives.money import MILLION
from dds.wire.ledger import AcceptRules, Tx

NEWEST: Final = 12
OLDEST: Final = rules_11.VERSION
UNCONVERTED: Final = "the ledger's host has not converted it for this release of dds"


class Unconverted(UnsupportedVersion):
    """A state or block of an earlier release, which this one can read but not continue."""


def require_known(version: int) -> None:
    """Raise UnsupportedVersion if this release does not know these rules."""
    if version > NEWEST:
        message = f"the ledger now uses rules {version}, but this dds supports only rules up to {NEWEST}"
        raise UnsupportedVersion(message, hint="upgrade dds", found=version, known=NEWEST)


def needs_conversion(upgrade: Upgrade | None) -> bool:
    """Also true if release 0.4 changed to rules 11 by a vote: it left contracts and segments as they were."""
    return upgrade is None or upgrade.version < OLDEST or bool(upgrade.former_prices)


def require_writable(upgrade: Upgrade) -> None:
    """Raise Unconverted if the ledger's rules are earlier than those that this release signs for."""
    if upgrade.version < OLDEST:
        raise Unconverted(UNCONVERTED, hint="its operator must upgrade dds on the ledger's hosts; reading works meanwhile")


def require_present(state: State) -> None:
    """Raise UnsupportedVersion unless this release can apply a block to the state."""
    upgrade = state.find(UPGRADE)
    if upgrade is None or needs_conversion(upgrade):
        raise Unconverted(
            "this release cannot replay blocks from before the ledger's conversion",
            hint="use dds 0.4 for those; 'dds explain' still shows their events",
        )
    require_known(upgrade.version)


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


def activate(state: State, beginning: int) -> None:
    """Change to rules that take effect in the epoch `beginning`. Raises UnsupportedVersion if this release lacks them."""
    upgrade = state.find(UPGRADE)
    if upgrade is not None and upgrade.next_version and upgrade.next_epoch <= beginning:
        require_known(upgrade.next_version)
        dated.record_horizon(state)
        state.put(UPGRADE, b"", replace(upgrade, version=upgrade.next_version, next_version=0, next_epoch=0))
        state.emit("rules-hold", detail=f"rules {upgrade.next_version}")
        decide(state)  # later ones may have been accepted meanwhile
