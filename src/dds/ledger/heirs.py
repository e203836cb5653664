"""Whose working key an account is, and who has taken its place. Source: docs/spec/ledger.md, "Working keys"."""

from __future__ import annotations

from dds.ledger.key_records import WorkingKey
from dds.ledger.records import CONTRACTS, KEY_RINGS, WORKING_KEYS, contract_id
from dds.ledger.state import State


def working_key(state: State, account: bytes) -> WorkingKey | None:
    return state.find(WORKING_KEYS, account)


def is_frozen(state: State, account: bytes) -> bool:
    key = working_key(state, account)
    return key is not None and key.revoked_epoch >= 0


def last_heir(state: State, account: bytes) -> bytes:
    """The account itself, unless it was revoked or has moved."""
    while (found := state.find(WORKING_KEYS, account) or state.find(KEY_RINGS, account)) is not None and found.heir:
        account = found.heir
    return account


def heirs_contract(state: State, identifier: bytes) -> bytes:
    """The contract that now has this one's escrow and endowment; usually itself."""
    if (contract := state.find(CONTRACTS, identifier)) is None:
        return identifier
    heirs = contract_id(last_heir(state, contract.publisher), contract.class_name)
    return heirs if heirs != identifier and state.find(CONTRACTS, heirs) else identifier
