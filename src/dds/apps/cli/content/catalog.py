"""`dds catalog`: the list of your objects, kept on the network. Also the catalog steps of other commands."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.asking import GiveUpOption
from dds.apps.cli.common.session import Session, command, command_hint, fields, group, with_client
from dds.primitives.errors import DDSError, InputError, UnavailableError
from dds.primitives.money import format_tokens
from dds.primitives.text import counted

if TYPE_CHECKING:
    from dds.client.session import ClientSession
    from dds.client.stores.catalog.sync import SyncResult


def app() -> typer.Typer:
    made = group("catalog", "Keep the list of your objects on the network, encrypted.")
    for each in (sync, status, off):
        command(made)(each)
    return made


def sync(
    session: Session,
    rebuild: Annotated[
        bool, typer.Option("--rebuild", help="Start a new catalog, giving up any part of the old one that is lost.")
    ] = False,
    give_up_unreachable: GiveUpOption = False,
) -> None:
    """Synchronize the catalog now, and keep doing so after changes.

    Uploads this home's changes and merges those of other homes with the same key. Storing the catalog is paid from your
    account within unattended_limit in config.toml: about 41 KB, plus 200 bytes for each object. With a working key it also
    writes a restore point.
    """
    from dds.client.erasing import withdraw_queued
    from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode, set_catalog_mode
    from dds.storage.homes.working_key import working_key_of

    if give_up_unreachable and not rebuild:
        raise InputError("--give-up-unreachable applies only to a rebuild", hint="add --rebuild")
    home = session.open_home()
    home.client_config()
    if not catalog_mode(home).is_on:
        set_catalog_mode(home, CatalogMode.RESTORING)
    with_point = working_key_of(home) is not None

    async def work(client: ClientSession) -> tuple[SyncResult, list[str]]:
        if with_point and not rebuild and client.catalog.posts.unpacked(1):
            await client.pack()
        result = await client.catalog_sync.sync(rebuild=rebuild, give_up_unreachable=give_up_unreachable, with_point=with_point)
        if unpaid := await client.catalog_sync.unsent():
            session.unsent.append(unpaid)
        withdrawn = await withdraw_queued(client)  # the merge may have shown that an erased object was repacked
        return result, list(dict.fromkeys(withdrawn.problems.values()))

    result, problems = with_client(session, work)
    session.result(fields(result), _summary(result))
    for note in result.notes:
        session.say(f"note: {note}")
    if problems:
        message = f"a removal is not finished, so nodes may still serve it: {'; '.join(problems)}"
        raise UnavailableError(message, hint="a running daemon goes on with it; or repeat this command")


def status(session: Session) -> None:
    """Show how many changes are not on the network yet."""
    from dds.storage.client_state.catalog import Catalog
    from dds.storage.client_state.sync_state import SyncState
    from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode

    home = session.open_home()
    mode, todo = catalog_mode(home), command_hint("catalog sync", session)
    with Catalog(home.catalog_file) as catalog:
        pending = SyncState(catalog.database).count_missing()
    if not mode.is_on:
        text = f"this home does not keep its catalog on the network; to turn that on, run: {todo}"
    elif pending:
        text = f"the catalog on the network lacks {counted(pending, 'change')} of this home; run: {todo}"
    elif mode == CatalogMode.RESTORING:
        text = f"this home has not read the catalog on the network yet; run: {todo}"
    else:
        text = "all changes of this home are on the network"
    session.result({"mode": str(mode), "pending": pending}, text)


def off(session: Session) -> None:
    """Stop synchronizing the catalog in this home.

    A key backup then no longer brings back later objects, and data that this home shares with another of the same key stays
    paid until both have removed it. What is on the network already stays there.
    """
    from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
    from dds.storage.homes.working_key import working_key_of

    if working_key_of(session.open_home()) is not None:
        raise InputError("a working key keeps its catalog on the network: a revocation restores from there")
    set_catalog_mode(session.open_home(), CatalogMode.OFF)
    session.result({"mode": str(CatalogMode.OFF)}, "this home no longer synchronizes its catalog")


def _summary(result: SyncResult) -> str:
    cost = f"; it cost {format_tokens(result.spent)}" if result.spent else ""
    return f"the catalog is synchronized: {counted(result.sent, 'change')} sent, {result.received:,} received{cost}"


def after_backup(session: Session) -> None:
    """A failure here leaves the backup valid, and fails the command after its output."""
    from dds.storage.client_state.catalog import Catalog
    from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode, set_catalog_mode

    home = session.open_home()
    home.note_backed_up()
    try:
        if catalog_mode(home) == CatalogMode.OFF:
            session.say("this home keeps no catalog on the network, so also save the ContentIDs from 'dds list'")
            return
        if catalog_mode(home) == CatalogMode.UNSET:
            set_catalog_mode(home, CatalogMode.ON)
        session.say("from now on your ContentIDs and names are kept on the network, encrypted; the backup brings them back")
        if not home.config_file.exists():
            session.say("this home has not joined a network: after a restore you will need an invitation too")
            return
        with Catalog(home.catalog_file) as catalog:
            is_empty = not catalog.contents(limit=1)
        if not is_empty:
            _sync_and_tell(session)
    except DDSError as error:
        message = f"the key backup is written, but would not bring back your objects yet: {error.message}"
        session.unsent.append(
            UnavailableError(message, hint=f"keep this home, and run: {command_hint('catalog sync', session)}")
        )


def after_restore(session: Session) -> DDSError | None:
    """Returns the error if the catalog cannot be read. That does not affect the restored keys."""
    from dds.storage.homes.catalog_mode import catalog_mode

    home = session.open_home()
    home.note_backed_up()
    if not home.config_file.exists():
        session.say("the backup names no network: run 'dds network join INVITATION', and 'dds list' will show your objects")
    elif catalog_mode(home).is_on:
        try:
            with_client(session, lambda client: client.catalog_sync.pull())
        except DDSError as error:
            _warn(session, f"your catalog is not restored yet: {error.message}")
            return error
        session.say(f"to see your objects, run: {command_hint('list', session)}")
    return None


def _sync_and_tell(session: Session) -> None:
    async def work(client: ClientSession) -> SyncResult:
        result = await client.catalog_sync.sync()
        if unpaid := await client.catalog_sync.unsent():
            session.unsent.append(unpaid)
        return result

    result = with_client(session, work)
    for line in (_summary(result), *result.notes):
        session.say(line)


def _warn(session: Session, text: str) -> None:
    """Warn even with --json: a script's owner relies on the backup."""
    replace(session, json=False).say(f"warning: {text}; run: {command_hint('catalog sync', session)}")
