"""Pays for one object, whoever published it: sponsors its reads or endows its rent.

Builds the transactions and reads the results from the ledger. The caller sends them, so that a command can use its wallet and
its journal of interrupted payments. Source: docs/spec/ledger.md, "Sponsored reading" and "Endowments".
"""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from dds.client.discovery.network import Network
from dds.client.objects.adoption import Adopted, after_moves, find_foreign, publish_manifest
from dds.client.objects.expiry import RESCUE
from dds.client.payment.books import content_parts, find_all
from dds.ledger.read_records import RUNNING, ReadFund, read_fund_id
from dds.ledger.records import (
    CHAIN,
    ENDOWMENTS,
    NODES,
    PARAMS,
    READ_FUNDS,
    READ_OFFERS,
    SEGMENTS,
    Endowment,
    Segment,
    number_key,
)
from dds.ledger.tiering import open_lease, sponsorship_obstacle
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.heirs import account_names
from dds.ledger_client.results import TxDone
from dds.primitives.cid import CID, cid_text, parse_cid
from dds.primitives.errors import DDSError, InputError, NotFoundError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SEED_BYTES, SigningKey
from dds.primitives.money import AMOUNT_MAX, MILLION
from dds.protocol.quote import parse_term
from dds.storage.client_state.catalog import Catalog
from dds.wire.ledger import (
    CONTENT_SEGMENTS_MAX,
    READ_EDGES_MAX,
    RELEASE_EPOCHS_MAX,
    AnyBody,
    ContentPart,
    EndowContent,
    RefundReads,
    SponsorReads,
    StopReads,
)

RELEASE_TERM: Final = "30d"
EDGES_PERCENT: Final = 50


@dataclass(frozen=True, slots=True)
class ReadSponsorship:
    """One account's sponsorship of one object's reads. Amounts are in base units."""

    content: str
    given: int
    spent: int  # claimed by nodes
    left: int
    available: int  # the part of `left` that is released, so that nodes can claim it now
    returned: int  # refunded to the sponsor's account
    operator_share_max: int  # the most that one operator's current nodes can still claim
    state: str  # "running", "stopped" or "closed"
    refund_epoch: int | None = None  # once stopped: the epoch from which the rest can be refunded


async def locate(network: Network, catalog: Catalog, content: CID) -> Adopted:
    """Find the object's stripes. Raises InputError if it has too many segments, and DDSError if it is unavailable."""
    found = await find_foreign(network, catalog, content)
    if len(found.needs) > CONTENT_SEGMENTS_MAX:
        raise InputError(
            f"the content lies in {len(found.needs):,} segments; the limit is {CONTENT_SEGMENTS_MAX}",
            hint="its publisher can merge small segments with: dds compact",
        )
    return found


async def _entries(ledger: LedgerClient, found: Adopted) -> dict[SegmentID, Segment | None]:
    return dict(zip(found.needs, await find_all(ledger, SEGMENTS, list(found.needs)), strict=True))


def _is_moving(entry: Segment | None, epoch: int) -> bool:
    """Whether its holders can change its encoding at any moment."""
    if entry is None or entry.tiering is None or open_lease(entry, epoch) is None:
        return False
    return sponsorship_obstacle(entry, entry.tiering.contract) is None


def _parts(found: Adopted) -> list[ContentPart]:
    return [ContentPart(segment, found.needs[segment].stripes.to_bytes(8, "little")) for segment in sorted(found.needs)]


async def _parts_now(ledger: LedgerClient, found: Adopted, entries: Mapping[SegmentID, Segment | None]) -> list[ContentPart]:
    needs = (await after_moves(ledger, found, entries)).needs
    return await content_parts(ledger, {at: need.stripes for at, need in needs.items()}, entries)


def _check_amount(amount: int, what: str) -> None:
    if not 0 < amount <= AMOUNT_MAX:
        raise InputError(f"the {what} must be 1 to {AMOUNT_MAX:,} base units")


# -- reads ------------------------------------------------------------------------------------------------------------------


async def sponsoring(
    ledger: LedgerClient,
    found: Adopted,
    amount: int,
    *,
    over: str = "",
    price_max: int | None = None,
    edges: Sequence[int] = (),
    edges_percent: int = EDGES_PERCENT,
) -> SponsorReads:
    """`over`: the term in which the amount is released. `price_max`: per KiB. `edges`: node numbers.

    Raises:
        InputError: an argument is out of range.
    """
    (params,) = await ledger.find_many([(PARAMS, b"")])
    epochs = parse_term(over, params.epoch_ms) if over else min(RELEASE_EPOCHS_MAX, parse_term(RELEASE_TERM, params.epoch_ms))
    price = params.retrieval_price if price_max is None else price_max
    _check_amount(amount, "amount")
    _check_amount(price, "price")
    if not 0 < epochs <= RELEASE_EPOCHS_MAX:
        raise InputError(f"the money can be spread over 1 to {RELEASE_EPOCHS_MAX:,} epochs, not {epochs:,}")
    if len(set(edges)) > READ_EDGES_MAX or not 0 < edges_percent < 100:
        raise InputError(f"at most {READ_EDGES_MAX} edges can share 1 to 99 % of the amount")
    parts = await _parts_now(ledger, found, await _entries(ledger, found))
    return SponsorReads(found.note.cid, parts, amount, price, epochs, sorted(set(edges)), edges_percent * MILLION // 100)


async def sponsorship(ledger: LedgerClient, sponsor: bytes, content: CID) -> ReadSponsorship:
    """Read the account's sponsorship of `content`. Raises NotFoundError if there is none."""
    fund = (await _funds(ledger, sponsor, [content])).get(content)
    if fund is None:
        raise NotFoundError(
            f"this account does not sponsor reads of {cid_text(content)}",
            hint="'dds wallet show' lists what it sponsors; start with: dds sponsor CONTENTID AMOUNT",
        )
    name = read_fund_id(fund.sponsor, content)
    (chain,) = await ledger.find_many([(CHAIN, b"")])
    left, available, by_node = 0, 0, Counter[int]()
    entries, segments = await find_all(ledger, READ_OFFERS, fund.subjects), await find_all(ledger, SEGMENTS, fund.subjects)
    for entry, segment in zip(entries, segments, strict=True):
        for offer in (each for each in (entry.offers if entry else ()) if each.fund == name):
            left += offer.left
            available += sum(max(0, offer.released(chain.epoch) - claimed) for claimed in offer.claimed)
            nodes = offer.edges or [each.node for each in (segment.assignments if segment else ())]
            for number, claimed in zip(nodes, offer.claimed, strict=False):
                by_node[number] += offer.released(chain.epoch + RELEASE_EPOCHS_MAX) - claimed
    numbers, by_operator = [number for number in by_node if number >= 0], Counter[bytes]()
    for number, node in zip(numbers, await find_all(ledger, NODES, [number_key(each) for each in numbers]), strict=True):
        by_operator[node.operator] += by_node[number]
    state, refund_epoch = ("running", None) if fund.refund_epoch == RUNNING else ("stopped", fund.refund_epoch)
    spent, most = fund.given - fund.returned - left, max(by_operator.values(), default=0)
    return ReadSponsorship(cid_text(content), fund.given, spent, left, available, fund.returned, most, state, refund_epoch)


async def sponsorships(ledger: LedgerClient, sponsor: bytes) -> list[ReadSponsorship]:
    """Return an account's open sponsorships, as far as the ledger host still has their events."""
    names = await account_names(ledger, sponsor)
    named = {
        row.event.detail
        for name in names
        async for row in ledger.all_events(account=name)
        if row.event.name == "reads-sponsored"
    }
    funds = await _funds(ledger, sponsor, [parse_cid(text) for text in sorted(named)])
    return [await sponsorship(ledger, sponsor, content) for content in funds]


async def sponsorship_notes(network: Network, removed: Sequence[CID], versions: Sequence[CID] = ()) -> list[str]:
    """Return a warning if the site version `versions[0]` lacks the sponsorship of an earlier one, which may just have been
    `removed`. Empty if the ledger is unreachable.
    """
    ledger, funds = network.configured_ledger(), dict[CID, ReadFund]()
    if ledger is not None and (removed or versions[1:]):
        with suppress(DDSError):
            funds = await _funds(ledger, network.key.public, [*versions, *removed])
    sponsored = [content for content, fund in funds.items() if fund.refund_epoch == RUNNING or content in removed]
    if not (versions and sponsored) or versions[0] in sponsored:
        return []
    return [f"you sponsored reads of an earlier version, but not of this one; run: dds sponsor {cid_text(versions[0])} AMOUNT"]


async def stop_removed(ledger: LedgerClient, key: SigningKey, removed: Sequence[CID]) -> list[str]:
    """Stop sponsoring the reads of removed objects, which nodes could go on claiming. Returns sentences for the user."""
    notes = list[str]()
    try:
        funds = await _funds(ledger, key.public, removed)
        for content in (content for content, fund in funds.items() if fund.refund_epoch == RUNNING):
            await ledger.submit(key, StopReads(content))
            how = f"to take the rest back, run a day later: dds sponsor {cid_text(content)} --stop"
            notes.append(f"your sponsorship of {cid_text(content)} has stopped with its removal; {how}")
    except DDSError as error:
        notes.append(f"if you sponsor reads of what was removed, that goes on: {error.message}; see: dds wallet show")
    return notes


async def _funds(ledger: LedgerClient, sponsor: bytes, contents: Sequence[CID]) -> dict[CID, ReadFund]:
    names = await account_names(ledger, sponsor) if contents else ()
    found = await find_all(ledger, READ_FUNDS, [read_fund_id(name, each) for each in contents for name in reversed(names)])
    return {CID(fund.content): fund for fund in found if fund is not None}


async def stop(
    ledger: LedgerClient, sponsor: bytes, content: CID, send: Callable[[AnyBody], Awaitable[TxDone]]
) -> ReadSponsorship:
    """Stop a running sponsorship, or refund the rest of a stopped one once nodes can no longer claim it.

    Raises:
        NotFoundError: the account does not sponsor it.
    """
    before = await sponsorship(ledger, sponsor, content)
    if before.refund_epoch is None:
        await send(StopReads(content))
        return await sponsorship(ledger, sponsor, content)
    (chain,) = await ledger.find_many([(CHAIN, b"")])
    if chain.epoch < before.refund_epoch:
        return before
    done = await send(RefundReads(content))
    returned = before.returned + sum(event.delta for event in done.events if event.name == "reads-refunded")
    return ReadSponsorship(before.content, before.given, before.given - returned, 0, 0, returned, 0, "closed")


# -- rent -------------------------------------------------------------------------------------------------------------------


async def endowing(network: Network, ledger: LedgerClient, found: Adopted, amount: int) -> EndowContent:
    """Build an endowment. First publishes a manifest under a throwaway key, so that nobody can replace it and it outlives the
    publisher's.

    Raises:
        InputError: as `sponsoring`. NotEnoughNodes: too few nodes accepted the manifest.
        UnavailableError: a segment is being moved, so that the gift might pay for the wrong stripes.
    """
    _check_amount(amount, "amount")
    if None in (entries := await _entries(ledger, found)).values():
        raise UnavailableError(f"{found.note.name} is no longer paid for, so nothing was given", hint=RESCUE)
    found = await after_moves(ledger, found, entries)
    key = SigningKey(secrets.token_bytes(SEED_BYTES))
    await publish_manifest(network, found, key, max(need.n - need.k for need in found.needs.values()))
    (chain,), entries = await ledger.find_many([(CHAIN, b"")]), await _entries(ledger, found)  # publishing takes time
    if any(_is_moving(entry, chain.epoch) for entry in entries.values()):
        raise UnavailableError("the content is moving to another class; nothing was paid", hint="try again later")
    return EndowContent(found.note.cid, await _parts_now(ledger, found, entries), amount, key.public)


async def endowments_of(ledger: LedgerClient, found: Adopted) -> dict[bytes, Endowment]:
    """Return the object's own endowments that pay for any of its segments, by contract."""
    segments = await find_all(ledger, SEGMENTS, list(found.needs))
    contracts = list(dict.fromkeys(entry.contract for segment in segments if segment for entry in segment.sponsors))
    pools = zip(contracts, await find_all(ledger, ENDOWMENTS, contracts), strict=True)
    return {contract: pool for contract, pool in pools if pool is not None and pool.content == found.note.cid}
