"""`dds node resize-disk` and `dds node remove-disk`. Each records a limit, and waits until the disk is within it.

A running node moves the data. For a stopped one, the command opens the store and does the same work.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.ledger_session import WalletOption, YesOption
from dds.apps.cli.common.node_home import load
from dds.apps.cli.common.session import Session, command_hint, progress_on, run_async
from dds.apps.cli.nodes.disks import parse_disk_limit, remind_of_unit, stake_for_capacity
from dds.apps.cli.nodes.node_set import set_capacity
from dds.primitives.errors import ConfigError, DDSError, DiskFullError, InputError, StorageError, UnavailableError
from dds.primitives.units import GIB, human_bytes

if TYPE_CHECKING:
    from dds.storage.fragments.disk_space import DiskUse
    from dds.storage.homes.home import NodeConfig, NodeHome

POLL_S: Final = 2.0
SPARE_BYTES: Final = GIB  # of capacity beyond what is stored, for sealing and repairs

DiskArgument = Annotated[str, typer.Argument(metavar="DIR", help="The disk, as 'dds node status' lists it.")]


def resize_disk(
    session: Session,
    directory: DiskArgument,
    disk_limit: Annotated[str, typer.Argument(metavar="SIZE", help="The most to store there, such as 2TB, or 'none'.")],
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Change how much the node may store on one disk.

    The excess moves to its other disks, and its capacity follows the change. This also cancels a removal.
    """
    files, _ = load(session)
    limit = parse_disk_limit(session, disk_limit)
    name, place = _find(files, directory, or_removed=False)
    _apply(session, name, limit, wallet, yes=yes)
    text = "has no limit" if limit is None else f"is limited to {human_bytes(limit)}"
    _result(session, {"path": str(place), "limit_bytes": limit}, f"the disk at {place} {text}")
    if limit is None:
        more = command_hint("node set --capacity SIZE", session)
        session.say(f"lifting a limit does not raise the capacity; to offer more: {more}")


def remove_disk(session: Session, directory: DiskArgument) -> None:
    """Move an added disk's data to the node's other disks, and stop using it.

    The node serves meanwhile, and its capacity is lowered. After an interruption, it goes on by itself.
    """
    from dds.storage.fragments.disks import FIRST, REMOVING

    files, _ = load(session)
    name, place = _find(files, directory, or_removed=True)
    move = command_hint("node move DIR", session)
    if name == FIRST:
        raise InputError(f"{place} is the first disk, which has the journal", hint=f"move it, also onto an added disk: {move}")
    _apply(session, name, REMOVING, None, yes=False)
    text = f"the node no longer uses {place}"
    if files.store_dir.resolve().is_relative_to(place):
        text = f"the added disk is removed, but the node's store is in {place} too (to move it: {move})"
    remind_of_unit(session)
    _result(session, {"path": str(place)}, text)


def _result(session: Session, data: dict[str, object], text: str) -> None:
    capacity = load(session)[1].capacity_bytes
    session.result({**data, "capacity_bytes": capacity}, [text, f"the node offers {human_bytes(capacity)}"])


def _find(files: NodeHome, text: str, *, or_removed: bool) -> tuple[str, Path]:
    """Return the disk's name and place."""
    from dds.storage.fragments.disks import FIRST, added_disks, removed_disks
    from dds.storage.fragments.store_identity import check_store

    check_store(files)
    store = files.store_dir
    wanted = Path(os.path.realpath(os.path.expanduser(text)))
    removed = removed_disks(store) if or_removed else []
    for link in (*added_disks(store), store, *removed) if text.strip() and store.exists() else ():
        if wanted in (path := link.resolve(), path.parent):
            return (FIRST, path) if link == store else (link.stem, path.parent)
    raise InputError(f"the node has no disk at {text!r}", hint="'dds node status' lists its disks")


def _apply(session: Session, name: str, limit: int | None, wallet: str | None, *, yes: bool) -> None:
    from dds.storage.disk.fileops import disk_errors
    from dds.storage.fragments.disks import set_limit
    from dds.storage.fragments.moving import changing_disks
    from dds.storage.fragments.store_identity import check_store, note_disks

    files, config = load(session)
    with changing_disks(files), disk_errors("changing a disk's limit"), _measuring(files, config) as readings:
        capacity = _plan(config, next(readings), name, limit)
        if capacity > config.capacity_bytes:
            stake_for_capacity(session, capacity, wallet, yes=yes)
        set_limit(files.store_dir, name, limit)  # before the capacity, or a repetition would change that twice
        if capacity != config.capacity_bytes:
            try:
                set_capacity(session, capacity)
            except DDSError as error:  # a failing disk cannot wait for the ledger
                again = command_hint(f"node set --capacity {capacity}", session)
                session.say(f"warning: the capacity is unchanged: {error.message}; try later: {again}")
        _wait(session, readings, name)
        check_store(files)  # a disk that has dropped out is not listed either, but still has its data
        note_disks(files)


def _plan(config: NodeConfig, before: list[DiskUse], name: str, limit: int | None) -> int:
    """Return the node's new capacity. Raises DiskFullError."""
    from dds.storage.fragments.disk_space import capacity_after, room_after_moving

    if (disk := next((each for each in before if each.name == name), None)) is None:
        return config.capacity_bytes  # it was removed before
    changed = replace(disk, limit_bytes=limit)
    after = [changed if each is disk else each for each in before]
    if changed.excess_bytes > disk.excess_bytes and (lacking := -room_after_moving(after)) > 0:
        raise DiskFullError(
            f"the other disks lack {human_bytes(lacking)} for this disk's data; nothing was changed",
            hint="add a disk, or first hand data over to other nodes: dds node set --capacity SIZE",
        )
    change = 0 if limit is None or disk.limit_bytes is None else max(0, limit) - max(0, disk.limit_bytes)
    return capacity_after(config.capacity_bytes, change, after, SPARE_BYTES)


def _wait(session: Session, readings: Iterator[list[DiskUse]], name: str) -> None:
    from dds.client.results import Progress
    from dds.storage.fragments.draining import OBSTACLE_HINT

    total = None
    with progress_on(session) as show:
        for disks in readings:
            disk = next((each for each in disks if each.name == name), None)
            if disk is None or not disk.is_draining:
                return
            if disk.obstacle:
                raise StorageError(f"the disk still holds {human_bytes(disk.used_bytes)}: {disk.obstacle}", hint=OBSTACLE_HINT)
            if total is None:
                total = disk.excess_bytes
                session.say(f"moving {human_bytes(total)}; a running node begins within a minute, and needs no terminal")
            show(Progress("moving", max(0, total - disk.excess_bytes), total))


@contextmanager
def _measuring(files: NodeHome, config: NodeConfig) -> Iterator[Iterator[list[DiskUse]]]:
    """Yield endless measurements of the disks. From one to the next, the data moves on."""
    from dds.node.keep.own_store import open_own_store
    from dds.storage.fragments.draining import drain_alone

    try:
        store = open_own_store(config, files)
    except ConfigError as error:
        if not error.fields.get("in_use"):
            raise
    else:
        with closing(store):
            yield drain_alone(store)
        return
    yield _polling(files, config.network)


def _polling(files: NodeHome, network: str) -> Iterator[list[DiskUse]]:
    from dds.client.own_node import disk_uses

    while (disks := run_async(disk_uses(files, network))) is not None:
        yield disks
        time.sleep(POLL_S)  # the node moves the data; this only follows its progress
    raise UnavailableError("the node is starting or has stopped", hint="restart it, and repeat this")
