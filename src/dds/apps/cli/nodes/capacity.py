"""Proposes a new node's capacity from its disk, and tells an operator what a capacity is worth.

A proposal stays open until the node registers, so that joining can fit it to the operator's tokens. A capacity that the
operator has named is never changed. Source: docs/manual/network.md, "Capacity".
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
from dds.apps.cli.common.session import Session
from dds.primitives.errors import DDSError
from dds.primitives.money import about_tokens
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.protocol.space_report import Prospect
    from dds.storage.homes.home import NodeConfig, NodeHome


def propose_capacity(home_root: Path, files: NodeHome) -> tuple[int, str]:
    """The capacity, and what to tell the operator."""
    from dds.ledger.params import Params
    from dds.protocol.offer import proposed_capacity
    from dds.storage.disk.fileops import FileOps

    place = files.store_dir if files.store_dir.exists() else home_root
    free, taken = FileOps().free_bytes(place), _offered_by_others(place, files)
    capacity = proposed_capacity(max(0, free - taken), Params())
    others = f", of which other nodes offer {human_bytes(taken)}" if taken else ""
    found = f"the disk has {human_bytes(free)} free{others}"
    return capacity, f"proposed capacity: {human_bytes(capacity)} ({found}); --capacity chooses another"


def _offered_by_others(place: Path, own: NodeHome) -> int:
    """The unused capacity of this user's running storage nodes on the same disk."""
    from dds.placement.roles import STORAGE_ROLES
    from dds.platforms.mounts import file_system
    from dds.runtime.processes import running_homes
    from dds.storage.homes.home import NodeHome, load_node_config

    total = 0
    for files in map(NodeHome, running_homes() - {own.root}):
        with suppress(DDSError, OSError):  # a ledger host, or a node that is being removed
            config = load_node_config(files.config_file)
            if STORAGE_ROLES.intersection(config.roles) and file_system(files.store_dir).disk == file_system(place).disk:
                total += max(0, config.capacity_bytes - _stored_bytes(files.store_dir))
    return total


def _stored_bytes(store: Path) -> int:
    total = 0
    for path in store.rglob("*"):
        with suppress(OSError):  # deleted meanwhile
            total += path.lstat().st_size
    return total


def note_proposal(files: NodeHome, capacity_bytes: int) -> None:
    from dds.storage.disk.fileops import write_atomic

    write_atomic(files.proposal_file, b"%d" % capacity_bytes)


def is_proposal(files: NodeHome, config: NodeConfig) -> bool:
    """An edit of node.toml ends a proposal too."""
    return files.proposal_file.exists() and files.proposal_file.read_bytes() == b"%d" % config.capacity_bytes


async def read_prospects(desk: LedgerSession, config: NodeConfig, number: int | None) -> list[Prospect]:
    """One for each of the node's storage roles. `number`: None before it registers."""
    from dds.ledger.months import month_price
    from dds.ledger_client.disks import read_disks
    from dds.placement.roles import STORAGE_ROLES
    from dds.protocol.space import Disk
    from dds.protocol.space_report import NEW_DISK, prospect

    params, chain, found = await desk.params(), await desk.chain(), []
    for role in sorted(STORAGE_ROLES.intersection(config.roles)):
        disks = await read_disks(desk.client, role)
        used_bytes = sum(each.used_bytes for each in disks if each.number == number)
        own, others = Disk(NEW_DISK, config.capacity_bytes, used_bytes), [each for each in disks if each.number != number]
        # A lane without sellers still has its first price, and follows this node's ask from the next epoch on.
        price = chain.lane(role).price if others else config.ask_price_min or chain.lane(role).price
        found.append(prospect(others, own, role, partial(month_price, price, params=params)))
    return found


def prospects_json(session: Session, config: NodeConfig, number: int | None) -> list[Prospect] | None:
    """For the result of a command that has done its work: None if nobody reads JSON, or the ledger no longer answers."""
    if session.json and number is not None:
        with suppress(DDSError):
            return with_ledger(session, lambda desk: read_prospects(desk, config, number), node=config)
    return None


async def tell_prospects(desk: LedgerSession, config: NodeConfig, number: int | None) -> None:
    """Say how much of the capacity the network can use, and what that earns."""
    from dds.protocol.archive import ARCHIVE_NODES_MIN
    from dds.protocol.space_report import Addition

    say, size = desk.session.say, human_bytes(config.capacity_bytes)
    for each in await read_prospects(desk, config, number):
        full, now = (f"{about_tokens(amount)} a month" for amount in (each.full_month, each.expected_month))
        what = "the archive" if each.role == "asn" else "the network"
        if each.usable_bytes is None:
            needed = f" (it needs {ARCHIVE_NODES_MIN})" if each.role == "asn" else ""
            say(f"{what} has too few nodes to store anything yet{needed}; with all {size} in use, this one would earn {full}")
            continue
        why = "; the rest needs larger disks on other nodes" if each.is_limited else ""
        say(f"{what} can use {human_bytes(each.usable_bytes)} of the node's {size}{why}")
        say(f"compared with {what} without it, that adds {Addition(0, each.adds_bytes, each.adds_losses).text}")
        say(f"at today's price it earns {full} once {what} is full, and {now} with its part of today's data")
