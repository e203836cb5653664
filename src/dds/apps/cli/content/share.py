"""`dds share`: make a link that opens one file or folder; the link alone goes to standard output."""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.asking import ask_yes
from dds.apps.cli.common.links import AT_HELP, find_link, pointing_to_versions, span_of, typed_name
from dds.apps.cli.common.read_prompt import read_prompt
from dds.apps.cli.common.session import Session, command, command_hint, fields, progress_on, with_client
from dds.apps.cli.content.put import (
    BACKUP_ADVICE,
    DegradedOption,
    MaxPriceOption,
    TermOption,
    parse_price_max,
    puts_until,
    summary,
    with_consent,
)
from dds.client import name_uses
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.session import ClientSession
    from dds.client.sharing import Share


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(share)


def share(
    session: Session,
    content: Annotated[
        str | None,
        typer.Argument(
            metavar="NAME[/PATH]", help="A stored file or folder: its ./path, or below a name, a ContentID or a link."
        ),
    ] = None,
    at: Annotated[str | None, typer.Option("--at", metavar="TIME", help=AT_HELP)] = None,
    term: TermOption = "",
    max_price: MaxPriceOption = "",
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quotes without asking.")] = False,
    allow_degraded: DegradedOption = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print only the link and errors.")] = False,
    listing: Annotated[
        bool, typer.Option("--list", help="List your shares with their links: all, or those of NAME[/PATH].")
    ] = False,
) -> None:
    """Print a link that opens only one file or folder of private content.

    It reads that part from the network and stores a copy under a new key, which ends with its term and is never
    renewed automatically. Each run makes another copy, which 'dds rm' takes offline sooner. Changing or erasing the
    original does not affect it.

    If the local copy differs from the newest version, it asks. --yes does not answer that; --at states the version.
    """
    session = replace(session, quiet=quiet)
    if listing:
        if session.given & {"term", "max_price", "at"}:
            raise InputError("--list takes none of the options for a new share", hint="dds share --list [NAME]")
        _list(session, content or "")
        return
    if not content:
        raise InputError("nothing to share was given", hint="dds share NAME/PATH; to see your shares: dds share --list")
    price_max = parse_price_max(max_price)
    typed, content = content, typed_name(session, content, name_uses.SHARE, at)
    link = find_link(session, content, at=at)
    allow_degraded, confirm = with_consent(session, yes=yes, allow_degraded=allow_degraded, question="Share it?")

    def confirm_difference(text: str) -> bool:
        return not session.json and sys.stdin.isatty() and ask_yes(f"{text}. Share the stored version?")

    async def work(client: ClientSession) -> None:
        from dds.client import sharing
        from dds.client.shared_version import Asked

        with progress_on(session) as report:
            made = await sharing.share(
                client,
                link.cid,
                link.path,
                key=link.key,
                asked=Asked(typed, content, span_of(at), confirm_difference),
                term=term,
                price_max=price_max,
                allow_degraded=allow_degraded,
                confirm=confirm,
                consent=read_prompt(session, yes=yes),
                progress=report,
            )
        stable = await _stable_link(client, content, link.path) if made.stored is None else None
        session.result({**_json(session, made), "address": stable}, [made.link], exact=made.link)
        if made.version is not None:
            session.say(f"the link opens {made.version.text}")
        if made.stored is None:
            session.say(sharing.PUBLIC_NOTE)
            if stable is not None:
                url = client.home.client_config().public_url(stable) or stable
                session.say(f"this link shows only one version; to give readers the newest at any time, share: {url}")
        else:
            until = await puts_until(session, client, [made.stored])
            for line in summary(made.stored, verbose=session.verbose, until=until):
                session.say(line)
            advice = "" if client.home.is_backed_up() else BACKUP_ADVICE
            session.say(
                f"anyone with this link can read {made.source}, and nothing else; 'dds share --list' shows it again{advice}"
            )
        if made.url is not None:
            session.say(f"link for a browser: {made.url}")
        if made.private:
            session.say(f"to take it offline, run: {_erase_command(session, made)}")

    with pointing_to_versions(session, content):
        with_client(session, work)


async def _stable_link(client: ClientSession, text: str, path: str) -> str | None:
    """The same path below the site's address, if the user has named a site."""
    from urllib.parse import quote

    from dds.client.named_links import find_name
    from dds.client.own_names import look_up_path, site_in
    from dds.client.sites.site_head import site_address

    if named := find_name(text):
        address = named.name
    elif (site := site_in(client.catalog, text)) and not look_up_path(client.catalog, text):
        address = (await site_address(client, site[0])).name
    else:
        return None
    return f"/ipns/{address}/{quote(path, errors='surrogateescape')}"


def _erase_command(session: Session, made: Share) -> str:
    return command_hint(f"rm --erase {cid_text(made.content)}", session)


def _json(session: Session, made: Share) -> dict[str, object]:
    return {**fields(made), "erase": _erase_command(session, made) if made.private else None}


def _list(session: Session, origin: str) -> None:
    from dds.apps.cli.common.ledger_text import table
    from dds.client.sharing import list_shares
    from dds.runtime.dates import date_text

    found, notes = with_client(session, lambda client: list_shares(client, origin))
    rows = [
        (
            each.source,
            human_bytes(each.size_bytes),
            date_text(each.shared_ms or 0),
            "unknown" if each.ends_ms is None else date_text(each.ends_ms),
            each.link or cid_text(each.content),
        )
        for each in found
    ]
    empty = f"there are no shares of {origin}" if origin else "there are no shares"
    data = {"shares": [_json(session, each) for each in found], "notes": notes}
    session.result(data, table(("from", "size", "shared", "ends", "link"), rows) if rows else [empty])
    for note in notes:
        session.say(f"note: {note}")
    if found:
        session.say(f"to take one offline, run: {command_hint('rm --erase LINK', session)}")
