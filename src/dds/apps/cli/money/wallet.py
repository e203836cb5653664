"""`dds wallet`: this home's accounts, their balances, and transfers. Keys are never printed."""

from __future__ import annotations

import sys
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.further_keys import sync_further_keys
from dds.apps.cli.common.ledger_session import (
    IDENTITY,
    UNSEEN,
    LedgerSession,
    UnaskedOption,
    WalletOption,
    YesOption,
    confirm,
    credited,
    told,
    wallet_file,
    wallet_key,
    wallets,
    with_ledger,
)
from dds.apps.cli.common.ledger_text import epoch_date, facts, table
from dds.apps.cli.common.session import Session, command, command_hint, fields, group, plain
from dds.apps.cli.money.notice import notice
from dds.primitives.errors import InputError, LedgerRefused
from dds.primitives.ids import account_text, id_text
from dds.primitives.money import SYMBOL, format_tokens, parse_tokens
from dds.primitives.text import counted

if TYPE_CHECKING:
    from dds.client.objects.sponsoring import ReadSponsorship


@dataclass(frozen=True, slots=True)
class Holdings:
    """What an account has, in base units, by where it is."""

    account: bytes
    exists: bool  # the ledger knows the account
    balance: int
    nonce: int
    escrow: int  # of its contracts
    deposit: int  # for retrieval
    deposit_leaving: int
    bond: int
    unbonding: int
    pools: int  # of its nodes, free and locked
    refunds_held: int = 0  # for a working key's notice period
    tiering_budget: int = 0  # not in the total
    sponsorships: tuple[ReadSponsorship, ...] = ()  # sponsored reads; not in the total

    @property
    def total(self) -> int:
        staked = self.bond + self.unbonding + self.pools
        return self.balance + self.escrow + self.refunds_held + self.deposit + self.deposit_leaving + staked


def app() -> typer.Typer:
    """The `wallet` group."""
    made = group("wallet", "Manage accounts, check balances and send tokens.")
    for run in (new, show, send, deposit, withdraw, grant, notice):
        command(made)(run)
    command(made, "list")(list_wallets)
    return made


def new(session: Session, wallet: WalletOption = None) -> None:
    """Create a wallet and print its account.

    Without --wallet, creates the home's identity. An existing key is never overwritten.
    """
    from dds.storage.homes.home import private_directory
    from dds.storage.homes.keyfile import create_key

    home = session.open_home(create=True)
    path = home.identity_file if wallet is None else wallet_file(home, wallet)
    if path.exists():
        name = "this home's identity" if wallet is None else f"the wallet {wallet!r}"
        raise InputError(f"{name} already exists: {path}", hint="choose another name with --wallet NAME")
    private_directory(path.parent)
    key = create_key(path)
    checked = account_text(key.public)
    data = {"account": key.public, "account_checked": checked, "file": str(path)}
    session.result(data, checked)
    if sync_further_keys(session):
        session.say(f"your key backup covers this wallet; anyone with {path} can spend its tokens")
    else:
        session.say(f"back up {path}: anyone with this file can spend the tokens, and without it they are lost")


def list_wallets(session: Session) -> None:
    """List this home's wallets and their accounts.

    For wallets that hold the gift of an invitation, it asks the ledger whether the gift has been claimed.
    """
    home = session.open_home()
    found = [(IDENTITY, wallet_key(home, None).public)] if home.identity_file.exists() else []
    found += [(name, wallet_key(home, name).public) for name in wallets(home)]
    from dds.apps.cli.money.gifts import gift_balances, gift_name, gift_text

    gifts = gift_balances(session, {name: account for name, account in found if name == gift_name(account)})
    rows = [(name, account_text(account), gift_text(gifts[name]) if name in gifts else "") for name, account in found]
    listed = [
        {
            "name": name,
            "account": account,
            "account_checked": account_text(account),
            "gift": name in gifts,
            "unclaimed": gifts.get(name),
        }
        for name, account in found
    ]
    session.result(
        {"wallets": listed}, table(("wallet", "account", "gift" if gifts else ""), rows) if rows else "no wallet yet"
    )
    if unclaimed := next((name for name, amount in gifts.items() if amount), None):
        amount = format_tokens(gifts[unclaimed] or 0).removesuffix(f" {SYMBOL}")
        session.say(
            f"to take a gift back, run: {command_hint(f'wallet send {IDENTITY} {amount} --wallet {unclaimed}', session)}"
        )
    if not rows:
        session.say(f"hint: {command_hint('wallet new', session)}")


def show(
    session: Session,
    account: Annotated[
        str | None, typer.Argument(metavar="ACCOUNT", help="Account or wallet to show. [default: your own]")
    ] = None,
    wallet: WalletOption = None,
) -> None:
    """Show an account's balance, escrow, deposit and stake."""

    async def work(desk: LedgerSession) -> Holdings:
        from dds.client.objects.sponsoring import sponsorships
        from dds.client.revoked import revocation_note
        from dds.ledger.records import MOVE_BUDGETS

        if note := await revocation_note(desk.home, desk.client):
            session.say(f"warning: {note}")
        found = await holdings(desk, desk.key.public if account is None else desk.account(account))
        budget, sponsored = await desk.client.find(MOVE_BUDGETS, found.account), await sponsorships(desk.client, found.account)
        return replace(found, tiering_budget=budget.pool if budget else 0, sponsorships=tuple(sponsored))

    found = with_ledger(session, work, wallet=wallet)
    session.result({**fields(found), "total": found.total, "account_checked": account_text(found.account)}, describe(found))
    if found.tiering_budget:
        session.say(f"the tiering budget is not in the total; to take it back, run: {command_hint('tier auto --off', session)}")
    if found.sponsorships:
        stop = command_hint("sponsor CONTENTID --stop", session)
        session.say(f"sponsorships are not in the total; to take the rest of one back, run: {stop}")
    if not found.exists:
        session.say("the ledger does not know this account yet; it is created by the first transfer to it")


def send(
    session: Session,
    to: Annotated[str, typer.Argument(metavar="TO", help="The recipient: an account, or a wallet of this home.")],
    amount: Annotated[str, typer.Argument(metavar="AMOUNT", help="Amount in ECHO, for example 12 or 0.25.")],
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Send tokens to another account.

    A transfer cannot be undone. So with --yes, an account that is new to the ledger needs its check digits.
    """
    from dds.ledger.records import ACCOUNTS
    from dds.wire.ledger import Transfer

    units = positive_tokens(amount)

    async def work(desk: LedgerSession) -> None:
        is_asked = not (yes or session.json) and sys.stdin.isatty()
        target = desk.account(to) if is_asked else await desk.recipient(to)
        if target == desk.key.public:
            raise InputError("the sender and the recipient are the same account")
        is_new = await desk.client.find(ACCOUNTS, target) is None
        question = f"Send {format_tokens(units)} from {account_text(desk.key.public)} to {account_text(target)}?"
        if is_new and await desk.is_unseen(to, target):
            question = f"The ledger has never seen the account {id_text(target)}: {UNSEEN}. Send {format_tokens(units)} to it?"
        await desk.warn_of_draining(units)
        confirm(session, question, yes=yes)
        done = await desk.send(Transfer(target, units))
        data = {"to": id_text(target), "amount": units, "to_unseen": is_new}
        told(session, done, f"sent {format_tokens(units)} to {account_text(target)}", **data)

    with_ledger(session, work, wallet=wallet)


def deposit(
    session: Session,
    amount: Annotated[str, typer.Argument(metavar="AMOUNT", help="Amount in ECHO, for example 12 or 0.25.")],
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Add tokens to the deposit that pays for downloads.

    Get them back with 'dds wallet withdraw'.
    """
    from dds.wire.ledger import Deposit

    units = positive_tokens(amount)

    async def work(desk: LedgerSession) -> None:
        await desk.warn_of_draining(units)
        confirm(session, f"Move {format_tokens(units)} from {account_text(desk.key.public)} into its deposit?", yes=yes)
        done = await desk.send(Deposit(units))
        told(session, done, f"deposited {format_tokens(units)}", amount=units)

    with_ledger(session, work, wallet=wallet)


def withdraw(
    session: Session,
    amount: Annotated[
        str | None,
        typer.Argument(
            metavar="AMOUNT", help="Amount in ECHO to request. [default: collect an earlier request, or request everything]"
        ),
    ] = None,
    wallet: WalletOption = None,
    yes: UnaskedOption = False,
) -> None:
    """Withdraw tokens from the download deposit.

    Run it once to request the withdrawal, and again after the waiting period to collect it. Nodes can redeem outstanding
    vouchers in between.
    """
    from dds.ledger.records import DEPOSITS, DepositEntry
    from dds.wire.ledger import RequestWithdrawal, Withdraw

    units = None if amount is None else positive_tokens(amount)

    async def work(desk: LedgerSession) -> None:
        if units is None and (
            done := await desk.left(lambda body: isinstance(body, Withdraw))
        ):  # finish it; do not start the next step
            taken = credited(done, desk.key.public)
            told(session, done, f"withdrew {format_tokens(taken)}", taken=taken)
            return
        found = await desk.client.find(DEPOSITS, desk.key.public) or DepositEntry()
        if units is None and found.leaving:
            try:  # let the ledger decide whether it is due: an idle ledger's last block may be many epochs old
                done = await desk.send(Withdraw())
            except LedgerRefused as refusal:
                if refusal.refusal != "too-early":
                    raise
            else:
                told(session, done, f"withdrew {format_tokens(found.leaving)}", taken=found.leaving)
                return
        asked = found.amount if units is None else units
        if not asked and found.leaving:
            due = epoch_date(found.release_epoch, await desk.params())
            raise InputError(
                f"a withdrawal of {format_tokens(found.leaving)} is pending until {due}",
                hint="run the same command again then",
            )
        if not asked:
            raise InputError("there is no deposit to withdraw", hint="see: dds wallet show")
        done = await desk.send(RequestWithdrawal(asked))
        release = (await desk.client.find(DEPOSITS, desk.key.public) or DepositEntry()).release_epoch
        again = command_hint("wallet withdraw", session)
        text = f"requested {format_tokens(asked)}; collect it after {epoch_date(release, await desk.params())} with: {again}"
        told(session, done, text, asked=asked, release_epoch=release)

    with_ledger(session, work, wallet=wallet)


def grant(
    session: Session,
    to: Annotated[
        str, typer.Argument(metavar="READER", help="The reader's account, as shown by 'dds wallet list' in the reader's home.")
    ],
    amount: Annotated[str, typer.Argument(metavar="AMOUNT", help="Spending limit in ECHO for all downloads under this grant.")],
    out: Annotated[Path, typer.Option("--out", "-o", metavar="FILE", help="File to write the grant to.")],
    epochs: Annotated[
        int, typer.Option("--epochs", min=1, help="For how many epochs, usually hours, the grant is valid.")
    ] = 720,
    wallet: WalletOption = None,
) -> None:
    """Let another account download at your expense.

    Writes a signed grant. READER's downloads are paid from this wallet's deposit, up to AMOUNT. Signing moves no tokens.
    """
    import os

    from dds.primitives.ids import ID_BYTES
    from dds.storage.disk.fileops import write_atomic
    from dds.wire.vouchers import ANY_NODE, GRANT_VERSION, Grant, sign_grant

    units = positive_tokens(amount)
    if os.path.lexists(out):
        raise InputError(f"{out} already exists", hint="choose another file with -o")

    async def work(desk: LedgerSession) -> tuple[Grant, str]:
        last = (await desk.chain()).epoch + epochs
        network, *_ = await desk.client.signed_networks()
        made = Grant(GRANT_VERSION, network, desk.key.public, desk.account(to), units, ANY_NODE, last, os.urandom(ID_BYTES))
        return made, epoch_date(last + 1, await desk.params())

    made, until = with_ledger(session, work, wallet=wallet)
    write_atomic(out, sign_grant(wallet_key(session.open_home(), wallet), made))
    data = {
        "file": str(out),
        "sponsor": made.sponsor,
        "reader": made.grantee,
        "amount": units,
        "expires_epoch": made.expires_epoch,
    }
    session.result(plain(data), f"{out}: {format_tokens(units)} for {account_text(made.grantee)}, until {until}")
    session.say(f"the reader uses it with: dds get CONTENTID --grant {out}")


def positive_tokens(text: str) -> int:
    """
    Raises:
        InputError: the amount is invalid or zero.
    """
    units = parse_tokens(text)
    if units == 0:
        raise InputError("the amount must be greater than zero", hint="write it like 12 or 0.25")
    return units


async def holdings(desk: LedgerSession, account: bytes) -> Holdings:
    """Read everything that the ledger holds for this account."""
    from dds.ledger.records import ACCOUNTS, CONTRACTS, DEPOSITS, HELD_REFUNDS, NODES, OPERATORS, number_key

    client = desk.client
    entry, deposit, operator = (
        await client.find(ACCOUNTS, account),
        await client.find(DEPOSITS, account),
        await client.find(OPERATORS, await desk.staker(account)),
    )
    held = await client.find(HELD_REFUNDS, account)
    contracts = await desk.find_many(CONTRACTS, await desk.contract_ids(account))
    nodes = await desk.find_many(NODES, [number_key(number) for number in (operator.nodes if operator else ())])
    return Holdings(
        account=account,
        exists=entry is not None,
        balance=entry.balance if entry else 0,
        nonce=entry.nonce if entry else 0,
        escrow=sum(contract.escrow for contract in contracts if contract and contract.publisher == account),
        deposit=deposit.amount if deposit else 0,
        deposit_leaving=deposit.leaving if deposit else 0,
        bond=operator.bond if operator else 0,
        unbonding=sum(part.amount for part in operator.unbonding) if operator else 0,
        pools=sum(node.pool_free + node.pool_locked for node in nodes if node),
        refunds_held=held.total if held else 0,
    )


def describe(found: Holdings) -> str:
    """The account, its balance, and its other holdings that are not zero. Amounts are exact, so they can be typed back."""
    purses = (
        ("in contracts", found.escrow),
        ("refunds to come", found.refunds_held),
        ("in deposit", found.deposit),
        ("withdrawing", found.deposit_leaving),
        ("bond", found.bond),
        ("unbonding", found.unbonding),
        ("collateral", found.pools),
    )
    elsewhere = [(name, format_tokens(amount)) for name, amount in purses if amount]
    pairs = [("account", account_text(found.account)), ("balance", format_tokens(found.balance)), *elsewhere]
    if elsewhere:
        pairs.append(("total", format_tokens(found.total)))
    if found.tiering_budget:
        pairs.append(("tiering budget", format_tokens(found.tiering_budget)))
    pairs += [
        ("sponsoring", f"{format_tokens(each.left)} left for {each.content} ({each.state})") for each in found.sponsorships
    ]
    return facts([*pairs, ("sent", counted(found.nonce, "transaction"))])
