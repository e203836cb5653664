"""The desk that pays for a put, against a real ledger: whatever happens half-way, the money is where it belongs."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from dds.client.payment import put_payment as contract_desk
from dds.client.payment.offers import Offer, accept
from dds.client.payment.put_payment import PutPayment
from dds.erasure.geometry import Geometry
from dds.ledger.records import ACCOUNTS, CONTRACTS, SEGMENTS, Contract, contract_id
from dds.ledger.rent import quote
from dds.ledger_client.client import open_ledger
from dds.primitives.errors import UnavailableError
from dds.primitives.money import TOKEN
from dds.wire.codec import decode
from dds.wire.ledger import OpenContract, SetContract, Transfer
from dds.wire.ledger_api import EntriesReply, Head, open_head
from tests.support.ledger.ledger_desk import CREATOR, CREATOR_TOKENS, NETWORK, OPERATOR, LedgerDesk, ledger_desk
from tests.support.storage.store_kit import segment_of

CLASS = "custom-2-1"
FRAGMENT = 1 << 20


@pytest.fixture
def books(tmp_path: Path) -> Iterator[LedgerDesk]:
    with ledger_desk(tmp_path) as made:
        yield made


@asynccontextmanager
async def a_put(books: LedgerDesk, term: str = "720") -> AsyncIterator[PutPayment]:
    async with open_ledger(books.home.client_config().ledger, network=NETWORK) as ledger:
        yield PutPayment(ledger, CREATOR, CLASS, Geometry(2, 1), term, None, accept)


@asynccontextmanager
async def a_session(books: LedgerDesk) -> AsyncIterator[Callable[[], PutPayment]]:
    """Gives payments that share a ledger client, as those of one program do."""
    async with open_ledger(books.home.client_config().ledger, network=NETWORK) as ledger:
        yield lambda: PutPayment(ledger, CREATOR, CLASS, Geometry(2, 1), "720", None, accept)


def contract(books: LedgerDesk) -> Contract:
    found = books.replica.find(CONTRACTS, contract_id(CREATOR.public, CLASS))
    assert found is not None
    return found


def balance(books: LedgerDesk) -> int:
    found = books.replica.find(ACCOUNTS, CREATOR.public)
    assert found is not None
    return found.balance


def held(books: LedgerDesk) -> int:
    """What one reservation takes from the account."""
    params = books.replica.params
    return quote(params, [FRAGMENT] * 3, params.price_start, 720).total


def test_a_put_that_fails_gets_everything_back(books: LedgerDesk) -> None:
    async def fails() -> None:
        async with a_put(books) as desk:
            await desk.begin(FRAGMENT)
            await desk.reserve(3, 1, FRAGMENT)
            await desk.reserve(3, 1, FRAGMENT)
            assert balance(books) < CREATOR_TOKENS * TOKEN and contract(books).reserved > 0
            await desk.fail()

    asyncio.run(fails())
    assert (contract(books).escrow, contract(books).reserved) == (0, 0)
    assert balance(books) == CREATOR_TOKENS * TOKEN


def test_a_reservation_that_is_closed_already_keeps_no_other_open(books: LedgerDesk) -> None:
    async def fails() -> None:
        async with a_put(books) as desk, a_put(books) as other:
            await desk.begin(FRAGMENT)
            first = await desk.reserve(3, 1, FRAGMENT)
            await desk.reserve(3, 1, FRAGMENT)
            await other.begin(0)
            await other._cancel([first.id])
            await desk.fail()

    asyncio.run(fails())
    assert contract(books).reserved == 0


def test_what_a_killed_put_had_reserved_is_cancelled_by_the_next_once_it_has_expired(books: LedgerDesk) -> None:
    async def is_killed() -> None:
        async with a_put(books) as desk:
            await desk.begin(FRAGMENT)
            await desk.reserve(3, 1, FRAGMENT)

    async def begins() -> None:
        async with a_put(books) as desk:
            await desk.begin(0)

    asyncio.run(is_killed())
    earmarked = contract(books).reserved
    asyncio.run(begins())
    assert contract(books).reserved == earmarked > 0  # it may be another put's, which goes on
    books.pass_epochs(books.replica.params.reservation_epochs)
    books.send(OPERATOR, Transfer(CREATOR.public, 1))  # a block of the later epoch
    asyncio.run(begins())
    assert contract(books).reserved == 0


def test_two_puts_at_once_hold_no_more_than_they_have_reserved(books: LedgerDesk) -> None:
    async def both() -> None:
        async with a_put(books) as one, a_put(books) as two:
            await one.begin(2 * FRAGMENT)
            await two.begin(2 * FRAGMENT)
            for _ in range(2):
                await one.reserve(3, 1, FRAGMENT)
                await two.reserve(3, 1, FRAGMENT)

    asyncio.run(both())
    assert contract(books).reservations == 4 and contract(books).escrow == contract(books).reserved == 4 * held(books)


@pytest.mark.parametrize("programs", [1, 3])
def test_many_puts_at_once_all_get_what_they_reserve_and_those_that_fail_get_their_money_back(
    books: LedgerDesk, programs: int
) -> None:
    async def pays(desk: PutPayment, fails: bool) -> None:
        await desk.begin(4 * FRAGMENT)
        for _ in range(2):
            await desk.reserve(3, 1, FRAGMENT)
        if fails:
            await desk.fail()

    async def all_at_once() -> None:
        async with AsyncExitStack() as stack:
            opened = [await stack.enter_async_context(a_session(books)) for _ in range(programs)]
            puts = [pays(opened[number % programs](), fails=number % 4 == 3) for number in range(12)]
            await asyncio.gather(*puts)

    asyncio.run(all_at_once())
    assert contract(books).reservations == 24
    # nine puts' reservations stay, three puts' are cancelled
    assert contract(books).escrow == contract(books).reserved == 18 * held(books)
    assert balance(books) == CREATOR_TOKENS * TOKEN - contract(books).escrow


def test_a_put_that_fails_leaves_what_another_counts_on(books: LedgerDesk) -> None:
    async def both() -> None:
        async with a_session(books) as desk:
            fails, stays = desk(), desk()
            for one in (fails, stays):
                await one.begin(4 * FRAGMENT)
                await one.reserve(3, 1, FRAGMENT)
            await fails.fail()
            assert contract(books).escrow == contract(books).reserved == held(books)
            await stays.fail()

    asyncio.run(both())
    assert (contract(books).escrow, balance(books)) == (0, CREATOR_TOKENS * TOKEN)


def test_a_put_that_is_cancelled_while_it_reserves_gets_everything_back(books: LedgerDesk) -> None:
    async def is_cancelled() -> None:
        async with a_session(books) as desk:
            one = desk()
            await one.begin(FRAGMENT)
            reserving = asyncio.create_task(one.reserve(3, 1, FRAGMENT))
            await asyncio.sleep(0)
            await asyncio.sleep(0)  # its transactions are under way
            reserving.cancel()
            await asyncio.gather(reserving, return_exceptions=True)
            await one.fail()

    asyncio.run(is_cancelled())
    assert contract(books).reservations == 1
    assert (contract(books).escrow, contract(books).reserved, balance(books)) == (0, 0, CREATOR_TOKENS * TOKEN)


def test_a_put_that_reserves_more_than_was_quoted_gets_everything_back(books: LedgerDesk) -> None:
    async def reserves() -> None:
        async with a_put(books) as desk:
            await desk.begin(2 * FRAGMENT)
            for size in (10 * FRAGMENT, FRAGMENT, FRAGMENT):  # the first takes what was agreed, and more
                await desk.reserve(3, 1, size)
            await desk.fail()

    asyncio.run(reserves())
    assert balance(books) == CREATOR_TOKENS * TOKEN


def test_a_put_that_relies_on_what_nobody_pays_for_fails(books: LedgerDesk) -> None:
    record = segment_of([b"stored in an earlier life of the ledger"])

    async def reuses() -> None:
        async with a_put(books) as desk:
            await desk.begin(FRAGMENT)
            await desk.reuse(record.segment_id, record, {0})

    with pytest.raises(UnavailableError, match="its storage is unpaid"):
        asyncio.run(reuses())


def test_a_put_keeps_the_term_and_the_price_limit_that_its_contract_was_given(books: LedgerDesk) -> None:
    books.send(CREATOR, OpenContract(CLASS, 2, 1, 48, 1_400, 0))

    async def begins() -> None:
        async with a_put(books, term="") as desk:
            await desk.begin(FRAGMENT)

    asyncio.run(begins())
    assert (contract(books).term_epochs, contract(books).price_max) == (48, 1_400)


def test_the_term_of_one_put_is_not_that_of_the_next(books: LedgerDesk) -> None:
    async def puts(term: str) -> int:
        async with a_put(books, term) as desk:
            await desk.begin(FRAGMENT)
            reserved = await desk.reserve(3, 1, FRAGMENT)
            await desk.release(reserved)
            return desk.payment().term_epochs

    assert [asyncio.run(puts(term)) for term in ("12", "", "90d", "")] == [12, 720, 2160, 720]
    assert contract(books).term_epochs == 720


def test_a_segment_is_paid_for_as_long_as_agreed_although_the_contract_has_changed(books: LedgerDesk) -> None:
    record = segment_of([b"a film that takes an hour to send"])

    async def puts() -> None:
        async with a_put(books, "720") as long:
            await long.begin(FRAGMENT)
            reserved = await long.reserve(3, 1, FRAGMENT)
            await long.ledger.submit(CREATOR, SetContract(contract_id(CREATOR.public, CLASS), 12, 1))
            assert await long.register(reserved, record, record.encode(), [])

    asyncio.run(puts())
    segment = books.replica.find(SEGMENTS, record.segment_id)
    assert segment is not None and [sponsor.end_epoch for sponsor in segment.sponsors] == [1 + 720]


def test_years_are_paid_at_once_for_no_more_than_the_quote_and_the_contract_keeps_its_term(tmp_path: Path) -> None:
    record = segment_of([b"to be kept for five years" * 40_000])
    offers: list[Offer] = []

    def agrees(offer: Offer) -> bool:
        offers.append(offer)
        return True

    async def puts(books: LedgerDesk) -> int:
        async with a_put(books, "5y") as desk:
            desk.confirm = agrees
            await desk.begin(2 * FRAGMENT)  # 2+1 of that is what three copies take
            reserved = await desk.reserve(3, 1, FRAGMENT)
            assert await desk.register(reserved, record, record.encode(), [])
            assert (desk.payment().term_epochs, desk.payment().sponsored) == (5 * 8766, 0)
            return desk.payment().total

    with ledger_desk(tmp_path) as books:
        paid = asyncio.run(puts(books))
        segment = books.replica.find(SEGMENTS, record.segment_id)
        assert segment is not None and segment.sponsors[0].end_epoch == 1 + 5 * 8766
        assert contract(books).term_epochs == 720
        (offer,) = offers
        assert CREATOR_TOKENS * TOKEN - balance(books) == paid <= offer.quote.total


def test_a_ticket_is_proven_anew_when_an_upload_takes_long(books: LedgerDesk, monkeypatch: pytest.MonkeyPatch) -> None:
    async def takes_long() -> None:
        async with a_put(books) as desk:
            await desk.begin(FRAGMENT)
            reserved = await desk.reserve(3, 1, FRAGMENT)
            assert await desk.ticket(reserved) == reserved.ticket
            await asyncio.to_thread(books.send, CREATOR, Transfer(OPERATOR.public, 1))  # the ledger goes on
            monkeypatch.setattr(contract_desk, "TICKET_RENEWED_S", 0.0)
            renewed = await desk.ticket(reserved)
            assert head_of(renewed).height > head_of(reserved.ticket).height

    asyncio.run(takes_long())


def head_of(ticket: bytes) -> Head:
    return open_head(decode(ticket, EntriesReply).head, NETWORK)[0]
