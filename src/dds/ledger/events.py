"""The record of what a transaction did, which `dds explain` reads.

Events are determined by the block but are not part of the state: a replay of the log gives the same ones. Every change of an
account's balance is exactly one event with its `delta`, so the events of an account sum to its balance.
"""

from __future__ import annotations

from dds.ledger.records import NOBODY
from dds.wire.codec import Message


class Event(Message, frozen=True):
    name: str  # what happened: "pay", "subsidy", "slash", "withheld", "fee", "refund", "transfer", ...
    epoch: int
    account: bytes = b""  # whose balance changed by `delta`
    delta: int = 0  # base units
    amount: int = 0  # money that moved outside accounts: slashed, burned, locked, withheld
    node: int = NOBODY
    contract: bytes = b""
    segment: bytes = b""
    index: int = -1
    detail: str = ""  # the reason, in a few words
    evidence: bytes = b""  # the hash of the evidence
