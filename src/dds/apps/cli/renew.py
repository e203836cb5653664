"""`dds renew`: pay for contents of this home longer."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.asking import ask_yes
from dds.apps.cli.ends_notice import contents_text
from dds.apps.cli.own_contents import ContentsArgument, foreign_contents, own_contents
from dds.apps.cli.session import Session, command, command_hint, fields, printable, with_client
from dds.primitives.errors import InputError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from dds.client.client import Client
    from dds.client.pay.renewal import RenewalOffer, RenewalResult, Renewed
    from dds.primitives.cid import CID


SHARED: Final = (
    "others pay for some of it: you pay beside them from now on, in advance as if alone; what they carry of that comes back"
)


def register(app: typer.Typer) -> None:
    command(app)(renew)


def renew(
    session: Session,
    contents: ContentsArgument = None,
    everything: Annotated[bool, typer.Option("--all", help="Everything that this home has put.")] = False,
    term: Annotated[
        str, typer.Option(metavar="TERM", help="How much longer: 30d, 18 months, 5y, or a number of epochs. [default: 30d]")
    ] = "",
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quote without being asked.")] = False,
    keep: Annotated[
        bool | None,
        typer.Option(
            "--keep/--no-keep",
            help="Pay nothing now: this home's daemon renews them by itself from now on, --term at a time, or no more.",
        ),
    ] = None,
) -> None:
    """Pay for contents longer: each from its present end, so renewing twice is twice as long. What others have published can be
    renewed by its ContentID: this home keeps it from then on."""
    if everything == bool(contents):
        raise InputError("name what is to be renewed, or say --all", hint="dds list shows what there is")
    others = {} if keep is not None else foreign_contents(session, contents or [])
    own = [text for text in contents or [] if text not in others]
    chosen = [*(own_contents(session, own, everything=everything) if own or everything else []), *others.values()]
    if not chosen:
        session.result({"contents": []}, "this home has put nothing")
        return
    if keep is not None:
        _keep(session, chosen, term, keep=keep)
        return
    confirm = quote_prompt(session, "Renew?", accept=yes)

    async def work(client: Client) -> RenewalResult:
        return await client.renew(chosen, term, confirm=confirm, adopt=True)

    result = with_client(session, work)
    failed = [row for row in result.contents if row.problem is not None]
    session.result(fields(result), "\n".join(result_line(row) for row in result.contents))
    session.say(summary(result))
    if any(row.repeated for row in result.contents):
        session.say("this ends what a renewal began that was cut off: it is paid once; the same command again pays for longer")
    if failed:
        raise typer.Exit(1)


def _keep(session: Session, chosen: Sequence[CID], term: str, *, keep: bool) -> None:
    """Note what the home's daemon is to renew (client/pay/keeping.py); `term` as it was written, or the usual one."""
    from dds.client.pay.renewal import TERM
    from dds.primitives.amounts import parse_epochs
    from dds.runtime import processes
    from dds.storage.catalog import Catalog

    home = session.open_home()
    if not home.client_config().ledger:
        raise InputError("nobody pays on this network: content has no term")
    parse_epochs(term or TERM, 1)  # fails with its hint now, and not when somebody sleeps
    with Catalog(home.catalog_file) as catalog:
        catalog.check_writable()
        if keep:
            catalog.care.keep(chosen, term or TERM)
        else:
            catalog.care.keep_no_more(chosen)
        notes = [note for cid in chosen if (note := catalog.content(cid)) is not None]
    rows = [{"content": note.cid, "name": note.name, "kept_term": (term or TERM) if keep else None} for note in notes]
    what = f"renewed by itself, {term or TERM} at a time" if keep else "not renewed by itself any more"
    session.result({"contents": rows}, "\n".join(f"{printable(note.name)}: {what}" for note in notes))
    if keep and not processes.find([home.node.root]):
        session.say(f"the home's daemon does it, and does not run: {command_hint('daemon start', session)}")


def quote_prompt(session: Session, question: str, *, accept: bool) -> Callable[[RenewalOffer], bool]:
    """Shows the quote on standard error; accepted as a put's is: by --yes, the home's own setting, or at the terminal."""
    import sys

    accept = accept or session.open_home().client_config().accept_quotes

    def confirm(offer: RenewalOffer) -> bool:
        for line in quote_lines(offer):
            session.say(line)
        if accept:
            return True
        return not session.json and sys.stdin.isatty() and ask_yes(question)

    return confirm


def quote_lines(offer: RenewalOffer) -> list[str]:
    from dds.apps.cli.ledger_text import duration_text
    from dds.primitives.money import format_tokens

    count = sum(row.problem is None for row in offer.contents)
    shares = any(row.adopted or row.beside for row in offer.contents if row.problem is None)
    return [
        f"quote: at most {format_tokens(offer.total)} for {contents_text(count)}, {duration_text(offer.term_ms)} longer",
        f"       rent {format_tokens(offer.rent)}, fee {format_tokens(offer.fee)}, "
        f"repair reserve {format_tokens(offer.reserve)} (comes back if unused)",
        f"       from escrow {format_tokens(offer.total - offer.deposit)}, from your account {format_tokens(offer.deposit)}",
        *([f"       {SHARED}"] * shares),
    ]


def result_line(row: Renewed, done: str = "renewed") -> str:
    from dds.runtime.dates import date_text

    name = printable(row.name)
    if row.problem is not None:
        return f"{name}: NOT {done}: {row.problem}" + (f" ({row.hint})" if row.hint else "")
    assert row.after_ms is not None
    before = "" if row.before_ms is None else f" ({'others' if row.beside else 'before'}: {date_text(row.before_ms)})"
    if row.adopted or row.beside:
        kept = f"{name}: kept by you until {date_text(row.after_ms)}, whoever else pays{before}"
        return kept + ("; dds list shows it from now on" if row.adopted else "")
    return f"{name}: paid until {date_text(row.after_ms)}{before}"


def summary(result: RenewalResult) -> str:
    from dds.primitives.money import format_tokens

    done = sum(row.problem is None for row in result.contents)
    left = len(result.contents) - done
    spent = format_tokens(result.rent + result.fee + result.reserve)
    return f"{contents_text(done)} renewed for {spent}" + (f"; {left:,} could not be: see above" if left else "")
