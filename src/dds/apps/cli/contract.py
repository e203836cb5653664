"""`dds contract`: the standing contracts of a publisher, one a class: what they hold, what they cost, how long they last.

Which segments a contract pays for, and what that comes to, is contract_standing.py's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.contract_standing import ContractStanding, standings_of
from dds.apps.cli.ledger_session import Desk, WalletOption, YesOption, confirm, credited, told, with_ledger
from dds.apps.cli.ledger_text import about_span, epoch_date, facts, parse_price, parse_span, price_text, span_text, table
from dds.apps.cli.session import Session, command, command_hint, fields, group
from dds.apps.cli.wallet import positive_tokens
from dds.primitives.errors import InputError
from dds.primitives.ids import id_text
from dds.primitives.money import format_tokens, parse_tokens
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.ledger.params import Params
    from dds.ledger.records import Contract

ContractArgument = Annotated[str, typer.Argument(metavar="CONTRACT", help="A contract's id, or the class of one of your own.")]
AmountArgument = Annotated[str, typer.Argument(metavar="AMOUNT", help="Tokens, for example 12 or 0.25.")]
PriceOption = Annotated[
    str | None,
    typer.Option(
        "--price-max",
        metavar="PRICE",
        help="The most that you pay: base units per MiB-epoch, or '1.5 ECHO' per TiB of fragments and 30 days.",
    ),
]
TermOption = Annotated[
    str | None, typer.Option("--term", metavar="SPAN", help="How long a put is paid for: epochs, or for example 30d.")
]


def app() -> typer.Typer:
    """The `contract` group."""
    made = group("contract", "Your standing contracts: what stored content is paid from.")
    command(made, "list")(list_contracts)
    command(made)(show)
    command(made, "open")(open_contract)
    command(made, "set")(set_contract)
    for run in (topup, withdraw, cancel):
        command(made)(run)
    return made


def list_contracts(session: Session, wallet: WalletOption = None) -> None:
    """Show the wallet's contracts."""

    async def work(desk: Desk) -> tuple[list[ContractStanding], Params]:
        return await standings_of(desk, await desk.contracts(desk.key.public)), await desk.params()

    found, params = with_ledger(session, work, wallet=wallet)
    head = ("class", "k+m", "escrow", "segments", "rent an epoch", "paid until", "escrow lasts", "price limit", "contract")
    rows = [
        (
            item.record.class_name + (" (cancelled)" if item.record.cancelled_epoch >= 0 else ""),
            f"{item.record.k}+{item.record.m}",
            format_tokens(item.record.escrow),
            item.record.segments,
            format_tokens(item.rent),
            epoch_date(item.first_end, params) if item.paying else "-",
            _lasts_text(item, params),
            f"{item.record.price_max:,}",
            id_text(item.contract),
        )
        for item in found
    ]
    text = table(head, rows, right=(2, 3, 4, 7)) if rows else "no contract yet"
    session.result({"contracts": [document(item, params) for item in found]}, text)
    if not rows:
        session.say(f"hint: {command_hint('contract open standard --deposit 1', session)}")


def show(session: Session, contract: ContractArgument, wallet: WalletOption = None) -> None:
    """Show a contract: escrow, term, price limit, segments, rent, and how long the escrow lasts."""

    async def work(desk: Desk) -> tuple[ContractStanding, Params]:
        (standing,) = await standings_of(desk, [await desk.contract(contract)])
        return standing, await desk.params()

    found, params = with_ledger(session, work, wallet=wallet)
    lines = [describe(found, params, contract)]
    if found.paying and session.verbose:
        lines.append(_segment_table(found, params))
    session.result(document(found, params), "\n".join(lines))
    if found.paying and not session.verbose:
        session.say("its segments: --verbose")


def open_contract(
    session: Session,
    class_name: Annotated[str, typer.Argument(metavar="CLASS", help="standard, hot, archive or custom.")] = "standard",
    deposit: Annotated[str, typer.Option("--deposit", metavar="AMOUNT", help="Into its escrow.")] = "0",
    term: TermOption = None,
    price_max: PriceOption = None,
    k: Annotated[int | None, typer.Option("-k", "--k", help="Class custom: data fragments.")] = None,
    m: Annotated[int | None, typer.Option("-m", "--m", help="Class custom: parity fragments.")] = None,
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Open the wallet's contract of a class. Without --term 30 days, without --price-max twice the price now."""
    from dds.erasure.geometry import ARCHIVE_CLASS, ARCHIVES, class_geometry, contract_class
    from dds.ledger.records import contract_id
    from dds.placement.roles import storage_role
    from dds.storage.standing_terms import StandingTerms
    from dds.wire.ledger import OpenContract

    if class_name == ARCHIVE_CLASS and k is None and m is None:
        k, m = ARCHIVES[session.open_home().client_config().archive]
    geometry, units = class_geometry(class_name, k, m), parse_tokens(deposit)

    async def work(desk: Desk) -> None:
        params, chain = await desk.params(), await desk.chain()
        epochs = parse_span(term or "30d", params)
        price = parse_price(price_max, params) if price_max is not None else 2 * chain.lane(storage_role(class_name)).price
        terms = f"{class_name} {geometry}, term {span_text(epochs, params)}, at most {price_text(price, params)}"
        confirm(session, f"open {terms}, with {format_tokens(units)} in escrow?", yes=yes or units == 0)
        name = contract_class(class_name, *geometry)
        done = await desk.send(OpenContract(name, geometry.k, geometry.m, epochs, price, units))
        identifier = contract_id(desk.key.public, name)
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
        bool | None, typer.Option("--renew/--no-renew", help="Whether content is renewed as long as the escrow pays for it.")
    ] = None,
    wallet: WalletOption = None,
) -> None:
    """Change a contract's term, its price limit, or whether it renews; what was put already keeps its term and price."""
    from dds.storage.standing_terms import StandingTerms
    from dds.wire.ledger import SetContract, SetRenewing

    if term is None and price_max is None and renew is None:
        raise InputError("nothing to change", hint="give --term, --price-max, --renew or --no-renew")

    async def work(desk: Desk) -> None:
        identifier, record = await desk.contract(contract)
        params = await desk.params()
        if renew is not None:
            done = await desk.send(SetRenewing(identifier, renew))
            if term is None and price_max is None:
                (found,) = await standings_of(desk, [await desk.contract(contract)])
                text = f"renews: {_renews(found, contract)}"
                if found.paying:
                    when = "escrow lasts" if renew else "the first of it ends"
                    text += f"\n{when}: {_lasts_text(found, params) if renew else epoch_date(found.first_end, params)}"
                told(session, done, text, contract=id_text(identifier), renews=renew)
                return
        epochs = parse_span(term, params) if term is not None else record.term_epochs
        price = parse_price(price_max, params) if price_max is not None else record.price_max
        done = await desk.send(SetContract(identifier, epochs, price))
        if term is not None:
            StandingTerms(session.open_home().terms_dir).note(identifier, epochs)
        text = f"term {span_text(epochs, params)}, at most {price_text(price, params)}"
        told(session, done, text, contract=id_text(identifier), price_max=price, term_epochs=epochs)

    with_ledger(session, work, wallet=wallet)


def topup(
    session: Session, contract: ContractArgument, amount: AmountArgument, wallet: WalletOption = None, yes: YesOption = False
) -> None:
    """Move AMOUNT into a contract's escrow, which renews what is stored under it; any account may."""
    from dds.ledger.rules.rates import RATED
    from dds.placement.roles import storage_role
    from dds.wire.ledger import TopUp

    units = positive_tokens(amount)

    async def work(desk: Desk) -> None:
        identifier, record = await desk.contract(contract)
        if record.publisher != desk.key.public:
            session.say(f"note: this contract is of {id_text(record.publisher)}: only that account can take money out again")
        confirm(session, f"move {format_tokens(units)} into the contract {id_text(identifier)}?", yes=yes)
        done = await desk.send(TopUp(identifier, units))
        (identifier, record), params = await desk.contract(id_text(identifier)), await desk.params()
        escrow = record.escrow
        text = f"{format_tokens(units)} added: {format_tokens(escrow)} in escrow"
        if record.renews:
            price = (await desk.chain()).lane(storage_role(record.class_name)).price
            text += f"; {lasting_text(record, price, escrow - record.reserved, params)}"
        elif desk.client.upgrade.version >= RATED:
            text += f". It renews nothing by itself: dds contract set {contract} --renew"
        told(session, done, text, contract=id_text(identifier), amount=units)

    with_ledger(session, work, wallet=wallet)


def withdraw(session: Session, contract: ContractArgument, amount: AmountArgument, wallet: WalletOption = None) -> None:
    """Take AMOUNT, or 'all', out of a contract's escrow: what pays for nothing yet."""
    from dds.client.pay.left_reservations import left_reservations
    from dds.wire.ledger import CancelReservations, WithdrawEscrow

    asked = None if amount == "all" else positive_tokens(amount)

    async def work(desk: Desk) -> None:
        identifier, record = await desk.contract(contract)
        if record.reserved:  # what interrupted puts left is free once it has expired, if somebody says so
            left = await left_reservations(desk.client, identifier, record, (await desk.chain()).epoch, ())
            for expired in left.expired:
                await desk.send(CancelReservations([expired]))
            identifier, record = await desk.contract(contract)
        units, done = record.withdrawable if asked is None else asked, None
        if units == 0:
            done = await desk.left(lambda body: isinstance(body, WithdrawEscrow) and body.contract == identifier)
            if done is None:
                raise InputError(
                    "nothing in its escrow is free",
                    hint="open reservations keep their part until they end, an endowment's money pays rent only",
                )
            units = credited(done, desk.key.public)
        done = done or await desk.send(WithdrawEscrow(identifier, units))
        told(session, done, f"{format_tokens(units)} taken out", contract=id_text(identifier), amount=units)

    with_ledger(session, work, wallet=wallet)


def cancel(session: Session, contract: ContractArgument, wallet: WalletOption = None, yes: YesOption = False) -> None:
    """End a contract: its content is no longer paid for, nodes drop it; what was paid ahead comes back."""
    from dds.ledger.rules.rates import RATED
    from dds.wire.ledger import BATCH_MAX, CancelContract, Settle

    async def work(desk: Desk) -> None:
        identifier, record = await desk.contract(contract)
        (standing,) = await standings_of(desk, [(identifier, record)])
        confirm(
            session, f"stop paying for {record.segments:,} segments of {id_text(identifier)}? Nodes will drop them", yes=yes
        )
        done = await desk.send(CancelContract(identifier))
        back = sum(event.delta for event in done.events if event.account == record.publisher)
        names = sorted({item.segment for item in standing.paying}) if desk.client.upgrade.version >= RATED else []
        for at in range(0, len(names), BATCH_MAX):  # or what was paid ahead came back at the end of each term only
            settled = await desk.send(Settle(names[at : at + BATCH_MAX]))
            back += sum(event.delta for event in settled.events if event.account == record.publisher)
        text = f"cancelled: {record.segments:,} segments are no longer paid for, {format_tokens(back)} came back"
        told(session, done, text, contract=id_text(identifier), segments=record.segments)

    with_ledger(session, work, wallet=wallet)


def document(found: ContractStanding, params: Params) -> dict[str, object]:
    """A contract for machines; money in base units, times in epochs, and until when all of it is paid for as a date too."""
    from dds.protocol.terms import paid_until_ms
    from dds.runtime.dates import iso_text

    return {
        "contract": id_text(found.contract),
        **fields(found.record),
        "epoch": found.epoch,
        "rent_per_epoch": found.rent,
        "prepaid": found.prepaid,
        "escrow_lasts_epochs": found.lasts(params),
        "paid_until": iso_text(paid_until_ms(params, found.first_end)) if found.paying else None,
        "renewed_until": None if found.renewed_until is None else iso_text(paid_until_ms(params, found.renewed_until)),
        "endowment": found.endowment,
        "lacks": None if found.outlook is None else found.outlook.lacks,
        "in_grace": sum(item.in_grace for item in found.paying),
        "unnamed": found.unnamed,
        "paying": [fields(item) for item in found.paying],
    }


def describe(found: ContractStanding, params: Params, name: str) -> str:
    """The contract, a line a fact. `name`: as commands take it."""
    record = found.record
    size = record.rent_bytes if found.unnamed else sum(item.fragment_bytes for item in found.paying)
    pairs = [
        ("contract", id_text(found.contract)),
        ("publisher", id_text(record.publisher)),
        ("class", f"{record.class_name}, any {record.k} of {record.k + record.m}"),
        ("escrow", format_tokens(record.escrow) + _reserved(record)),
        ("term", span_text(record.term_epochs, params)),
        ("price limit", price_text(record.price_max, params)),
        ("renews", _renews(found, name)),
        ("segments", f"{record.segments:,}, {human_bytes(size)} of fragments"),
        ("rent", f"{format_tokens(found.rent)} an epoch of {params.epoch_ms / 1000:g} s"),
        ("prepaid", format_tokens(found.prepaid)),
    ]
    if sealed := sum(item.sealed_bytes for item in found.paying):
        pairs.append(("sealed", f"{human_bytes(sealed)} of the fragments"))
    if found.unnamed:
        text = f"{found.unnamed:,} of the segments: they were stored from another home, and are counted at today's price"
        pairs.append(("not known here", text))
    if found.paying:
        first = found.first_end
        left = span_text(first - found.epoch, params)
        pairs.append(("paid until", f"{epoch_date(first, params)}, {left} from now: the first segment to end"))
    grace = sum(item.in_grace for item in found.paying)
    if grace:
        pairs.append(
            ("in grace", f"{grace:,} of the segments: their term is over, and the repair reserve keeps them until then")
        )
    pairs.append(("escrow lasts", _lasts_text(found, params)))
    if record.cancelled_epoch >= 0:
        pairs.append(("cancelled", f"in epoch {record.cancelled_epoch:,}, {epoch_date(record.cancelled_epoch, params)}"))
    return facts(pairs)


def _reserved(record: Contract) -> str:
    return f", {format_tokens(record.reserved)} of it for puts that are under way" if record.reserved else ""


def _renews(found: ContractStanding, name: str) -> str:
    """What happens when terms are over, and what helps where that is not enough."""
    record = found.record
    if not record.renews:
        return f"no: what is stored ends with its term. To change that: dds contract set {name} --renew"
    if found.outlook is not None and found.price > record.price_max:
        return f"not at today's price, {found.price:,} per MiB-epoch: dds contract set {name} --price-max PRICE allows more"
    text = "by itself, as long as the escrow pays" + (", and then the endowment" if found.endowment else "")
    if found.outlook is None or found.outlook.lacks <= found.endowment or record.cancelled_epoch >= 0:
        return text
    lacks = format_tokens(found.outlook.lacks - found.endowment)
    return f"{text}; {lacks} are lacking for one more term of everything: dds contract topup {name} AMOUNT"


def _lasts_text(found: ContractStanding, params: Params) -> str:
    from dds.protocol.terms import paid_until_ms
    from dds.runtime.dates import about_date

    epochs = found.lasts(params)
    if epochs is None:
        return "pays for nothing now"
    if found.outlook is None:
        return f"{span_text(epochs, params)} more"
    if found.renewed_until is None:
        return "not for what ends next"
    until = about_date(paid_until_ms(params, found.renewed_until), paid_until_ms(params, found.epoch))
    return f"to {until} at today's price" + (", with its endowment" if found.endowment else "")


def lasting_text(record: Contract, price: int, money: int, params: Params) -> str:
    """What so much money means for everything that a contract pays for now."""
    from dds.protocol.outlook import epochs_renewed

    epochs = epochs_renewed(params, record, price, money)
    if epochs is None:
        return "nothing is stored under it yet"
    return f"at today's price that renews everything under it for {about_span(epochs, params)}"


def _segment_table(found: ContractStanding, params: Params) -> str:
    head = ("segment", "stripes", "fragments", "rent an epoch", "prepaid", "through epoch", "paid until")
    rows = [
        (
            id_text(item.segment),
            item.stripes,
            human_bytes(item.fragment_bytes),
            format_tokens(item.rent),
            format_tokens(item.prepaid),
            item.end_epoch - 1,
            epoch_date(item.end_epoch, params),
        )
        for item in found.paying
    ]
    return table(head, rows, right=(1, 2, 3, 4, 5))
