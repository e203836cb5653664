"""`dds renew`: extend the paid term of objects."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.asking import ask_yes
from dds.apps.cli.common.ends_notice import contents_text
from dds.apps.cli.common.links import typed_names
from dds.apps.cli.common.node_home import daemon_start_hint
from dds.apps.cli.common.session import Session, command, command_hint, fields, with_client
from dds.apps.cli.content.auto_renew import keep_by_budget, set_auto_renewal
from dds.apps.cli.content.own_contents import (
    ContentsArgument,
    given_names,
    own_and_foreign,
    own_contents,
    with_buckets,
    with_sites,
)
from dds.client import name_uses
from dds.client.named_links import find_address, find_name
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError
from dds.primitives.money import short_tokens
from dds.primitives.text import counted, printable

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from dds.client.objects.renewal import RenewalOffer, RenewalResult, Renewed
    from dds.client.session import ClientSession
    from dds.primitives.cid import CID

SHARED: Final = "others also pay for some of it: you prepay the full rent, and their part is refunded"


def register(app: typer.Typer) -> None:
    command(app)(renew)


def renew(
    session: Session,
    contents: ContentsArgument = None,
    everything: Annotated[
        bool, typer.Option("--all", help="Select every object stored from this home, except shares.")
    ] = False,
    term: Annotated[
        str,
        typer.Option(metavar="TERM", help="How much time to add, such as 30d, 18 months or 5y. [default: 30d]"),
    ] = "",
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quote without asking.")] = False,
    keep: Annotated[
        bool | None,
        typer.Option(
            "--keep/--no-keep",
            help="Keep these objects renewed: turns the renewal budget on if it is off. Pays nothing now.",
        ),
    ] = None,
    auto: Annotated[
        str | None,
        typer.Option(
            metavar="AMOUNT|on|off",
            help="Keep everything renewed from your account, for at most AMOUNT tokens per month, or with 'on' for whatever "
            "it costs, which is the default. Renewals continue while you are offline.",
        ),
    ] = None,
) -> None:
    """Extend the paid term of objects.

    The time is added to each object's current end date. You can also renew another publisher's object by its ContentID, or
    site by its address; it is then listed in this home. A site stands for its address and its live version, and
    another name for all its versions.
    """
    if auto is not None:
        if contents or term or keep is not None:
            raise InputError("--auto applies to all objects", hint="leave out the objects, --term and --keep")
        set_auto_renewal(session, auto)
        return
    if everything == bool(contents):
        raise InputError("give either the objects to renew or --all", hint="list your objects with: dds list")
    if keep is not None and any(map(find_name, contents or ())):
        raise InputError("--keep marks single objects, and a site has several", hint="keep sites with: dds renew --auto AMOUNT")
    contents = typed_names(session, contents, name_uses.ALL_OBJECTS)
    if contents and keep is None:
        contents = with_sites(session, with_buckets(session, contents))
    addresses = [address for text in contents or () if (address := find_address(text))]
    contents = [text for text in contents or () if not find_address(text)]
    if everything or keep is not None:
        chosen = _without_shares(session, own_contents(session, contents, everything=everything), are_named=not everything)
    else:
        own, others = own_and_foreign(session, contents)
        chosen = [*own, *others]
    if not chosen and not addresses:
        session.result({"contents": []}, "nothing has been stored from this home")
        return
    if keep is False:
        _require_all_names(session, contents)
    if keep is not None:
        _keep(session, chosen, term, keep=keep)
        return
    confirm = quote_prompt(session, "Renew?", accept=yes)

    async def work(client: ClientSession) -> tuple[RenewalResult, dict[CID, str]]:
        from dds.apps.cli.content.put import dates_to_show
        from dds.client.sites.by_address import renew_with_sites

        done = await renew_with_sites(client, chosen, addresses, term, confirm, set(chosen if everything else ()))
        return done, await dates_to_show(session, client, done.ends_ms)

    result, dates = with_client(session, work)
    failed = [row for row in result.contents if row.problem is not None]
    lines = Counter(result_line(row, until=dates.get(row.content, "")) for row in result.contents)  # versions look alike
    session.result(fields(result), "\n".join(line + f" [{count:,} objects]" * (count > 1) for line, count in lines.items()))
    session.say(summary(result))
    if any(row.repeated for row in result.contents):
        session.say("The interrupted renewal completed and was paid once. Run the command again to extend the term further.")
    if failed:
        raise typer.Exit(1)


def _without_shares(session: Session, chosen: Sequence[CID], *, are_named: bool) -> list[CID]:
    """A share lasts longer only if its owner names it, and gives the term."""
    from dds.client.objects.shares import shares_of
    from dds.storage.client_state.catalog import Catalog

    if not chosen:
        return []
    with Catalog(session.open_home().catalog_file) as catalog:
        shares = {note.cid for note in shares_of(catalog)}.intersection(chosen)
    if shares and are_named:
        hint = command_hint(f"renew {cid_text(min(shares))} --term TERM", session)
        raise InputError("a share is never renewed automatically", hint=f"to extend it, run: {hint}")
    return [cid for cid in chosen if cid not in shares]


def _require_all_names(session: Session, named: Sequence[str]) -> None:
    """The names of an object share its mark, so one name must not clear it for the others."""
    from dds.storage.client_state.catalog import Catalog

    given = given_names(session, named)
    with Catalog(session.open_home().catalog_file) as catalog:
        for content in catalog.care.kept(given):
            if others := {each.name for each in catalog.references(content)} - given[content]:
                raise InputError(
                    f"the same content is also kept as {printable(min(others))}, so nothing was changed",
                    hint=f"for all its names, run: {command_hint(f'renew --no-keep {cid_text(content)}', session)}",
                )


def _keep(session: Session, chosen: Sequence[CID], term: str, *, keep: bool) -> None:
    """Mark the objects for renewal and set the budget. `term` is the text that the user typed, or the default."""
    from dds.client.objects.dependencies import Dependencies
    from dds.client.objects.renewal import TERM
    from dds.primitives.amounts import parse_epochs
    from dds.runtime import processes
    from dds.storage.client_state.catalog import Catalog

    home = session.open_home()
    if not home.client_config().ledger:
        raise InputError("this network is free, so content has no term to renew")
    parse_epochs(term or TERM, 1)  # fail with a hint now, rather than later in the daemon
    with Catalog(home.catalog_file) as catalog:
        is_logged = any(map(catalog.posts.get, chosen))
    if keep and is_logged:
        with_client(session, lambda client: client.pack(chosen))
    with Catalog(home.catalog_file) as catalog:
        catalog.check_writable()
        if keep:
            needed = [note.cid for note in Dependencies.needed_by(catalog, chosen) if not note.holds_catalog]
            catalog.care.keep([*needed, *chosen], term or TERM)
        else:
            catalog.care.keep_no_more(chosen)
        notes = [note for cid in chosen if (note := catalog.content(cid)) is not None]
    rows = [{"content": note.cid, "name": note.name, "kept_term": (term or TERM) if keep else None} for note in notes]
    is_budgeted = keep_by_budget(session, keep=keep)
    what = f"automatic renewal is on, {term or TERM} at a time" if keep else "automatic renewal is off"
    if is_budgeted:
        what = "automatic renewal is on" if keep else "no longer marked"
    session.result({"contents": rows}, "\n".join(dict.fromkeys(f"{printable(note.name)}: {what}" for note in notes)))
    if keep and not is_budgeted and not processes.find([home.node.root]):
        session.say(f"automatic renewal needs the daemon, which is not running; start it with: {daemon_start_hint(session)}")


def quote_prompt(session: Session, question: str, *, accept: bool) -> Callable[[RenewalOffer], bool]:
    """Show the quote on standard error. As for a put, it is accepted by --yes, the home's setting, or at the terminal."""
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
    from dds.primitives.amounts import duration_text

    count = sum(row.problem is None for row in offer.contents)
    shares = any(row.beside for row in offer.contents if row.problem is None)
    needed = f"{short_tokens(offer.for_dependencies)} of it keeps your catalog, addresses or logs for as long"
    whole = f"this also extends the data that is stored with it, which belongs to {counted(offer.sharing, 'other object')}"
    return [
        f"quote: at most {short_tokens(offer.total, up=True)} to extend {contents_text(count)} by "
        f"{duration_text(offer.term_ms)}",
        f"       rent {short_tokens(offer.rent)}, fee {short_tokens(offer.fee)}, repair reserve "
        f"{short_tokens(offer.reserve)} (refunded if unused)",
        *([f"       {needed}"] if offer.for_dependencies else []),
        *([f"       {SHARED}"] * shares),
        *([f"       {whole}"] if offer.sharing else []),
        *([f"note: {offer.shortens_others}"] if offer.shortens_others else []),
    ]


def result_line(row: Renewed, done: str = "renewed", until: str = "") -> str:
    from dds.client.objects.stored_until import at_least_text
    from dds.runtime.dates import date_text

    name = printable(row.name)
    if row.problem is not None:
        return f"{name}: NOT {done}: {row.problem}" + (f" ({row.hint})" if row.hint else "")
    assert row.after_ms is not None
    before = "" if row.before_ms is None else f" ({'others pay until' if row.beside else 'was'} {date_text(row.before_ms)})"
    alone = ", regardless of other payers" if row.beside else ""
    return f"{name}: stored until {until or at_least_text(row.after_ms)}{alone}{before}" + (
        "; it now appears in 'dds list'" if row.adopted else ""
    )


def summary(result: RenewalResult) -> str:

    done = sum(row.problem is None for row in result.contents)
    left = len(result.contents) - done
    spent = short_tokens(result.rent + result.fee + result.reserve)
    return f"{contents_text(done)} renewed for {spent}" + (f"; {left:,} failed (see above)" if left else "")
