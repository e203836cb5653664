"""Passes the ledger's state from a single host to the hosts that start an engine after it.

The outgoing host stops at the block that hands over, and offers that state as a checkpoint. So does every host that has
fetched it. Source: docs/spec/hosts.md, "Starting an engine".
"""

from __future__ import annotations

import asyncio
import shutil
from contextlib import closing, suppress
from typing import Final

from dds.engines.checkpoints import begin_with, believed
from dds.engines.replica import Replica
from dds.ledger.genesis import hash_of
from dds.ledger_client.checkpoints import fetch, kept_by
from dds.ledger_client.client import LedgerClient
from dds.ledger_host.keeping import Keeper
from dds.ledger_host.members import Member
from dds.ledger_host.roster import Roster, member_of
from dds.primitives.errors import FormatError, NotFoundError, RemoteError, UnavailableError
from dds.runtime.tasks import cancel_all, finished
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.home import private_directory
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory, CheckpointFile
from dds.storage.ledger_state.ledger_home import FETCHED_NAME, LedgerHome
from dds.transport.client import PeerClient

REPLACED_NAME: Final = "replaced.sqlite"


def offer_last_state(roster: Roster) -> None:
    """Take the checkpoint that the new hosts start from, if this host made the last block before theirs."""
    files, start, shelf = roster.files, roster.start, CheckpointDirectory(roster.files.checkpoints_dir)
    if start is None or start.is_appointment or start.first_height - 1 in shelf.heights() or not roster.has_state():
        return
    if roster.key.public in roster.changes[start.hosts.generation - 1].hosts.keys:
        with closing(Replica.open(files.store_file, files.genesis())) as replica:
            if replica.height == start.first_height - 1:
                Keeper(replica, replica.genesis, roster.key, shelf).take_present()


def awaits_state(roster: Roster) -> bool:
    """Whether this machine agreed to start the present run, and has not fetched its state. Later, that would be a rollback."""
    marker = roster.files.standby_file
    return marker.exists() and marker.read_bytes() == roster.instance.name.encode()


async def fetch_first_state(roster: Roster) -> None:
    """Replace the database with the state that the present engine started from.

    Raises:
        UnavailableError: nobody offers it now; nothing was changed.
    """
    files, start, genesis = roster.files, roster.start, roster.files.genesis()
    assert start is not None
    outgoing, height, path = roster.changes[start.hosts.generation - 1].hosts, start.first_height - 1, files.root / FETCHED_NAME
    sources = {
        each.node_id: each for each in (*map(member_of, outgoing.hosts), *roster.hosts) if each.node_id != roster.key.public
    }

    async def offering(source: Member) -> LedgerClient | None:
        peers.learn(source.node_id, [(source.host, source.port)])
        with suppress(RemoteError, FormatError):
            if height in {offer.height for offer in (await kept_by(peers, source.node_id)).checkpoints}:
                return LedgerClient(peers, source.node_id, network=genesis.network, genesis=hash_of(genesis))
        return None

    async with PeerClient(roster.key, network=genesis.network) as peers:
        asking = [asyncio.create_task(offering(source)) for source in sources.values()]
        try:
            for answer in asyncio.as_completed(asking):
                with suppress(RemoteError, NotFoundError, FormatError):
                    if client := await answer:
                        client.trust_former(outgoing.keys)
                        await fetch(client, path, height=height)
                        return await finished(asyncio.to_thread(_begin, files, outgoing.keys, height))
        finally:
            await cancel_all(asking)
    raise UnavailableError(f"no host offers the state at block {height:,}")


def _begin(files: LedgerHome, signers: frozenset[bytes], height: int) -> None:
    path = files.root / FETCHED_NAME
    with closing(CheckpointFile(path)) as file:
        genesis, head = believed(file, signers)
        if head.height != height:
            raise FormatError("the checkpoint is of another block")
        set_store_aside(files)
        begin_with(files.store_file, genesis, head, file)
    write_atomic(files.standby_file, b"")
    with disk_errors(f"writing {files.checkpoints_dir}"):
        path.replace(CheckpointDirectory(private_directory(files.checkpoints_dir)).path(height))


def set_store_aside(files: LedgerHome) -> None:
    """Keep the old database: it may hold history that no other host has. Its checkpoints may be of that history, and go."""
    store = files.store_file
    with disk_errors(f"moving {store} aside"):
        with suppress(FileNotFoundError):
            shutil.rmtree(files.checkpoints_dir)
        for suffix in ("-shm", "-wal", "") if store.exists() else ():
            target = store.with_name(REPLACED_NAME + suffix)
            target.unlink(missing_ok=True)
            with suppress(FileNotFoundError):
                store.with_name(store.name + suffix).rename(target)
