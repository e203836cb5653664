"""`dds publish`: store a site and point its stable address at it. The address alone goes to standard output."""

from __future__ import annotations

import os
from contextlib import nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.asking import GiveUpOption
from dds.apps.cli.common.session import Session, command, command_hint, fields, progress_on, with_client
from dds.apps.cli.content.cid import ExcludeOption, FollowOption, HiddenOption, QuietOption
from dds.apps.cli.content.put import (
    ClassName,
    DegradedOption,
    IndexOption,
    RereadOption,
    dates_to_show,
    parse_price_max,
    put_options,
    summary,
    with_consent,
)
from dds.primitives.amounts import parse_duration_ms
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.primitives.text import counted

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from dds.client.session import ClientSession
    from dds.client.sites.sites import Publication, Site


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(publish)


def publish(
    session: Session,
    path: Annotated[Path, typer.Argument(metavar="DIR", help="The site: a directory, or one file.")],
    name: Annotated[str, typer.Option("--name", metavar="NAME", help="Your name for the site. The address follows from it.")],
    keep: Annotated[
        int | None,
        typer.Option(metavar="N", help="Versions to keep, 1 to 100; older ones are removed. [default: as before, or 10]"),
    ] = None,
    ttl: Annotated[
        str, typer.Option(metavar="TIME", help="How long readers may cache the address: 30s, 1h. [default: as before, or 60s]")
    ] = "",
    term: Annotated[
        str,
        typer.Option(
            metavar="TERM",
            help="How long to pay for, such as 30d, 18 months or 5y. [default: as for a put, and at least as long "
            "as the version before]",
        ),
    ] = "",
    max_price: Annotated[
        str, typer.Option("--max-price", metavar="AMOUNT", help="Highest price to accept, as for 'dds put'.")
    ] = "",
    class_name: Annotated[ClassName, typer.Option("--class", help="Storage class, as for 'dds put'.")] = "auto",
    k: Annotated[int | None, typer.Option("-k", help="Data fragments per stripe (class custom).")] = None,
    m: Annotated[int | None, typer.Option("-m", help="Parity fragments per stripe (class custom).")] = None,
    hidden: HiddenOption = False,
    follow_symlinks: FollowOption = False,
    exclude: ExcludeOption = None,
    public: Annotated[
        bool, typer.Option("--public", help="Publish it although it overlaps a private source, or an exclusion misses.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quote without asking.")] = False,
    quiet: QuietOption = False,
    index: IndexOption = False,
    allow_empty: Annotated[bool, typer.Option("--allow-empty", help="Replace the site even if DIR is empty.")] = False,
    allow_degraded: DegradedOption = False,
    reread: RereadOption = False,
    give_up_unreachable: GiveUpOption = False,
) -> None:
    """Publish a site at an address that never changes.

    Stores DIR as the newest version of NAME and prints its /ipns/ address. If DDS_BUILD_KEY is set, publishes with that
    key. See also: dds site --help.
    """
    options = put_options(class_name, k, m, "fixed", "all", hidden=hidden, dedup="network")
    options = replace(options, follow_symlinks=follow_symlinks, exclude=tuple(exclude or ()), private=False if public else None)
    options = replace(options, term=term, price_max=parse_price_max(max_price), reread=reread)
    ttl_s = parse_duration_ms(ttl) // 1000 if ttl else None
    session = with_build_key(replace(session, quiet=quiet))
    allow_degraded, confirm = with_consent(session, yes=yes, allow_degraded=allow_degraded, question="Publish it?")
    options = replace(options, allow_degraded=allow_degraded)

    async def work(client: ClientSession) -> Publication:
        from dds.client.objects.sponsoring import sponsorship_notes
        from dds.client.removing import with_readable_note
        from dds.client.sites import sites
        from dds.client.sites.site_head import known_heads, writing_off_site

        giving_up = writing_off_site(client, name, *await known_heads(client, name)) if give_up_unreachable else nullcontext()
        with progress_on(session) as report, giving_up:
            done = await sites.publish(
                client,
                path,
                name,
                options,
                report,
                keep=keep,
                ttl_s=ttl_s,
                confirm=confirm,
                index=index,
                allow_empty=allow_empty,
            )
        done = await with_readable_note(client, done, lambda words: command_hint(words, session))
        versions = [CID(each.content) for each in done.site.versions]
        return replace(done, notes=[*done.notes, *await sponsorship_notes(client.network, done.removed, versions)])

    run_publication(session, work)


def with_build_key(session: Session) -> Session:
    """An empty variable is an error too: CI systems set that when a job may not read the secret."""
    from dds.storage.homes.build_home import VARIABLE, parse_secret

    if (text := os.environ.get(VARIABLE)) is None:
        return session
    return replace(session, home=parse_secret(text).home_below(session.open_home(create=True)).root)


def run_publication(session: Session, work: Callable[[ClientSession], Awaitable[Publication]]) -> Publication:
    """Publish, and report the result with the site's date."""

    async def dated(client: ClientSession) -> tuple[Publication, str]:
        from dds.client.sites.sites import catalog_names

        done = await work(client)
        if done.stored is None or done.stored.payment is None:
            return done, ""
        address = client.catalog.named(catalog_names(done.site.name)[1])  # the same files may also be stored for longer
        parts = dict.fromkeys([done.stored.content, *(note.cid for note in address)], done.stored.payment.until_ms)
        return done, next(iter((await dates_to_show(session, client, parts)).values()), "")

    done, until = with_client(session, dated)
    tell_publication(session, done, until)
    return done


def tell_publication(session: Session, done: Publication, until: str | None = None) -> None:
    site, newest = done.site, done.site.versions[0]
    data = {**site_fields(site), "new": done.is_new, "removed": done.removed, "notes": done.notes}
    data["url"] = url = session.open_home().client_config().public_url(f"{site.path}/")
    session.result({**data, "stored": None if done.stored is None else fields(done.stored)}, site.path)
    lines = [] if done.stored is None else summary(done.stored, until=until)
    what = f"version {newest.number} of {site.name}" + (f" (as version {newest.restores})" if newest.restores else "")
    if done.is_new:
        lines.append(f"published {what}: {cid_text(CID(newest.content))}; readers see it within {site.ttl_s} s")
    else:
        lines.append(f"no new version: the site already shows this content, as {what}")
    if done.removed:
        lines.append(f"removed {counted(len(done.removed), 'old version')}; the site keeps {site.keep}")
    lines.append(_local_link_line(session, site) if url is None else f"link for readers: {url}")
    for line in [*lines, dnslink_line(site), *(f"note: {note}" for note in done.notes if note not in done.warned)]:
        session.say(line)


def _local_link_line(session: Session, site: Site) -> str:
    from dds.storage.homes.server_config import GatewayConfig, gateway_config

    port = GatewayConfig().port
    with suppress(DDSError):  # the site is published, whatever is wrong with gateway.toml
        port = (gateway_config(session.open_home()) or GatewayConfig()).port or port
    return f"to see it, run '{command_hint('gateway run', session)}' and open http://localhost:{port}{site.path}/"


def dnslink_line(site: Site) -> str:
    return f'for your own domain, add this DNS record once: _dnslink.YOUR-DOMAIN TXT "dnslink={site.path}"'


def site_fields(site: Site) -> dict[str, object]:
    newest = site.versions[0]
    return {
        "name": site.name,
        "address": site.path,
        "dnslink": f"dnslink={site.path}",
        "version": newest.number,
        "content": newest.content,
        "ttl_s": site.ttl_s,
        "keep": site.keep,
        "build_key": site.has_build_key,
    }
