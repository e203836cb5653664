"""Money that returns to a publisher. A working key gets it only after its notice period, so that a thief cannot cash in.

Source: docs/spec/ledger.md, "Working keys".
"""

from __future__ import annotations

from typing import Any

from dds.ledger import dated, money, rules_11
from dds.ledger.heirs import working_key
from dds.ledger.key_records import HeldRefunds
from dds.ledger.notice import notice_epochs
from dds.ledger.records import HELD_REFUNDS, NOTICES
from dds.ledger.state import State


def refund(state: State, account: bytes, amount: int, **fields: Any) -> None:
    """`fields` go into the event."""
    if rules_11.hold(state) or working_key(state, account) is None:
        money.credit_root(state, account, amount, "refund", **fields)
    elif amount:
        due = state.epoch + 1 + notice_epochs(state.params, state.find(NOTICES, account), state.epoch)
        held = _held(state, account)
        if due not in held:
            dated.append(state, dated.REFUNDS, due, account)
        _keep(state, account, held | {due: held.get(due, 0) + amount})
        state.emit("refund-held", account=account, amount=amount, **fields)


def pay_due(state: State, ending: int, beginning: int) -> None:
    """Epoch step. A revoked key's refunds go to its heir."""
    if rules_11.hold(state):  # an evidence file has only the entries that its rules have read
        return
    for epoch, account in dated.take(state, dated.REFUNDS, ending, beginning):
        held = _held(state, account)
        money.credit(state, account, held.pop(epoch, 0), "refund", detail="after the working key's notice period")
        _keep(state, account, held)


def take_back(state: State, account: bytes, root: bytes, amount: int, **fields: Any) -> int:
    """Take up to `amount` from a working key's latest refunds, for an escrow. Returns how much there was."""
    if rules_11.hold(state):
        taken = min(amount, money.balance(state, root))
        money.debit(state, root, taken, "escrowed", **fields)
        return taken
    held, taken = _held(state, account), 0
    for due in sorted(held, reverse=True):
        part = min(held[due], amount - taken)
        held[due] -= part
        taken += part
    if taken:
        _keep(state, account, held)
        state.emit("escrowed", amount=taken, **fields)
    return taken


def _held(state: State, account: bytes) -> dict[int, int]:
    return dict((state.find(HELD_REFUNDS, account) or HeldRefunds()).parts)


def _keep(state: State, account: bytes, held: dict[int, int]) -> None:
    if parts := tuple(sorted(each for each in held.items() if each[1])):
        state.put(HELD_REFUNDS, account, HeldRefunds(parts))
    else:
        state.delete(HELD_REFUNDS, account)
