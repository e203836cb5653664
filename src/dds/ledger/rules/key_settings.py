"""The ledger remembers the settings that a working key replaces, so that no heir inherits a thief's.

Source: docs/spec/ledger.md, "Working keys".
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from msgspec.structs import replace

from dds.ledger import money, refunds
from dds.ledger.faults import require
from dds.ledger.key_records import SettingChange, WorkingKey
from dds.ledger.months import month_epochs
from dds.ledger.notice import notice_epochs
from dds.ledger.price_limit import NO_LIMIT
from dds.ledger.records import BY_PREFIX, CONTRACTS, MOVE_BUDGETS, NOTICES, RENEWAL_BUDGETS, WORKING_KEYS, contract_id
from dds.ledger.state import State
from dds.wire import ledger as wire

CHANGES_MAX: Final = 128  # of one key in a notice period
FIELDS: Final = {
    CONTRACTS: ("term_epochs", "price_max", "renews"),
    RENEWAL_BUDGETS: ("limit",),
    MOVE_BUDGETS: ("archive_rent_ppm",),
    NOTICES: ("epochs", "since_epoch", "former_epochs"),
}


@contextmanager
def remembering(state: State, tx: wire.Tx, key: WorkingKey) -> Iterator[None]:
    """Record what the rule inside the block changes."""
    entry = _entry(tx)
    before = _settings(state, entry)
    yield
    withdrawn = tx.body.amount if isinstance(tx.body, wire.WithdrawEscrow) else 0
    if withdrawn or _settings(state, entry) != before:
        if len(key.changes) == CHANGES_MAX:  # a flood must not push out the owner's settings
            age = state.epoch - state.params.epoch_of(key.changes[0].time_ms)
            period = notice_epochs(state.params, state.find(NOTICES, tx.sender), state.epoch)
            require(age > period, "too-many-changes", f"at most {CHANGES_MAX} changes of settings in one notice period")
        changes = (*key.changes, SettingChange(state.time_ms, entry, before, withdrawn))
        state.put(WORKING_KEYS, tx.sender, replace(key, changes=changes[-CHANGES_MAX:]))


def _entry(tx: wire.Tx) -> bytes:
    match tx.body:
        case wire.OpenContract():
            return CONTRACTS.key(contract_id(tx.sender, tx.body.class_name))
        case wire.SetContract() | wire.SetRenewing() | wire.WithdrawEscrow():
            return CONTRACTS.key(tx.body.contract)
        case wire.SetRenewalBudget():
            return RENEWAL_BUDGETS.key(tx.sender)
        case wire.SetMoveBudget():
            return MOVE_BUDGETS.key(tx.sender)
    assert isinstance(tx.body, wire.SetNotice)
    return NOTICES.key(tx.sender)


def _settings(state: State, entry: bytes) -> tuple[int, ...]:
    table = BY_PREFIX[entry[:1]]
    found = state.find(table, entry[1:])
    return () if found is None else tuple(getattr(found, name) for name in FIELDS[table])


def set_back(state: State, account: bytes, key: WorkingKey, since_ms: int) -> None:
    """Undo the key's changes since that time. Withdrawals return to their escrows unless they have been paid out."""
    for change in reversed([each for each in key.changes if each.time_ms >= since_ms]):
        table = BY_PREFIX[change.entry[:1]]
        identifier = change.entry[1:]
        if (found := state.find(table, identifier)) is None:
            continue
        if back := refunds.take_back(
            state, account, key.root, change.withdrawn, contract=identifier, detail="a withdrawal is undone"
        ):
            found = replace(found, escrow=found.escrow + back)
        before = change.before
        if not before and table is CONTRACTS:
            before = (month_epochs(state.params), NO_LIMIT, True)
        if before:
            state.put(table, identifier, replace(found, **dict(zip(FIELDS[table], before, strict=True))))
        else:
            money.credit(state, account, found.pool if table is MOVE_BUDGETS else 0, "move-budget-returned")
            state.delete(table, identifier)
    if (budget := state.find(RENEWAL_BUDGETS, account)) is not None:  # or a thief's renewals would use up the heir's limit
        paid = tuple(each for each in budget.paid if each[0] < state.params.epoch_of(since_ms))
        state.put(RENEWAL_BUDGETS, account, replace(budget, paid=paid))
