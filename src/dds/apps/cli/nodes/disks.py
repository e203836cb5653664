"""`dds node move` and `dds node add-disk`. Both can be repeated after an interruption."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, WalletOption, YesOption, with_ledger
from dds.apps.cli.common.node_home import load, start_hint, warn_of_hazard
from dds.apps.cli.common.session import Session, command_hint, progress_on
from dds.apps.cli.nodes.node_join import stake_for
from dds.apps.cli.nodes.node_set import set_node
from dds.placement.roles import STORAGE_ROLES
from dds.platforms.mounts import file_system
from dds.primitives.amounts import NO_LIMIT
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.units import GIB, human_bytes

if TYPE_CHECKING:
    from dds.storage.fragments.moving import Move
    from dds.storage.homes.home import NodeHome

OFFERED_PERCENT: Final = 90  # of a new disk's free space, by default

PlaceArgument = Annotated[str, typer.Argument(metavar="DIR", help="An existing directory on the new disk.")]


def move(
    session: Session,
    directory: PlaceArgument,
    disk: Annotated[
        Path | None, typer.Option(metavar="DIR", help="Move the added disk that is now in this directory, and not the first.")
    ] = None,
) -> None:
    """Move the node's store to another disk.

    The node runs during the copy, and is stopped briefly at the end. The old files are deleted last. Safe to repeat.
    """
    from dds.storage.fragments.moving import Move, changing_disks, clean_up
    from dds.storage.fragments.store_identity import note_disks

    files, _ = load(session)
    with changing_disks(files):
        plan = Move.plan(files, _existing(session, directory), disk and disk.expanduser().resolve())
        if plan.is_remounted:
            plan.switch(lambda size: None)
            session.say(f"the data was there already; if the node is stopped, start it with: {start_hint(session, files)}")
        elif not plan.is_switched:
            clean_up(files)
            if plan.is_target_used:
                with _stopped(session, files):
                    plan.adopt()
                session.say(f"the store was there already; the node adds what only {plan.source} has, and then deletes that")
            else:
                _copy_and_switch(session, plan)
        clean_up(files)
        note_disks(files)
        _find_given_up(session, files, plan.target.parent)
    remind_of_unit(session)
    session.result({"path": str(plan.target)}, [f"the data is now in {plan.target}"])


def _find_given_up(session: Session, files: NodeHome, place: Path) -> None:
    from dds.storage.fragments.store_identity import find_given_up

    for path in find_given_up(files, place):
        session.say(f"the node takes its shares back from the store in {path}, and then deletes that")


def _copy_and_switch(session: Session, plan: Move) -> None:
    from dds.client.results import Progress

    total, done = plan.bytes_left(), 0
    session.say(f"copying {human_bytes(total)} to {plan.target}; if this is interrupted, repeat it to finish")
    with progress_on(session) as show:

        def copied(size: int) -> None:
            nonlocal done
            done += size
            show(Progress("copying", done, max(done, total)))

        plan.copy(copied)
        plan.copy(copied)  # what arrived meanwhile, so that the stop is short
        with _stopped(session, plan.files):
            plan.switch(copied)


@contextmanager
def _stopped(session: Session, files: NodeHome) -> Iterator[None]:
    """Stop and restart a node that `dds service start` has started. Any other belongs to systemd or to a terminal."""
    from dds.runtime.service_control import manager_command
    from dds.runtime.services import node_service

    service = node_service(session.open_home())
    process = service.process() if service.root == files.root else None
    if is_ours := process is not None and "--ready-fd" in process.cmdline():
        session.say("restarting the node; if this is interrupted, run: " + start_hint(session, files))
        service.stop()
    try:
        yield
    except ConfigError as error:
        if not error.fields.get("in_use"):
            raise
        stop = f"stop it ({command})" if process and (command := manager_command("stop", service)) else "stop it"
        hint = f"{stop}, repeat this command, which then copies only the changes, and start it again"
        raise ConfigError("the copy is ready, but the node is still running", hint=hint) from None
    finally:
        if is_ours:
            service.start()


def add_disk(
    session: Session,
    directory: PlaceArgument,
    capacity: Annotated[
        str | None,
        typer.Option(metavar="SIZE", help="The node's new capacity on all disks. [default: more by the limit]"),
    ] = None,
    wallet: WalletOption = None,
    yes: YesOption = False,
    disk_limit: Annotated[
        str | None,
        typer.Option(
            "--limit", metavar="SIZE", help="The most to store there. [default: 90 % of the free space; with --capacity, none]"
        ),
    ] = None,
) -> None:
    """Give the node another disk, and offer its space.

    The node keeps its key, bond and standing, and needs no restart. You are asked before more is staked.
    """
    from dds.storage.disk.fileops import disk_errors
    from dds.storage.fragments import disks
    from dds.storage.fragments.moving import changing_disks
    from dds.storage.fragments.store_identity import check_store, note_disks, own_salt

    (files, config), place = load(session), _existing(session, directory)
    check_store(files)
    if STORAGE_ROLES.isdisjoint(config.roles) or (salt := own_salt(files)) is None:
        raise ConfigError("the node has no store of shares yet", hint="give it a storage role, and start it once")
    with changing_disks(files), disk_errors(f"adding {place}"):
        used = [each.resolve() for each in (files.store_dir, *disks.added_disks(files.store_dir))]
        if any(map(place.is_relative_to, used)):
            raise InputError(f"{place} is inside the store", hint="choose a directory on the new disk")
        limit = None if disk_limit is None else parse_disk_limit(session, disk_limit)
        total = config.capacity_bytes + _offered(place, used, limit) if capacity is None else session.size(capacity)
        if capacity is None and disk_limit is None:
            limit = total - config.capacity_bytes or None
        if total < config.capacity_bytes:
            hint = f"--capacity counts all disks together; to offer less: {command_hint('node set --capacity SIZE', session)}"
            raise InputError(f"the node already offers {human_bytes(config.capacity_bytes)}", hint=hint)
        stake_for_capacity(session, total, wallet, yes=yes)
        disks.add_disk(files.store_dir, salt, place, limit)
        note_disks(files)
        _find_given_up(session, files, place)
    session.say(f"the node also stores in {place}" + (f", up to {human_bytes(limit)}" if limit else ""))
    remind_of_unit(session)
    set_node(session, capacity=str(total))
    if total == config.capacity_bytes:
        session.say(f"the capacity is unchanged; to offer more: {command_hint('node set --capacity SIZE', session)}")


def parse_disk_limit(session: Session, text: str) -> int | None:
    if text.strip().lower() in NO_LIMIT:
        return None
    if not (limit := session.size(text)):
        raise InputError("a limit of 0 is ambiguous", hint="for no limit write 'none'; to empty the disk: dds node remove-disk")
    return limit


def stake_for_capacity(session: Session, total_bytes: int, wallet: str | None, *, yes: bool) -> None:
    from dds.ledger.records import NUMBERS
    from dds.storage.homes.keyfile import load_key

    files, config = load(session)

    async def stake(desk: LedgerSession) -> None:
        if (entry := await desk.client.find(NUMBERS, load_key(files.key_file).public)) is not None:
            await stake_for(desk, await desk.node(str(entry.number)), total_bytes, yes=yes)

    if config.ledger:
        with_ledger(session, stake, wallet=wallet, node=config)


def remind_of_unit(session: Session) -> None:
    session.say(
        f"if a system unit runs the node, give it the new list of disks: {command_hint('service install --force', session)}"
    )


def _offered(place: Path, used: list[Path], limit: int | None = None) -> int:
    from dds.storage.disk.fileops import FileOps

    if any(each.parent == place for each in used[1:]):
        return 0  # it was added before
    if any(file_system(each).disk == file_system(place).disk for each in used):
        hint = "check that the new disk is mounted; to go on anyway, give the new total with --capacity SIZE"
        raise InputError(f"the node already uses the disk of {place}", hint=hint)
    free = FileOps().free_bytes(place)
    return free * OFFERED_PERCENT // 100 // GIB * GIB if limit is None else min(limit, free)


def _existing(session: Session, text: str) -> Path:
    """It is not created: a missing directory usually means that the disk is not mounted."""
    if not text.strip():
        raise InputError("the directory's name is empty")
    place = Path(os.path.realpath(os.path.expanduser(text)))
    if not os.path.isdir(place):
        raise InputError(f"{place} is not a directory", hint="mount the disk, and create the directory")
    if not os.access(place, os.W_OK | os.X_OK):
        raise InputError(f"cannot write to {place}", hint="make it writable for the user that runs the node")
    warn_of_hazard(session, place)
    return place
