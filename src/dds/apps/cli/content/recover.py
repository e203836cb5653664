"""`dds recover`: register content again that a restored or replaced ledger has lost."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.ends_notice import contents_text
from dds.apps.cli.common.links import typed_names
from dds.apps.cli.common.session import Session, command, fields, with_client
from dds.apps.cli.content import put
from dds.apps.cli.content.own_contents import ContentsArgument, own_and_foreign
from dds.apps.cli.content.renew import quote_prompt, result_line
from dds.client import name_uses
from dds.primitives.errors import InputError
from dds.primitives.money import short_tokens

if TYPE_CHECKING:
    from dds.client.objects.recovery import RecoveryResult
    from dds.client.session import ClientSession


def register(app: typer.Typer) -> None:
    command(app)(recover)


def recover(
    session: Session,
    contents: ContentsArgument = None,
    term: Annotated[
        str, typer.Option(metavar="TERM", help="How long to pay for, from now. [default: until the previous end date, or 30d]")
    ] = "",
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quote without asking.")] = False,
    upload: Annotated[
        bool, typer.Option("--upload", help="Download your objects and store them again, if they cannot be registered.")
    ] = False,
    allow_degraded: put.DegradedOption = False,
) -> None:
    """Register content again that a restored ledger has lost.

    Use this after the ledger was restored from a backup or replaced. The nodes still hold the data, so nothing is uploaded.
    Without arguments, recovers every object that 'dds list' shows as NOT ON LEDGER, and what build keys have published on
    your sites. Give a ContentID to recover another publisher's object.

    To bring back what you removed, use 'dds restore'. If you have lost your machine, use 'dds key restore'. If nodes have
    failed, use 'dds repair'.
    """

    contents = typed_names(session, contents, name_uses.ALL_OBJECTS)
    own, others = own_and_foreign(session, contents or [])
    if upload and others:
        raise InputError("--upload takes only this home's objects", hint="for others, use 'dds export' and 'dds import'")
    confirm = quote_prompt(session, "Register it again?", accept=yes)

    async def work(client: ClientSession) -> RecoveryResult:
        if upload:
            from dds.client.results import PutOptions
            from dds.client.reupload import upload_again

            is_allowed, for_put = put.with_consent(session, yes=yes, allow_degraded=allow_degraded)
            return await upload_again(client, own, PutOptions(term=term, allow_degraded=is_allowed), for_put)
        from dds.client.undo.rollback import with_built_versions

        result = await client.recover([*own, *others], term, confirm=confirm)
        return result if contents else await with_built_versions(client, result, term, confirm)

    result = with_client(session, work)
    lines = [result_line(row, "recovered") for row in result.contents]
    session.result(fields(result), "\n".join(lines) or "nothing to recover: the ledger has all of it")
    for note in result.notes:
        session.say(f"note: {note}")
    done = sum(row.problem is None for row in result.contents)
    if result.contents:
        session.say(f"{contents_text(done)} recovered for {short_tokens(result.rent + result.fee + result.reserve)}")
    if done < len(result.contents):
        raise typer.Exit(1)
