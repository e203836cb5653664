"""Transfers between accounts."""

from __future__ import annotations

from dds.ledger.faults import require
from dds.ledger.heirs import working_key
from dds.ledger.money import credit, credit_root, debit
from dds.ledger.state import State
from dds.wire.ledger import Transfer, Tx


def transfer(state: State, tx: Tx, body: Transfer) -> None:
    require(body.amount > 0, "nothing-to-move", "a transfer must be at least one base unit")
    debit(state, tx.sender, body.amount, "sent", detail="transfer")
    key = working_key(state, tx.sender)
    is_put_away = key is not None and key.root == body.to  # so it must not be forwarded to the root's heir
    (credit_root if is_put_away else credit)(state, body.to, body.amount, "received", detail="transfer")
