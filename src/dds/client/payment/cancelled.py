"""Undoes a contract's cancellation. Source: docs/spec/ledger.md, "Contracts"."""

from __future__ import annotations

from collections.abc import Collection

from dds.client.payment.books import read_books
from dds.client.payment.executor import Executor
from dds.ledger.records import Contract
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.text import counted
from dds.protocol.keeping import own_sponsors
from dds.wire.ledger import AnyBody, OpenContract, SetContract, SetRenewing


async def restore_contract(executor: Executor, identifier: bytes, contract: Contract, segments: Collection[bytes]) -> int:
    """Open it with its former terms, and take back the notice of these segments. What was removed stays removed.

    Returns how many were restored. Raises UnavailableError if one was not.
    """
    ledger, key = executor.ledger, executor.key
    if contract.cancelled_epoch >= 0:
        terms = contract.term_epochs, contract.price_max
        opening = OpenContract(contract.class_name, contract.k, contract.m, *terms, 0)
        bodies: list[AnyBody] = [opening, SetContract(identifier, *terms), SetRenewing(identifier, contract.renews)]
        for outcome in await ledger.submit_many(key, bodies):
            if isinstance(outcome, Exception):
                raise outcome
    books = await read_books(ledger, key.public, map(SegmentID, segments), executor.clock_ms)
    own = ((at, each) for at in books.segments for each in own_sponsors(books, at))
    cancelled = [(at, each) for at, each in own if each.contract == identifier and each.is_cancelled]
    await executor.take_back(books, cancelled)
    if problems := [each.message for each in executor.problems.values()]:
        message = f"{counted(len(problems), 'segment')} could not be restored: {problems[0]}"
        raise UnavailableError(message, hint="try again, or run: dds renew --all")
    return len(cancelled)
