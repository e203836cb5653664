"""`dds contract`: a publisher's storage contracts, one per class: escrow, rent and how long they last.

contract_standing.py finds the segments that a contract pays for.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.ledger_session import (
    LedgerSession,
    UnaskedOption,
    WalletOption,
    YesOption,
    confirm,
    credited,
    refunded,
    told,
    with_ledger,
)
from dds.apps.cli.common.ledger_text import Tokens, about_span, epoch_date, facts, parse_price, parse_span, table
from dds.apps.cli.common.session import Session, command, command_hint, fields, group, with_client
from dds.apps.cli.money.contract_standing import ContractStanding, standings_of
from dds.apps.cli.money.wallet import positive_tokens
from dds.primitives.errors import DDSError, InputError, UnavailableError
from dds.primitives.ids import SegmentID, account_text, id_text
from dds.primitives.money import AMOUNT_MAX, format_tokens, parse_tokens, short_tokens
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol.ledger_words import price_text, span_text

if TYPE_CHECKING:
    from dds.client.session import ClientSession
    from dds.ledger.params import Params
    from dds.ledger.records import Contract

ContractArgument = Annotated[
    str, typer.Argument(metavar="CONTRACT", help="A contract ID, or the class of one of your contracts.")
]
AmountArgument = Annotated[str, typer.Argument(metavar="AMOUNT", help="Amount in ECHO, for example 12 or 0.25.")]
PriceOption = Annotated[
    str | None,
    typer.Option(
        "--price-max",
        metavar="PRICE",
        help="Highest price to pay: base units per MiB-epoch, or for example '1.5 ECHO' per TiB of fragments for 30 days. "
        "'none' sets no limit.",
    ),
]
TermOption = Annotated[
    str | None, typer.Option("--term", metavar="SPAN", help="Default term of a put: a number of epochs, or for example 30d.")
]


def app() -> typer.Typer:
    """The `contract` group."""
    made = group("contract", "Manage the contracts that pay for your content.")
    command(made, "list")(list_contracts)
    command(made)(show)
    command(made, "open")(open_contract)
    command(made, "set")(set_contract)
    for run in (topup, withdraw, cancel, restore):
        command(made)(run)
    return made


def list_contracts(session: Session, wallet: WalletOption = None) -> None:
    """List your contracts."""

    async def work(desk: LedgerSession) -> tuple[list[ContractStanding], Params]:
        return await standings_of(desk, await desk.contracts(desk.key.public)), await desk.params()

    found, params = with_ledger(session, work, wallet=wallet)
    head = ("class", "k+m", "escrow", "segments", "rent per epoch", "earliest end", "escrow lasts", "price limit", "contract")
    rows = [
        (
            item.record.class_name + (" (cancelled)" if item.record.cancelled_epoch >= 0 else ""),
            f"{item.record.k}+{item.record.m}",
            Tokens(item.record.escrow),
            f"{item.record.segments - item.released}{_released(item)}",
            Tokens(item.rent),
            "-" if item.first_end is None else epoch_date(item.first_end, params),
            _lasts_text(item, params),
            "none" if item.record.price_max == AMOUNT_MAX else f"{item.record.price_max:,}",
            id_text(item.contract),
        )
        for item in found
    ]
    text = table(head, rows, right=(2, 3, 4, 7)) if rows else "no contract yet"
    session.result({"contracts": [document(item, params) for item in found]}, text)
    if rows:
        session.say("k+m: data and parity fragments; price limit: base units (10^-12 token) per MiB and epoch")
        session.say(f"earliest end: of the content that is paid for the shortest time; see: {command_hint('list', session)}")
        if any(each.released and not each.is_cancelled for item in found for each in item.paying):
            session.say("removed: left over from removed or repacked content; it is paid until the notice period ends")
        for name in (item.record.class_name for item in found if any(each.is_cancelled for each in item.paying)):
            session.say(f"cancelled: it ends with the notice period; to keep it: {_undo_command(session, name, wallet)}")
    else:
        session.say(f"hint: {command_hint('contract open standard --deposit 1', session)}")


def show(session: Session, contract: ContractArgument, wallet: WalletOption = None) -> None:
    """Show a contract's escrow, rent and end date.

    With --verbose, also lists the segments that it pays for.
    """

    async def work(desk: LedgerSession) -> tuple[ContractStanding, Params]:
        (standing,) = await standings_of(desk, [await desk.contract(contract)])
        return standing, await desk.params()

    found, params = with_ledger(session, work, wallet=wallet)
    lines = [describe(found, params, contract)]
    if found.paying and session.verbose:
        lines.append(_segment_table(found, params))
    session.result(document(found, params), "\n".join(lines))
    if found.paying and not session.verbose:
        session.say("use --verbose to list its segments")


def open_contract(
    session: Session,
    class_name: Annotated[
        str, typer.Argument(metavar="CLASS", help="Storage class: standard, hot, archive or custom.")
    ] = "standard",
    deposit: Annotated[str, typer.Option("--deposit", metavar="AMOUNT", help="Amount in ECHO to put into escrow.")] = "0",
    term: TermOption = None,
    price_max: PriceOption = None,
    k: Annotated[int | None, typer.Option("-k", "--k", help="Data fragments per stripe, with class custom.")] = None,
    m: Annotated[int | None, typer.Option("-m", "--m", help="Parity fragments per stripe, with class custom.")] = None,
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Open a contract for a storage class.

    The term defaults to 30 days. Without --price-max, only the market's ceiling limits the price.
    """
    from dds.erasure.geometry import ARCHIVE_CLASS, class_geometry, contract_class
    from dds.ledger.price_limit import NO_LIMIT
    from dds.ledger.records import contract_id
    from dds.ledger_client.lanes import read_archive
    from dds.storage.client_state.standing_terms import StandingTerms
    from dds.wire.ledger import OpenContract, SetContract

    named, units = class_geometry(class_name, k, m), parse_tokens(deposit)

    async def work(desk: LedgerSession) -> None:
        await desk.require_current()
        geometry = named
        if class_name == ARCHIVE_CLASS and k is None:
            geometry = await read_archive(desk.client, session.open_home().client_config().archive)
        params = await desk.params()
        epochs = parse_span(term or "30d", params)
        price = NO_LIMIT if price_max is None else _limit(price_max, params)
        terms = f"{class_name} {geometry}, term {span_text(epochs, params)}, {_limit_text(price, params)}"
        confirm(session, f"Open {terms}, with {format_tokens(units)} in escrow?", yes=yes or units == 0)
        name = contract_class(class_name, *geometry)
        done = await desk.send(OpenContract(name, geometry.k, geometry.m, epochs, price, units))
        identifier = contract_id(desk.key.public, name)
        if (await desk.contract(name))[1].price_max != price:  # the ledger took it for an earlier program's default
            await desk.send(SetContract(identifier, epochs, price))
        StandingTerms(session.open_home().terms_dir).note(identifier, epochs)
        told(
            session, done, f"{id_text(identifier)}\n{terms}", contract=id_text(identifier), price_max=price, term_epochs=epochs
        )

    with_ledger(session, work, wallet=wallet)


def set_contract(
    session: Session,
    contract: ContractArgument,
    term: TermOption = None,
    price_max: PriceOption = None,
    renew: Annotated[
        bool | None, typer.Option("--renew/--no-renew", help="Renew content automatically while the escrow can pay for it.")
    ] = None,
    wallet: WalletOption = None,
    yes: UnaskedOption = False,
) -> None:
    """Change a contract's term, price limit or renewal.

    Content that is already stored keeps its term and price.
    """
    from dds.storage.client_state.standing_terms import StandingTerms
    from dds.wire.ledger import SetContract, SetRenewing

    if term is None and price_max is None and renew is None:
        raise InputError("nothing to change", hint="give --term, --price-max, --renew or --no-renew")

    async def work(desk: LedgerSession) -> None:
        identifier, record = await desk.own_contract(contract)
        params = await desk.params()
        if renew is not None:
            done = await desk.send(SetRenewing(identifier, renew))
            if term is None and price_max is None:
                (found,) = await standings_of(desk, [await desk.contract(contract)])
                text = f"renews: {_renews(found, contract)}"
                if found.first_end is not None:
                    when = "escrow lasts" if renew else "earliest end date"
                    text += f"\n{when}: {_lasts_text(found, params) if renew else epoch_date(found.first_end, params)}"
                told(session, done, text, contract=id_text(identifier), renews=renew)
                return
        epochs = parse_span(term, params) if term is not None else record.term_epochs
        price = _limit(price_max, params) if price_max is not None else record.price_max
        done = await desk.send(SetContract(identifier, epochs, price))
        if term is not None:
            StandingTerms(session.open_home().terms_dir).note(identifier, epochs)
        text = f"term {span_text(epochs, params)}, {_limit_text(price, params)}"
        told(session, done, text, contract=id_text(identifier), price_max=price, term_epochs=epochs)

    with_ledger(session, work, wallet=wallet)


def topup(
    session: Session, contract: ContractArgument, amount: AmountArgument, wallet: WalletOption = None, yes: YesOption = False
) -> None:
    """Add tokens to a contract's escrow.

    The escrow pays for renewing the contract's content. Any account can add to it.
    """
    from dds.placement.roles import storage_role
    from dds.wire.ledger import TopUp

    units = positive_tokens(amount)

    async def work(desk: LedgerSession) -> None:
        identifier, record = await desk.own_contract(contract)
        if record.publisher != desk.key.public:
            session.say(
                f"note: this contract belongs to {account_text(record.publisher)}; only that account can withdraw from it"
            )
        elif not session.json:
            await _tell_of_others(session, desk, identifier)
        confirm(session, f"Move {format_tokens(units)} into contract {id_text(identifier)}?", yes=yes)
        done = await desk.send(TopUp(identifier, units))
        (identifier, record), params = await desk.contract(id_text(identifier)), await desk.params()
        escrow = record.escrow
        text = f"{format_tokens(units)} added: {short_tokens(escrow)} in escrow"
        if record.renews:
            price = (await desk.chain()).lane(storage_role(record.class_name)).price
            text += f"; {lasting_text(record, price, escrow - record.reserved, params)}"
        else:
            text += f". Automatic renewal is off; to turn it on, run: dds contract set {contract} --renew"
        told(session, done, text, contract=id_text(identifier), amount=units)

    with_ledger(session, work, wallet=wallet)


async def _tell_of_others(session: Session, desk: LedgerSession, funded: bytes) -> None:
    """Each class has its own contract, and a home may have several without having chosen any."""
    from dds.erasure.geometry import SHARES_CONTRACT
    from dds.placement.roles import storage_role

    for identifier, record in await desk.contracts(desk.key.public):
        if identifier == funded or not record.segments or record.cancelled_epoch >= 0 or record.class_name == SHARES_CONTRACT:
            continue
        price = (await desk.chain()).lane(storage_role(record.class_name)).price
        state = lasting_text(record, price, record.escrow - record.reserved, await desk.params())
        session.say(
            f"warning: this does not pay for your content under contract {record.class_name}, which "
            + (f"has {short_tokens(record.escrow)} in escrow ({state})" if record.renews else "does not renew")
            + f"; to keep everything renewed, run: {command_hint('renew --auto AMOUNT', session)}"
        )


def withdraw(
    session: Session,
    contract: ContractArgument,
    amount: AmountArgument,
    wallet: WalletOption = None,
    yes: UnaskedOption = False,
) -> None:
    """Withdraw unused tokens from a contract's escrow.

    AMOUNT may be 'all'.
    """
    from dds.client.payment.unused_reservations import left_reservations
    from dds.wire.ledger import CancelReservations, WithdrawEscrow

    asked = None if amount == "all" else positive_tokens(amount)

    async def work(desk: LedgerSession) -> None:
        identifier, record = await desk.contract(contract)
        freed = 0
        if record.reserved:  # expired reservations of interrupted puts are freed only on request
            left = await left_reservations(desk.client, identifier, record, (await desk.chain()).epoch, ())
            freed = left.expired_earmarks
            for expired in left.expired:
                await desk.send(CancelReservations([expired]))
            identifier, record = await desk.contract(contract)
        units, done = record.withdrawable if asked is None else asked, None
        if units == 0:
            done = await desk.left(lambda body: isinstance(body, WithdrawEscrow) and body.contract == identifier)
            if done is None:
                text = f"withdrew {format_tokens(freed)}" if freed else "the escrow has nothing to withdraw"
                session.result({"contract": id_text(identifier), "amount": freed}, text)
                return
            units, _ = refunded(done, desk.key.public)
        done = done or await desk.send(WithdrawEscrow(identifier, units))
        units += freed
        _, where = refunded(done, desk.key.public)
        told(session, done, f"withdrew {format_tokens(units)}{where}", contract=id_text(identifier), amount=units)

    with_ledger(session, work, wallet=wallet)


def cancel(session: Session, contract: ContractArgument, wallet: WalletOption = None, yes: YesOption = False) -> None:
    """Cancel a contract, so that its content ends after the notice period.

    The escrow is refunded at once, and unused rent after that period. Until then, 'dds contract restore' undoes it.
    A working key cannot cancel: it removes objects with 'dds rm'.
    """
    from dds.ledger import rules_11
    from dds.ledger.records import UPGRADE
    from dds.protocol.terms import paid_until_ms
    from dds.wire.ledger import BATCH_MAX, CancelContract, Settle

    async def work(desk: LedgerSession) -> dict[bytes, int]:
        identifier, record = await desk.own_contract(contract)
        (standing,) = await standings_of(desk, [(identifier, record)])
        if _pays_for_buckets(desk, standing):
            session.say("warning: this contract pays for your S3 buckets; cancelling it deletes them with all their objects")
        when = "at once" if rules_11.govern(await desk.client.find(UPGRADE)) else "after the notice period"
        confirm(session, f"Stop paying for {record.segments:,} segments of {id_text(identifier)}? They end {when}", yes=yes)
        done = await desk.send(CancelContract(identifier))
        back = credited(done, record.publisher)
        names = sorted({item.segment for item in standing.paying})
        for at in range(0, len(names), BATCH_MAX):  # otherwise a notice begins only when its term ends
            back += credited(await desk.send(Settle(names[at : at + BATCH_MAX])), record.publisher)
        (standing,) = await standings_of(desk, [await desk.contract(id_text(identifier))])
        end, params = min((item.end_epoch for item in standing.paying if item.is_cancelled), default=None), await desk.params()
        undo = None if end is None else _undo_command(session, record.class_name, wallet)
        until_ms = None if end is None else paid_until_ms(params, end)
        text = f"cancelled: {record.segments:,} segments end {when}; {short_tokens(back)} refunded"
        told(
            session, done, text, contract=id_text(identifier), segments=record.segments, undo=undo, restorable_until_ms=until_ms
        )
        if end is not None:
            session.say(f"unused rent returns when they end. To undo this until {epoch_date(end, params)}, run: {undo}")
        return {item.segment: paid_until_ms(params, item.end_epoch) for item in standing.paying}

    _note_dates(session, wallet, with_ledger(session, work, wallet=wallet))


def restore(session: Session, contract: ContractArgument, wallet: WalletOption = None, yes: UnaskedOption = False) -> None:
    """Undo a contract's cancellation during the notice period.

    It is free, and the content gets its former dates back. The refunded escrow stays in the account.
    """
    from dds.client.payment.cancelled import removed_segments, restore_contract
    from dds.client.payment.executor import Executor
    from dds.storage.client_state.catalog import Catalog

    async def work(desk: LedgerSession) -> list[str]:
        identifier, record = await desk.own_contract(contract)
        doubts = await _merge_removals(desk) if wallet is None else []
        (standing,) = await standings_of(desk, [(identifier, record)])
        segments = {SegmentID(item.segment) for item in standing.paying if item.is_cancelled}
        if segments and desk.home.catalog_file.exists():
            with Catalog(desk.home.catalog_file) as catalog:
                segments -= removed_segments(catalog)
        restored = await restore_contract(Executor(desk.client, desk.key), identifier, record, segments)
        text = f"contract {record.class_name} is open; {counted(restored, 'segment')} restored"
        session.result({"contract": id_text(identifier), "segments": restored}, text)
        session.say(f"what has already ended may still be revived; see: {command_hint('list', session)}")
        return doubts if restored else []

    doubts = with_ledger(session, work, wallet=wallet)
    _note_dates(session, wallet, {})
    if doubts:
        raise UnavailableError(
            f"the contract is restored, but perhaps with objects that another home has removed: {doubts[0]}",
            hint=f"to find what is paid but unused, run later: {command_hint('catalog check', session)}",
        )


async def _merge_removals(desk: LedgerSession) -> list[str]:
    """Return why some may be missing. That must not stop a restore, because the notice period would run out."""
    from dds.client.session import open_client

    try:
        async with open_client(desk.home) as client:
            return await client.refresh_catalog()
    except DDSError as error:
        return [error.message]


def _undo_command(session: Session, class_name: str, wallet: str | None) -> str:
    """Without its wallet, the class would name the identity's contract."""
    return command_hint(f"contract restore {class_name}" + (f" --wallet {wallet}" if wallet else ""), session)


def _note_dates(session: Session, wallet: str | None, ends_ms: dict[bytes, int]) -> None:
    """A later write renews its site's address or its store's log only if the home knows that they now end earlier.
    In an outage it records `ends_ms`, the ends of the cancelled segments. The command has succeeded, so this never fails.
    """
    from dds.client.objects.home_terms import all_contents, load_terms
    from dds.client.payment.cancelled import note_earlier_ends
    from dds.storage.client_state.catalog import Catalog

    async def work(client: ClientSession) -> None:
        await load_terms(client.network, client.catalog, client.ledger(), all_contents(client.catalog))

    if wallet is None and (file := session.open_home().catalog_file).exists():
        try:
            with_client(session, work)
        except DDSError:
            with suppress(DDSError), Catalog(file) as catalog:
                note_earlier_ends(catalog, ends_ms)


def _pays_for_buckets(desk: LedgerSession, standing: ContractStanding) -> bool:
    """Return whether the contract pays for buckets that this home knows."""
    from dds.client.objects.home_terms import all_contents
    from dds.storage.client_state.catalog import Catalog

    if not desk.home.catalog_file.exists():
        return False
    with Catalog(desk.home.catalog_file) as catalog:
        needs, notes = catalog.terms.needs(), [note for note in all_contents(catalog) if note.role.is_of_buckets]
    paying = {item.segment for item in standing.paying}
    return any(
        paying & needs[note.cid].keys() if note.cid in needs else standing.record.class_name.startswith(note.class_name)
        for note in notes
    )


def document(found: ContractStanding, params: Params) -> dict[str, object]:
    """Build a contract's JSON: money in base units, times in epochs, and the end of its paid time also as a date."""
    from dds.protocol.terms import paid_until_ms
    from dds.runtime.dates import iso_text

    return {
        "contract": id_text(found.contract),
        **fields(found.record),
        "epoch": found.epoch,
        "rent_per_epoch": found.rent,
        "prepaid": found.prepaid,
        "escrow_lasts_epochs": found.lasts(params),
        "paid_until": None if found.first_end is None else iso_text(paid_until_ms(params, found.first_end)),
        "renewed_until": None if found.renewed_until is None else iso_text(paid_until_ms(params, found.renewed_until)),
        "endowment": found.endowment,
        "lacks": None if found.outlook is None else found.outlook.lacks,
        "in_grace": sum(item.in_grace for item in found.paying),
        "unnamed": found.unnamed,
        "paying": [fields(item) for item in found.paying],
    }


def describe(found: ContractStanding, params: Params, name: str) -> str:
    """Format the contract, one fact per line. `name` is how commands refer to it."""
    record = found.record
    size = record.rent_bytes if found.unnamed else sum(item.fragment_bytes for item in found.paying)
    pairs = [
        ("contract", id_text(found.contract)),
        ("publisher", account_text(record.publisher)),
        ("class", f"{record.class_name}, any {record.k} of {record.k + record.m}"),
        ("escrow", format_tokens(record.escrow) + _reserved(record)),
        ("term", span_text(record.term_epochs, params)),
        ("price limit", "none" if record.price_max == AMOUNT_MAX else price_text(record.price_max, params)),
        ("renews", _renews(found, name)),
        ("segments", f"{record.segments - found.released:,}{_released(found)}, {human_bytes(size)} of fragments"),
        ("rent", f"{short_tokens(found.rent)} per epoch of {params.epoch_ms / 1000:g} s"),
        ("prepaid", short_tokens(found.prepaid)),
    ]
    if sealed := sum(item.sealed_bytes for item in found.paying):
        pairs.append(("sealed", f"{human_bytes(sealed)} of the fragments"))
    if found.unnamed:
        text = f"{found.unnamed:,} of the segments were stored from another home; their rent is estimated at today's price"
        pairs.append(("other homes", text))
    if (first := found.first_end) is not None:
        left = span_text(first - found.epoch, params)
        pairs.append(("paid until", f"{epoch_date(first, params)}, {left} from now, for the segment that ends first"))
    grace = sum(item.in_grace for item in found.paying)
    if grace:
        pairs.append(("in grace", f"{grace:,} of the segments have expired and are paid from the repair reserve until then"))
    pairs.append(("escrow lasts", _lasts_text(found, params)))
    if record.cancelled_epoch >= 0:
        pairs.append(("cancelled", f"in epoch {record.cancelled_epoch:,}, {epoch_date(record.cancelled_epoch, params)}"))
    return facts(pairs)


def _released(found: ContractStanding) -> str:
    cancelled = sum(item.is_cancelled for item in found.paying)
    counts = (found.released - cancelled, "removed"), (cancelled, "cancelled")
    return "".join(f" (+{count:,} {why})" for count, why in counts if count)


def _reserved(record: Contract) -> str:
    return f", of which {format_tokens(record.reserved)} is reserved for unfinished puts" if record.reserved else ""


def _limit(text: str, params: Params) -> int:
    return AMOUNT_MAX if text.strip().lower() == "none" else parse_price(text, params)


def _limit_text(limit: int, params: Params) -> str:
    return "at the market price" if limit == AMOUNT_MAX else f"at most {price_text(limit, params)}"


def _renews(found: ContractStanding, name: str) -> str:
    """Describe what happens when the terms end, and what to do if that is not enough."""
    record = found.record
    if not record.renews:
        return f"no: content expires at the end of its term. To change that, run: dds contract set {name} --renew"
    if found.outlook is not None and found.price > record.price_max:
        return (
            f"not at today's price of {found.price:,} base units per MiB-epoch; to raise the limit, run: dds contract set "
            f"{name} --price-max PRICE"
        )
    text = "automatically, from the escrow" + (" and then from the endowment" if found.endowment else "")
    if found.uses_budget:
        return f"{text}, and then from the account's renewal budget"
    if found.outlook is None or found.outlook.lacks <= found.endowment or record.cancelled_epoch >= 0:
        return text
    lacks = format_tokens(found.outlook.lacks - found.endowment)
    return f"{text}; renewing everything once needs another {lacks}: dds contract topup {name} AMOUNT"


def _lasts_text(found: ContractStanding, params: Params) -> str:
    from dds.protocol.terms import paid_until_ms
    from dds.runtime.dates import about_date

    epochs = found.lasts(params)
    if epochs is None:
        return "nothing to renew" if found.record.segments else "no rent is due"
    if found.first_end is None and not found.unnamed:
        return "nothing to renew"
    if found.outlook is None:
        return f"{span_text(epochs, params)} more"
    if found.renewed_until is None:
        return "not enough for the next renewal"
    until = about_date(paid_until_ms(params, found.renewed_until), paid_until_ms(params, found.epoch))
    sources = " and ".join(["the endowment"] * bool(found.endowment) + ["the renewal budget"] * found.uses_budget)
    return f"until {until} at today's price" + (f", including {sources}" if sources else "")


def lasting_text(record: Contract, price: int, money: int, params: Params) -> str:
    """Describe how long an amount pays for everything that the contract stores now."""
    from dds.protocol.renewal_forecast import epochs_renewed

    epochs = epochs_renewed(params, record, price, money)
    if epochs is None:
        return "nothing is stored under it yet"
    return f"at today's price this renews the content of contract {record.class_name} for {about_span(epochs, params)}"


def _segment_table(found: ContractStanding, params: Params) -> str:
    head = ("segment", "stripes", "fragments", "rent per epoch", "prepaid", "through epoch", "paid until")
    rows = [
        (
            id_text(item.segment),
            item.stripes,
            human_bytes(item.fragment_bytes),
            Tokens(item.rent),
            Tokens(item.prepaid),
            item.end_epoch - 1,
            epoch_date(item.end_epoch, params)
            + (" (cancelled)" if item.is_cancelled else " (removed)" if item.released else ""),
        )
        for item in found.paying
    ]
    return table(head, rows, right=(1, 2, 3, 4, 5))
