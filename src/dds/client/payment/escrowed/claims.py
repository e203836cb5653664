"""Tracks the escrow funds that the concurrent puts of one session rely on.

Funds that one put found or deposited, but has not reserved yet, must not be counted by another put or withdrawn by a failing
one. Only the ledger knows the actual balance. Puts from other programs are not tracked here and show up as ledger refusals
(put_payment.py).
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass


@dataclass(slots=True, eq=False)
class Claim:
    """The escrow funds that one put relies on, in base units."""

    amount: int = 0  # accepted in the quote, but not reserved yet
    unsent: int = 0  # the part of `amount` that is not deposited yet

    @property
    def in_escrow(self) -> int:
        return max(0, self.amount - self.unsent)


class EscrowClaims:
    """A session's claims, by contract."""

    def __init__(self) -> None:
        self._claims: dict[bytes, list[Claim]] = {}
        self.swept: dict[bytes, int] = {}  # last epoch found free of expired reservations; none expires within it
        self.sponsoring = asyncio.Lock()  # an extension is relative, so two puts that both find it due would pay it twice

    def enter(self, contract: bytes, claim: Claim) -> None:
        self._claims.setdefault(contract, []).append(claim)

    def leave(self, contract: bytes, claim: Claim) -> None:
        """Remove the claim, if present."""
        left = [each for each in self._claims.pop(contract, ()) if each is not claim]
        if left:
            self._claims[contract] = left

    def of_others(self, contract: bytes, own: Claim) -> int:
        """Return the part of the contract's escrow that other puts rely on."""
        return sum(each.in_escrow for each in self._claims.get(contract, ()) if each is not own)
