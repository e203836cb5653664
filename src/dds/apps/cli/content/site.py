"""`dds site`: the sites that `dds publish` made, their versions, and keys for build servers."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from dds.apps.cli.common.root_key import BackupOption, PassphraseOption, root_key
from dds.apps.cli.common.session import Session, command, command_hint, group, with_client
from dds.apps.cli.content.publish import dnslink_line, site_fields, tell_publication, with_build_key
from dds.apps.cli.content.renew import quote_prompt
from dds.apps.cli.content.renew import renew as renew_contents
from dds.primitives.cid import CID, cid_text
from dds.primitives.ids import account_text
from dds.primitives.money import format_tokens, parse_tokens
from dds.primitives.text import counted
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.objects.listing import ContentRow
    from dds.client.session import ClientSession
    from dds.client.sites.sites import Site
    from dds.primitives.keys import SigningKey

NameArgument = Annotated[str, typer.Argument(metavar="NAME", help="The site, as given to 'dds publish --name'.")]
YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Accept the quote without asking.")]


def app() -> typer.Typer:
    made = group("site", "Manage published sites: versions, rollback, build keys.")
    command(made, "list")(list_sites)
    for each in (history, rollback, renew, key, revoke):
        command(made)(each)
    command(made, "set")(set_site)
    return made


def list_sites(session: Session) -> None:
    """List this home's sites with their addresses, and until when they are stored."""
    from dds.client.objects.stored_until import first_to_end, until_fields

    async def work(client: ClientSession) -> list[tuple[str, str, ContentRow | None]]:
        from dds.client.sites.reading import site_names
        from dds.client.sites.site_head import site_address
        from dds.client.sites.site_parts import site_parts

        names = await site_names(client)
        needed = [part for part in await site_parts(client) if part.role in ("address", "live")]
        dates = await client.dates([part.content for part in needed]) if needed else {}
        rows: dict[str, list[ContentRow]] = {}
        for part in needed:
            if part.content in dates:
                rows.setdefault(part.site, []).append(dates[part.content])
        return [(name, f"/ipns/{(await site_address(client, name)).name}", first_to_end(rows.get(name, []))) for name in names]

    sites = with_client(session, work)
    if sites or session.json:
        data = [{"name": name, "address": address, **until_fields(row)} for name, address, row in sites]
        session.result({"sites": data}, [f"{address}  {name}{_stored(row)}" for name, address, row in sites])
    else:
        session.say(f"this home has no sites; publish one: {command_hint('publish DIR --name NAME', session)}")


def _stored(row: ContentRow | None) -> str:
    from dds.client.objects.stored_until import until_text
    from dds.storage.disk.clock import wall_clock_ms

    return "" if row is None else f"  stored until {until_text(row, wall_clock_ms())}"


def history(session: Session, name: NameArgument) -> None:
    """Show the versions that a site keeps, newest first."""
    from dds.client.sites.sites import show_site
    from dds.runtime.dates import date_texts

    async def work(client: ClientSession) -> tuple[Site, list[int], dict[CID, ContentRow]]:
        site = await show_site(client, name)
        elsewhere = [each.number for each in site.versions if client.catalog.content(CID(each.content)) is None]
        return site, elsewhere, await client.dates([CID(each.content) for each in site.versions])

    site, elsewhere, dates = with_client(with_build_key(session), work)
    times = date_texts(each.published_ms for each in site.versions)
    width = max(map(len, times.values()), default=0)
    rows = [
        f"{each.number:>5}  {times[each.published_ms]:<{width}}  {human_bytes(each.size_bytes):>10}  "
        + cid_text(CID(each.content))
        + _stored(dates.get(CID(each.content)))
        + ("  live" if each is site.versions[0] else "")
        + (f"  rollback to {each.restores}" if each.restores else "")
        + ("  not paid for by this home" if each.number in elsewhere else "")
        for each in site.versions
    ]
    session.result({**_access_fields(site), "versions": site.versions, "not_in_this_home": elsewhere}, rows)
    if elsewhere:
        session.say("a version that was removed, or published from another home, may be gone; a rollback pays for it first")
    build_key = "; it has a build key" if site.has_build_key else ""
    session.say(f"{name} is at {site.path}, and keeps {counted(site.keep, 'version')}{build_key}")
    if site.has_public_history:
        session.say(_access_line(site))
    session.say(dnslink_line(site))


def set_site(
    session: Session,
    name: NameArgument,
    history: Annotated[
        Literal["private", "public"],
        typer.Option("--history", help="public: anybody with the address can list and read every kept version."),
    ],
    backup: BackupOption = None,
    passphrase_file: PassphraseOption = None,
) -> None:
    """Choose who can list a site's versions.

    A site's history is private at first: its address gives only the live version. The choice holds for all later
    publications. A protected home needs --backup only if the command asks for it.
    """
    from dds.client.keys.build_keys import set_history_access

    root = None if backup is None else root_key(session, backup, passphrase_file)
    site = with_client(session, lambda client: set_history_access(client, name, is_public=history == "public", root=root))
    session.result(_access_fields(site), _access_line(site))


def _access_fields(site: Site) -> dict[str, object]:
    return {**site_fields(site), "history": "public" if site.has_public_history else "private"}


def _access_line(site: Site) -> str:
    if site.has_public_history:
        return f"the history of {site.name} is public: anybody with its address can read every kept version"
    return f"the history of {site.name} is private: its address gives only the live version"


def rollback(
    session: Session,
    name: NameArgument,
    to: Annotated[
        int | None, typer.Option("--to", metavar="VERSION", help="A number from 'dds site history'. [default: the one before]")
    ] = None,
    yes: YesOption = False,
) -> None:
    """Publish an earlier version again.

    Nothing is uploaded. The version is renewed if it was removed, or would end before the newest one.
    """
    from dds.client.sites import sites

    session = with_build_key(session)
    confirm = quote_prompt(session, "Renew it and roll back?", accept=yes)
    tell_publication(session, with_client(session, lambda client: sites.rollback(client, name, to, confirm=confirm)))


def renew(
    session: Session,
    name: NameArgument,
    term: Annotated[str, typer.Option(metavar="TERM", help="How much time to add: 30d, 18 months, 5y. [default: 30d]")] = "",
    yes: YesOption = False,
) -> None:
    """Extend the paid term of a site's address and newest version."""
    from dds.client.sites.sites import site_contents

    contents = with_client(replace(session, quiet=True), lambda client: site_contents(client, name))
    renew_contents(session, [cid_text(each) for each in contents], term=term, yes=yes)


def key(
    session: Session,
    name: NameArgument,
    out: Annotated[
        Path | None,
        typer.Option("--out", "-o", metavar="DIR", help="Write a home for the build server instead of printing the key."),
    ] = None,
    budget: Annotated[str, typer.Option(metavar="AMOUNT", help="Tokens to move to its account; it can spend no more.")] = "0",
    backup: BackupOption = None,
    passphrase_file: PassphraseOption = None,
) -> None:
    """Make a key that lets a build server publish this site.

    Prints one line, for the CI secret DDS_BUILD_KEY. The key cannot touch your other sites, your content or your account.
    'dds site revoke' ends it.
    """
    from dds.client.keys.build_keys import create_build_key

    units, config = parse_tokens(budget), session.open_home().client_config()
    root = None if backup is None else root_key(session, backup, passphrase_file)
    made = with_client(session, lambda client: create_build_key(client, name, units, config, out, root=root))
    home, secret = (None, made.secret.text()) if out is None else (str(out), None)
    data = {**site_fields(made.site), "home": home, "key": secret, "account": made.account, "budget": units}
    if secret:
        session.protect_output()
    session.result(data, home or secret or "")
    spending = f" and spend {format_tokens(units)} from the account {account_text(made.account)}" if units else ""
    session.say(f"{home or 'this key'} can publish {name}{spending}; keep it secret")
    if out is None:
        session.say(f"save it on the build server as the secret DDS_BUILD_KEY, and run there: dds publish DIR --name {name}")
    else:
        session.say(f"copy it to the build server, and run there: dds publish DIR --name {name} --home {out}")


def revoke(
    session: Session,
    name: NameArgument,
    discard: Annotated[
        bool, typer.Option("--discard", help="Ignore what the key has published: go back to the versions from before it.")
    ] = False,
    yes: YesOption = False,
    backup: BackupOption = None,
    passphrase_file: PassphraseOption = None,
) -> None:
    """Revoke a site's build key and take back its budget.

    The site stays at its newest version, which this home pays for from now on.
    """
    take_back(
        session, name, None if backup is None else root_key(session, backup, passphrase_file), None, discard=discard, yes=yes
    )


def take_back(session: Session, name: str, root: SigningKey | None, since_ms: int | None, *, discard: bool, yes: bool) -> None:
    from dds.client.keys.build_keys import revoke_build_key

    confirm = quote_prompt(session, "Pay for the newest version and revoke the key?", accept=yes)
    done = with_client(
        session, lambda client: revoke_build_key(client, name, discard=discard, confirm=confirm, root=root, since_ms=since_ms)
    )
    returned = f"; {format_tokens(done.returned)} came back" if done.returned else ""
    text = f"revoked the build key of {name}, which is at version {done.site.versions[0].number}{returned}"
    session.result({**site_fields(done.site), "returned": done.returned, "differences": done.differences}, text)
    for each in done.differences:
        session.say(f"{each.aspect}: {each.name} {each.text}")
