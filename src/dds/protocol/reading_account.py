"""A node's reader accounts: free allowances, debts, and when it stops serving.

Each reader has an allowance that refills with time (a token bucket of one day's bytes). Reads beyond it become debt; at the
debt limit the reader is refused until it pays or time passes. New allowance first pays off debt, so small disagreements do not
last. A promise (the best voucher of a payer or grant) counts as payment up to its backing on the ledger, minus what was paid on
it before this account was opened.

So a reader's unpaid bytes never exceed the accrued allowance plus the debt limit plus the replies in flight when the limit was
reached. Pure: time is in milliseconds, money in base units, and readers are opaque bytes. node/reads/meter.py verifies
vouchers.
Source: docs/spec/retrieval.md, "Paying for reads".
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from dds.primitives.errors import InputError, LimitError
from dds.primitives.units import KIB, MIB

DAY_MS: Final = 86_400_000
ACCOUNTS_MAX: Final = 16_384  # for paying readers, and as many again for the others
PROMISES_PER_READER_MAX: Final = 8  # its own and those of grants
PREPAID_BYTES_MIN: Final = MIB  # a voucher may exceed the debt by this much, or by the debt limit if that is more
ANONYMOUS_SHARE: Final = 16  # all anonymous readers of an address block share 1/16 of one reader's allowance


@dataclass(frozen=True, slots=True)
class ReadingPolicy:
    """A node's terms for readers. `price`: base units per KiB, at least 1."""

    price: int
    free_bytes_per_day: int
    debt_bytes_max: int

    def anonymous(self) -> ReadingPolicy:
        """The terms for readers that cannot be identified and cannot pay: no debt is allowed."""
        return ReadingPolicy(self.price, self.free_bytes_per_day // ANONYMOUS_SHARE, 0)


@dataclass(slots=True)
class Promise:
    """The best voucher of one payer, or of one grant."""

    cumulative: int
    base: int  # the part paid on the ledger before this account saw it, for earlier reads
    covered: int  # the ledger shows funds up to this cumulative amount

    @property
    def credit(self) -> int:
        return max(0, min(self.cumulative, self.covered) - self.base)


@dataclass(slots=True)
class ReaderAccount:
    """One reader's account, up to date as of `at_ms`."""

    at_ms: int
    free_bytes: int
    rest: int = 0  # accrued fractions of a byte, in byte-milliseconds per day
    read_bytes: int = 0  # in total, including free ones
    owed_parts: int = 0  # charged bytes x price, minus debt paid off by allowance; in 1/1024 base units
    promises: dict[bytes, Promise] = field(default_factory=dict)  # by payer, or payer || grant
    credit: int = 0  # the sum over all promises

    @property
    def unpaid_parts(self) -> int:
        """Negative if the reader has prepaid."""
        return self.owed_parts - self.credit * KIB

    @property
    def bases(self) -> int:
        return sum(promise.base for promise in self.promises.values())

    @property
    def owed(self) -> int:
        """The cumulative amount that promises must reach, including payments for earlier reads."""
        return -(-self.owed_parts // KIB) + self.bases

    @property
    def paid(self) -> int:
        return self.credit + self.bases

    def accrue(self, policy: ReadingPolicy, now_ms: int) -> None:
        """Accrue allowance up to `now_ms`; nothing accrues if the clock went back."""
        elapsed_ms = now_ms - self.at_ms
        if elapsed_ms <= 0:
            return
        self.at_ms = now_ms
        gained, self.rest = divmod(elapsed_ms * policy.free_bytes_per_day + self.rest, DAY_MS)
        unpaid = self.unpaid_parts
        if gained and unpaid > 0:
            forgiven = min(unpaid, gained * policy.price)
            self.owed_parts -= forgiven
            gained -= -(-forgiven // policy.price)
        self.free_bytes = min(self.free_bytes + gained, policy.free_bytes_per_day)

    def is_paying(self, policy: ReadingPolicy) -> bool:
        """Whether it has paid for half of what it has read. One small voucher must not make a free reader a customer."""
        return self.credit > 0 and 2 * self.credit * KIB >= self.read_bytes * policy.price

    def may_read(self, policy: ReadingPolicy) -> bool:
        return self.free_bytes > 0 or self.unpaid_parts < policy.debt_bytes_max * policy.price

    def charge(self, policy: ReadingPolicy, byte_count: int) -> None:
        free = min(self.free_bytes, byte_count)
        self.free_bytes -= free
        self.read_bytes += byte_count
        self.owed_parts += (byte_count - free) * policy.price

    def promise(self, policy: ReadingPolicy, payer: bytes, cumulative: int, *, covered: int, base: int) -> bool:
        """Accept a voucher; return whether it improves on the previous one. `base` applies only to a new payer.

        Raises:
            InputError: the voucher promises far more than is owed, which protects a faulty reader.
            LimitError: the reader has too many payers.
        """
        known = self.promises.get(payer)
        if known is None and len(self.promises) >= PROMISES_PER_READER_MAX:
            raise LimitError(f"a reader may use at most {PROMISES_PER_READER_MAX} payers and grants on this node")
        before = known or Promise(0, base, covered)
        prepaid_max = max(policy.debt_bytes_max, PREPAID_BYTES_MIN) * policy.price
        promised = sum(max(0, each.cumulative - each.base) for each in self.promises.values())
        new = promised - max(0, before.cumulative - before.base) + max(0, cumulative - before.base)
        if cumulative > before.cumulative and new * KIB > max(0, self.owed_parts) + prepaid_max:
            raise InputError(
                "the voucher promises more than is owed here", hint="query GET /v1/reading/terms for the amount owed"
            )
        is_better = known is None or cumulative > known.cumulative
        self.promises[payer] = Promise(max(cumulative, before.cumulative), before.base, max(covered, before.base))
        self._count_credit()
        return is_better

    def cover(self, payer: bytes, covered: int) -> None:
        """Update the amount that the ledger backs."""
        known = self.promises.get(payer)
        if known is not None:
            known.covered = covered
            self._count_credit()

    def _count_credit(self) -> None:
        self.credit = sum(promise.credit for promise in self.promises.values())


class ReaderAccounts:
    """A bounded LRU set of reader accounts. Readers that never paid cannot displace those that did."""

    def __init__(self, policy: ReadingPolicy, *, accounts_max: int = ACCOUNTS_MAX) -> None:
        self.policy, self._anonymous = policy, policy.anonymous()
        self._max = accounts_max
        self._paying: OrderedDict[bytes, ReaderAccount] = OrderedDict()
        self._others: OrderedDict[bytes, ReaderAccount] = OrderedDict()
        self._changed: set[bytes] = set()
        self._forgotten: set[bytes] = set()

    def restore(self, accounts: Iterable[tuple[bytes, ReaderAccount]]) -> None:
        """Load saved accounts, least recently used first."""
        for reader, account in accounts:
            account._count_credit()
            (self._paying if account.credit else self._others)[reader] = account

    def of(self, reader: bytes, now_ms: int, *, anonymous: bool = False) -> ReaderAccount:
        """The reader's account as of `now_ms`, created if necessary."""
        policy = self._anonymous if anonymous else self.policy
        known = self._paying if reader in self._paying else self._others
        account = known.get(reader)
        if account is None:
            account = known[reader] = ReaderAccount(now_ms, policy.free_bytes_per_day)
            self._forget_one_of(known)
        else:
            known.move_to_end(reader)
            account.accrue(policy, now_ms)
        return account

    def admits(self, reader: bytes, now_ms: int, *, anonymous: bool = False) -> bool:
        return self.of(reader, now_ms, anonymous=anonymous).may_read(self._anonymous if anonymous else self.policy)

    def charge(self, reader: bytes, byte_count: int, now_ms: int, *, anonymous: bool = False) -> None:
        self.of(reader, now_ms, anonymous=anonymous).charge(self._anonymous if anonymous else self.policy, byte_count)
        self._changed.add(reader)

    def promise(self, reader: bytes, payer: bytes, cumulative: int, now_ms: int, *, covered: int, base: int) -> bool:
        """As `ReaderAccount.promise`."""
        account = self.of(reader, now_ms)
        is_better = account.promise(self.policy, payer, cumulative, covered=covered, base=base)
        self._changed.add(reader)
        self._count_as_paying(reader)
        return is_better

    def _count_as_paying(self, reader: bytes) -> None:
        """An unbacked promise is free to make, so it must not displace a paying reader."""
        account = self._others.get(reader)
        if account is not None and account.credit:
            self._paying[reader] = self._others.pop(reader)
            self._forget_one_of(self._paying)

    def cover(self, reader: bytes, payer: bytes, covered: int) -> None:
        account = self._paying.get(reader) or self._others.get(reader)
        if account is not None:
            account.cover(payer, covered)
            self._count_as_paying(reader)

    def take_changes(self) -> tuple[list[tuple[bytes, ReaderAccount]], list[bytes]]:
        """The accounts to save and the readers to delete since the last call."""
        both = ((reader, self._paying.get(reader) or self._others.get(reader)) for reader in sorted(self._changed))
        changed = [(reader, account) for reader, account in both if account is not None]
        forgotten = sorted(self._forgotten)
        self._changed, self._forgotten = set(), set()
        return changed, forgotten

    def __len__(self) -> int:
        return len(self._paying) + len(self._others)

    def _forget_one_of(self, accounts: OrderedDict[bytes, ReaderAccount]) -> None:
        if len(accounts) > self._max:
            reader, _ = accounts.popitem(last=False)
            self._changed.discard(reader)
            self._forgotten.add(reader)
