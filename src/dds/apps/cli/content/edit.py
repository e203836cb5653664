"""`dds edit`: change paths of a site or history. The new version's link alone goes to standard output."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.links import find_link, typed_name
from dds.apps.cli.common.read_prompt import read_prompt
from dds.apps.cli.common.session import Session, command, fields, progress_on, with_client
from dds.apps.cli.content.cid import QuietOption
from dds.apps.cli.content.publish import with_build_key
from dds.apps.cli.content.put import DegradedOption, MaxPriceOption, TermOption, parse_price_max, with_consent
from dds.client import name_uses
from dds.client.links import Link, parse_path
from dds.client.results import PutOptions
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError
from dds.primitives.money import short_tokens
from dds.primitives.units import human_bytes
from dds.runtime.dates import date_text

if TYPE_CHECKING:
    from dds.client.edits.targets import Edited
    from dds.client.session import ClientSession


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(edit)


def edit(
    session: Session,
    name: Annotated[str, typer.Argument(metavar="NAME", help="A site, or the history of a stored folder.")],
    put: Annotated[list[str] | None, typer.Option("--put", metavar="PATH=FILE", help="Store a local file or folder.")] = None,
    link: Annotated[
        list[str] | None,
        typer.Option("--link", metavar="PATH=CONTENT", help="Add stored content, given as for 'dds get', without sending it."),
    ] = None,
    remove: Annotated[list[str] | None, typer.Option("--remove", metavar="PATH", help="Remove a file or folder.")] = None,
    erase: Annotated[
        bool, typer.Option("--erase", help="Also take the removed paths out of earlier versions, for good.")
    ] = False,
    expected: Annotated[
        str | None, typer.Option(metavar="CONTENTID", help="Fail unless this is the newest version; '' for none.")
    ] = None,
    is_private: Annotated[bool, typer.Option("--private", help="Start a private history, or make one private.")] = False,
    is_public: Annotated[bool, typer.Option("--public", help="Start a site; or publish a source that was private.")] = False,
    term: TermOption = "",
    max_price: MaxPriceOption = "",
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quotes without asking.")] = False,
    allow_degraded: DegradedOption = False,
    quiet: QuietOption = False,
) -> None:
    """Change some paths of a site or a stored folder, without having the rest.

    Makes the next version of NAME and prints its link. --put, --link and --remove may be repeated, and all take effect
    together. Edits that run at the same time, also in other homes, keep each other's changes.
    """
    from dds.client.edits.changes import Edit

    session = with_build_key(replace(session, quiet=quiet))
    if is_private and is_public:
        raise InputError("--private and --public exclude each other", hint="remove one of the two options")
    private = is_private if is_private or is_public else None
    if erase and not remove:
        raise InputError("--erase needs --remove", hint=f"dds edit {name} --remove PATH --erase")
    sources = dict[str, Path | Link]()
    for option, text in [*(("--put", each) for each in put or ()), *(("--link", each) for each in link or ())]:
        path, _, source = text.partition("=")
        if not source or path in sources:
            raise InputError(f"{option} takes PATH=SOURCE, and each path once", hint=f"for example: {option} posts/a.md=a.md")
        if option == "--link":
            sources[path] = find_link(session, typed_name(session, source, name_uses.READ, None))
        else:
            sources[path] = Path(source).expanduser()
    newest = None if expected is None else parse_path(expected).cid if expected else CID(b"")
    allow_degraded, confirm = with_consent(session, yes=yes, allow_degraded=allow_degraded)
    options = PutOptions(term=term, price_max=parse_price_max(max_price), private=private, allow_degraded=allow_degraded)

    async def work(client: ClientSession) -> Edited:
        from dds.client.edits.editor import Editor

        for path, each in sources.items():  # as `dds get` does, it uses the home's keys
            if isinstance(each, Link) and not each.key and (own := client.catalog.private_of(each.cid)):
                sources[path] = replace(each, key=client.keys.key_of(own.salt))
        keyed = [path for path, each in sources.items() if isinstance(each, Link) and each.key and private is not False]
        editor = Editor(client)
        try:
            async with client.read_quoter([], replace(read_prompt(session, yes=yes), is_open_ended=True)).paying():
                with progress_on(session) as report:
                    done = await editor.edit(name, Edit(sources, remove or (), erase, newest, keyed), options, confirm, report)
            await editor.finish()
        finally:
            await editor.close()
        return done

    _tell(session, name, with_client(session, work))


def _tell(session: Session, name: str, done: Edited) -> None:
    stored, erasure = done.stored, done.erasure
    data = {"name": name, "content": done.content, "link": done.link, "address": done.address or None, "version": done.version}
    outcome = {"new": stored is not None, "cost": done.cost, "erasure": erasure and fields(erasure), "notes": done.all_notes}
    put = stored and {key: value for key, value in fields(stored).items() if key != "files"}  # a site's are not counted
    session.result({**data, **outcome, "stored": put}, done.link, exact=done.link)
    what = f"version {done.version} of {name}" if done.address else f"the newest version of {name}"
    if stored is None:
        session.say(f"no new version: {what} is like that already")
    else:
        readers = "private" if stored.private else "public"
        sizes = f"{human_bytes(done.size_bytes)}, {readers}; sent {human_bytes(stored.sent_bytes)}"
        session.say(f"{what} is {cid_text(done.content)}: {sizes}" + f", paid {short_tokens(done.cost)}" * bool(done.cost))
    if done.address:
        session.say(f"its address: {done.address}")
    if erasure is not None and erasure.gone_by_ms:
        session.say(f"earlier versions no longer have it, and nodes delete its bytes by {date_text(erasure.gone_by_ms)}")
    if erasure is not None and erasure.purge_by_ms:
        session.say(f"note: that date holds if the daemon or a command runs in this home by {date_text(erasure.purge_by_ms)}")
    for note in (*done.all_notes, *(erasure.staying if erasure else ())):
        session.say(f"note: {note}")
