"""`dds endow`: fund an endowment that pays the rent of a contract or of one object, and show how long it lasts.

Three estimates are shown: at today's price, with the network's assumed yearly cost decline, and with the fastest price rise
that an endowment follows.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, WalletOption, YesOption, confirm, ledger_home, told, with_ledger
from dds.apps.cli.common.ledger_text import about_span, facts
from dds.apps.cli.common.links import typed_name
from dds.apps.cli.common.session import Session, command, command_hint, with_client
from dds.apps.cli.money.wallet import positive_tokens
from dds.client import name_uses
from dds.primitives.amounts import duration_text
from dds.primitives.cid import CID, cid_text, parse_cid
from dds.primitives.errors import DDSError, InputError, NotFoundError
from dds.primitives.ids import ID_TEXT_CHARS, id_text
from dds.primitives.money import MILLION, format_tokens, mul_div_ceil, short_tokens
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol.ledger_words import ppm_text, span_text
from dds.protocol.references import Role

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dds.client.endowing import Gift
    from dds.client.objects.adoption import Adopted
    from dds.client.session import ClientSession
    from dds.ledger.params import Params
    from dds.ledger.records import Contract, Endowment
    from dds.ledger_client.results import TxDone
    from dds.wire.ledger import AnyBody

LASTS_YEARS_MAX: Final = 1_000  # estimates stop counting here
PERCENT: Final = 10_000  # ppm


@dataclass(frozen=True, slots=True)
class Coverage:
    """How long an endowment lasts. Money is in base units."""

    contract: bytes
    class_name: str
    pool: int
    given: int
    spent: int
    stored: int  # bytes of fragments that the contract pays for now
    cost: int  # total per epoch, including fees
    years_tenths: int | None  # how long the pool lasts at this cost, rounded down; None if it pays for nothing
    coverage_ppm: int | None  # its share of a pool that would last forever; None as above
    lasts_epochs: int | None = None  # at this cost; None: it pays for nothing now
    lasts_cheaper_epochs: int | None = None  # if prices fall as the network assumes; capped at LASTS_YEARS_MAX
    lasts_dearer_epochs: int | None = None  # if the price always rises as fast as an endowment follows it
    term_epochs: int = 0  # the term that it buys at a time, segment by segment
    content: str | None = None  # the endowed ContentID; None for the entire contract


def register(app: typer.Typer) -> None:
    command(app)(endow)


def endow(
    session: Session,
    contract: Annotated[
        str | None,
        typer.Argument(
            metavar="CONTRACT", help="A ContentID, a site's address, a contract ID, or the name of your object, site or class."
        ),
    ] = None,
    amount: Annotated[str | None, typer.Argument(metavar="AMOUNT", help="Amount in ECHO, for example 12 or 0.25.")] = None,
    show: Annotated[bool, typer.Option("--show", help="Show this endowment, or those of all your contracts.")] = False,
    spend: Annotated[
        bool, typer.Option("--spend", help="Move the amount that has become due into the contract's escrow.")
    ] = False,
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Fund the rent of an object, a site or a contract for the long term.

    An endowment pays the rent until it runs out, and cannot be withdrawn. Anyone can endow any of these. A part of the
    amount goes to what leads to the content, such as a site's address and your catalog, so that it lasts as long.
    """
    if sum((show, spend, amount is not None)) != 1 or (contract is None and not show):
        raise InputError(
            "give CONTRACT and AMOUNT, or --show, or CONTRACT and --spend", hint="dds endow standard 10; dds endow --show"
        )
    if contract is not None and (contents := _contents_named(session, contract)):
        if spend:
            raise InputError("an object's endowment pays automatically", hint=f"dds endow {contract} --show")
        return _for_content(session, contents, None if amount is None else positive_tokens(amount), wallet, yes=yes)
    if show:
        return _show(session, contract, wallet)
    assert contract is not None
    if amount is None:
        return _spend(session, contract, wallet)
    return _give(session, contract, positive_tokens(amount), wallet, yes=yes)


def _contents_named(session: Session, text: str) -> list[CID]:
    """An object, or a site's live version and then its anchors; none for a contract. A ContentID is longer than a contract's
    ID, and than the name of any class. The names of objects and sites come last."""
    from dds.apps.cli.common.links import chosen_version, local_named
    from dds.client.named_links import find_address
    from dds.erasure.geometry import CLASSES, CUSTOM_CLASS, SIZED_CLASSES

    if address := find_address(text):
        from dds.client.sites.by_address import contents_at

        return with_client(session, lambda client: contents_at(client, address))
    if len(text) > ID_TEXT_CHARS and text.startswith(("baf", "/ipfs/", "ipfs://")):
        return [parse_cid(text)]
    is_class = re.sub(r"-\d+-\d+$", "", text) in (*CLASSES, CUSTOM_CLASS, *SIZED_CLASSES)
    if is_class or (len(text) == ID_TEXT_CHARS and text.isalnum()):
        return []
    text = typed_name(session, text, name_uses.ONE_OBJECT)
    if (named := local_named(session, text)) is None:
        return _site_named(session, text)
    content = chosen_version(session, named, None).content
    if len(named.versions) > 1:
        session.say("note: an endowment keeps one version; give a ContentID for another")
    return [content]


def _site_named(session: Session, name: str) -> list[CID]:
    from dds.client.sites.sites import site_contents
    from dds.storage.client_state.catalog import Catalog
    from dds.storage.disk.read_only import has_rows

    if not has_rows(path := session.open_home().catalog_file, "contents"):
        return []
    with Catalog(path) as catalog:
        is_site = bool(catalog.referred(Role.ADDRESS, name))
    return with_client(session, lambda client: site_contents(client, name)) if is_site else []


def _for_content(session: Session, contents: Sequence[CID], units: int | None, wallet: str | None, *, yes: bool) -> None:
    """Endow the object with `units`, or show its endowments."""
    from dds.client.endowing import gift_for_object, prepay_replaceable
    from dds.client.objects import sponsoring as patronage
    from dds.ledger.rules.content_endowments import endowed_contract_id
    from dds.wire.ledger import EndowContent

    ledger_home(session)
    content, *anchors = contents
    found = with_client(session, lambda client: client.parts_of(content))
    if units is None:

        async def look(desk: LedgerSession) -> tuple[list[Coverage], Params]:
            contracts = [await desk.contract(id_text(each)) for each in await patronage.endowments_of(desk.client, found)]
            return [await coverage_of(desk, *each) for each in contracts], await desk.params()

        pools, params = with_ledger(session, look, wallet=wallet)
        if not pools:
            raise NotFoundError(f"{cid_text(content)} has no endowment", hint="create one with: dds endow CONTENTID AMOUNT")
        session.result({"endowments": pools}, "\n\n".join(describe(item, params) for item in pools))
        _say_date(session, content)
        return
    if found.is_known and (others := _sharing(session, found)):
        session.say(
            f"note: its segments also hold data of {counted(others, 'other object')}, which cannot be purged while the "
            "endowment lasts"
        )
    if anchors:
        session.say(
            "note: this keeps the live version and the address; a later version is prepaid as long only if its publisher pays"
        )
    with_ledger(session, lambda desk: desk.warn_of_draining(units), wallet=wallet)
    confirm(session, f"Give {format_tokens(units)} to keep {cid_text(content)} stored? It cannot be withdrawn", yes=yes)

    async def prepare(client: ClientSession) -> tuple[Gift, EndowContent]:
        gift = await gift_for_object(client, found, units, anchors)
        return gift, await patronage.endowing(client.network, client.ledger(), found, gift.rest)

    gift, body = with_client(session, prepare)

    def is_this_gift(left: object) -> bool:
        return isinstance(left, EndowContent) and left.content == content and gift.may_have_sent(left.amount)

    async def give(desk: LedgerSession) -> None:
        done = await desk.left(is_this_gift) or await _send(desk, gift, body)
        contract = id_text(endowed_contract_id(content, body.parts))
        text = describe(await coverage_of(desk, *await desk.contract(contract)), await desk.params())
        told(session, done, text, contract=contract, amount=units, content=cid_text(content))

    with_ledger(session, give, wallet=wallet)
    if gift.has_anchors or found.is_known:
        with_client(session, lambda client: prepay_replaceable(client, contents))
    _say_date(session, content)


def _say_date(session: Session, content: CID) -> None:
    """Print the date of `dds list` and `dds stat`. The gift stands even if that cannot be found."""
    from dds.client.objects.term import term_text

    async def date(client: ClientSession) -> str | None:
        return term_text(await client.stat(content, as_listed=True), client.network.now_ms())

    with suppress(DDSError):
        if not (session.json or session.quiet) and (text := with_client(session, date)):
            session.say(f"stored until {text}")


def _sharing(session: Session, found: Adopted) -> int:
    from dds.client.objects.home_terms import count_sharing
    from dds.storage.client_state.catalog import Catalog

    with Catalog(session.open_home().catalog_file) as catalog:
        return count_sharing(catalog, {found.note.cid: found.needs})


async def _send(desk: LedgerSession, gift: Gift, body: AnyBody) -> TxDone:
    for each in gift.anchors:
        await desk.send(each)
    if shares := sum(each.amount for each in gift.anchors):
        desk.session.say(f"{short_tokens(shares)} of the gift endows the address, catalog or log that the content needs")
    return await desk.send(body)


def _give(session: Session, contract: str, units: int, wallet: str | None, *, yes: bool) -> None:
    from dds.client.endowing import Gift, gift_for_contract, prepay_replaceable
    from dds.storage.disk.read_only import has_rows
    from dds.wire.ledger import Endow

    identifier, record = with_ledger(session, lambda desk: desk.contract(contract), wallet=wallet)
    with_ledger(session, lambda desk: desk.warn_of_draining(units), wallet=wallet)
    confirm(session, f"Give {format_tokens(units)} to the endowment of {id_text(identifier)}? It cannot be withdrawn", yes=yes)
    home, gift = session.open_home(), Gift([], units)
    if has_rows(home.catalog_file, "contents") and record.publisher == home.identity().public:
        gift = with_client(session, lambda client: gift_for_contract(client, identifier, units))

    def is_this_gift(left: object) -> bool:
        return isinstance(left, Endow) and left.contract == identifier and gift.may_have_sent(left.amount)

    async def work(desk: LedgerSession) -> None:
        done = await desk.left(is_this_gift) or await _send(desk, gift, Endow(identifier, gift.rest))
        found = await coverage_of(desk, identifier, record)
        told(session, done, describe(found, await desk.params()), contract=id_text(identifier), amount=units)

    with_ledger(session, work, wallet=wallet)
    if gift.has_anchors:
        with_client(session, prepay_replaceable)


def _spend(session: Session, contract: str, wallet: str | None) -> None:
    async def work(desk: LedgerSession) -> None:

        identifier, _ = await desk.contract(contract)
        nothing = {"contract": id_text(identifier), "amount": 0, "tx": None, "height": None, "events": []}
        session.result(nothing, "nothing to move: the endowment pays automatically when the escrow runs out")

    with_ledger(session, work, wallet=wallet)


def _show(session: Session, contract: str | None, wallet: str | None) -> None:
    async def work(desk: LedgerSession) -> tuple[list[Coverage], Params]:
        chosen = [await desk.contract(contract)] if contract is not None else await desk.contracts(desk.key.public)
        found = [await coverage_of(desk, *entry) for entry in chosen]
        return [item for item in found if item.given or contract is not None], await desk.params()

    found, params = with_ledger(session, work, wallet=wallet)
    if contract is not None and not found[0].given:
        raise NotFoundError(f"the contract {contract} has no endowment", hint=f"create one with: dds endow {contract} AMOUNT")
    text = (
        "\n\n".join(describe(item, params) for item in found)
        or "none of your contracts has an endowment; for one object's, run: dds endow CONTENTID --show"
    )
    session.result({"endowments": found}, text)
    if not found:
        session.say(f"hint: {command_hint('endow standard AMOUNT', session)}")


async def coverage_of(desk: LedgerSession, contract: bytes, record: Contract) -> Coverage:
    from msgspec.structs import replace

    from dds.ledger.records import ENDOWMENTS, LANES, RENT
    from dds.ledger.records import Endowment as Empty
    from dds.placement.roles import storage_role

    chain, params, role = await desk.chain(), await desk.params(), storage_role(record.class_name)
    rent = await desk.client.find(RENT)
    price = chain.lane(role).price  # without its peaks, whatever the contract's limit
    if rent is not None and rent.calm:
        price = min(price, -(-rent.calm[LANES.index(role)] // MILLION))
    record = replace(record, price_max=max(price, record.price_max))
    params = replace(params, repair_reserve_ppm=0)  # the first term's reserve serves all renewals
    return coverage(contract, record, await desk.client.find(ENDOWMENTS, contract) or Empty(), price, params)


def lasts(pool: int, cost: int, change_ppm: int) -> int:
    """Return how many epochs a pool lasts if the price changes by `change_ppm` a year, up to LASTS_YEARS_MAX years."""
    from dds.ledger.params import EPOCHS_PER_YEAR

    year = cost * EPOCHS_PER_YEAR
    for passed in range(LASTS_YEARS_MAX):
        if pool < year:
            return (passed * year + pool) * EPOCHS_PER_YEAR // year
        pool -= year
        year = max(1, mul_div_ceil(year, MILLION + change_ppm, MILLION))
    return LASTS_YEARS_MAX * EPOCHS_PER_YEAR


def rise_ppm(params: Params) -> int:
    """Return the largest yearly rise in the price that an endowment pays."""
    from dds.ledger.params import EPOCHS_PER_YEAR

    price = MILLION**2
    for _ in range(EPOCHS_PER_YEAR):
        price += price * params.calm_step_ppm // MILLION
    return price // MILLION - MILLION


def coverage(contract: bytes, record: Contract, endowment: Endowment, reference: int, params: Params) -> Coverage:
    """Apply the ledger's formulas to the pool and to what the contract stores now."""
    from dds.ledger.params import EPOCHS_PER_YEAR
    from dds.ledger.rules.endowments import coverage_ppm, epoch_cost

    cost = epoch_cost(params, record, reference)
    share = None
    if cost and params.cost_decline_ppm:
        share = coverage_ppm(endowment.pool, record.rent_bytes, min(reference, record.price_max), params.cost_decline_ppm)
    return Coverage(
        contract=contract,
        class_name=record.class_name,
        pool=endowment.pool,
        given=endowment.given,
        spent=endowment.spent,
        stored=record.rent_bytes,
        cost=cost,
        years_tenths=endowment.pool * 10 // (cost * EPOCHS_PER_YEAR) if cost else None,
        coverage_ppm=share,
        lasts_epochs=endowment.pool // cost if cost else None,
        lasts_cheaper_epochs=lasts(endowment.pool, cost, -params.cost_decline_ppm) if cost else None,
        lasts_dearer_epochs=lasts(endowment.pool, cost, rise_ppm(params)) if cost else None,
        term_epochs=record.term_epochs,
        content=cid_text(CID(endowment.content)) if endowment.content else None,
    )


def describe(found: Coverage, params: Params) -> str:
    """The endowment, one fact per line."""
    pairs = [
        *([("content", found.content)] if found.content else []),
        ("contract", f"{id_text(found.contract)} ({found.class_name})"),
        ("pool", f"{short_tokens(found.pool)}; given {short_tokens(found.given)}, spent {short_tokens(found.spent)}"),
        (
            "stores",
            f"{human_bytes(found.stored)} of fragments at {short_tokens(found.cost)} per epoch, including fees",
        ),
        *_covers(found, params),
    ]
    return facts(pairs)


def _covers(found: Coverage, params: Params) -> list[tuple[str, str]]:
    """Format the estimates, each with its assumption."""
    if found.lasts_epochs is None or found.lasts_cheaper_epochs is None or found.lasts_dearer_epochs is None:
        return [("covers", "nothing is stored under this contract now")]
    decline, rise = ppm_text(params.cost_decline_ppm), -(-rise_ppm(params) // PERCENT)
    is_for_ever = found.coverage_ppm is not None and found.coverage_ppm >= MILLION
    cheaper = "indefinitely" if is_for_ever else about_span(found.lasts_cheaper_epochs, params)
    dearer, year = about_span(found.lasts_dearer_epochs, params), _year(params)
    lines = [
        ("covers", f"{about_span(found.lasts_epochs, params)} at today's price"),
        ("", f"{cheaper} if storage gets {decline} cheaper each {year}, as this network assumes"),
        ("", f"{dearer} if it gets {rise} % more expensive each {year}, the fastest rise that an endowment pays"),
        ("assuming", "the amount stored stays the same and nothing else pays for it"),
    ]
    if found.lasts_epochs < found.term_epochs:
        term = span_text(found.term_epochs, params)
        lines.append(("too little", f"to renew everything once, for {term}: some content would expire"))
    return lines


def _year(params: Params) -> str:
    """The ledger's year is a number of epochs."""
    from dds.ledger.params import EPOCHS_PER_YEAR
    from dds.primitives.amounts import YEAR_MS

    span_ms = EPOCHS_PER_YEAR * params.epoch_ms
    return "year" if span_ms == YEAR_MS else duration_text(span_ms)
