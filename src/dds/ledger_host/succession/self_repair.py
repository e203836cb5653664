"""Keeps a single host from serving a database that is damaged, empty, or not the one that the nodes have verified.

The host rebuilds it from their copies, and adds those of its own later blocks that still give their roots.
Source: docs/spec/hosts.md, "Rebuilding".
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from cachetools import FIFOCache

from dds.engines.checkpoints import remove_store
from dds.engines.replica import Replica
from dds.ledger.host_records import Hosting
from dds.ledger.records import HOSTING, NUMBERS
from dds.ledger_client.copies import NodeCopy, find_copies, update_copies
from dds.ledger_client.rebuilding import rebuild
from dds.ledger_host.roster import Roster
from dds.ledger_host.succession.state import set_store_aside
from dds.primitives.errors import ConfigError, DDSError, DiskFullError, InputError, StorageError, UnavailableError
from dds.protocol.ledger_checks import is_overruled
from dds.runtime.logs import event
from dds.runtime.tasks import finished, within
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.disk.fileops import FileOps, disk_errors
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from dds.storage.ledger_state.ledger_check import MALFORMED, checked_head, damaged_until
from dds.storage.ledger_state.ledger_store import LedgerStore, StoredHead
from dds.transport.client import PeerClient
from dds.transport.routes import Request, Route, rpc_route
from dds.wire.discovery import NODE, SIGNED_RECORD_BYTES_MAX, open_record
from dds.wire.ledger_api import head_signers
from dds.wire.ledger_hosts import OBJECTION_PATH, Objection, ObjectionReply

REBUILT_NAME: Final = "rebuilt.sqlite"
OBJECTORS_MIN: Final = 2  # or the only node that answers could take the ledger back to its own old copy
OBJECTORS_MAX: Final = 64
OBJECTION_S: Final = 90.0  # for which one counts; a node repeats it sooner
COUNT_PAUSE_S: Final = 10.0  # anyone may object, and each count costs a search for the copies
LAST_COPY_S: Final = 3.0  # that a stopping host waits for the nodes
REFUSED: Final = "most nodes with a copy refuse this host's blocks"
NO_COPY_HINT: Final = (
    "the host rebuilds the ledger as soon as a node with a copy answers. To go back to a backup instead, stop it, move "
    "ledger.sqlite* aside and run 'dds ledger restore'"
)

_log: Final = logging.getLogger("dds.ledger")


class SelfRepair:
    """`damage` says why the database cannot be used, as of the last `examine`."""

    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self._files = roster.files
        self.damage: DDSError | None = None
        self._head: StoredHead | None = None
        self._objections = FIFOCache[bytes, tuple[float, Objection]](OBJECTORS_MAX)  # by node, with the time of each
        self._alarm = asyncio.Event()
        self._suspicion = ""  # why the host has stopped serving
        self._upheld: list[NodeCopy] = []  # the copies of a majority that objects
        self._tried_root = b""  # of the newest of those

    def records(self) -> list[bytes]:
        """Of the nodes that have objected. A host that has lost all its files knows no others."""
        return [each.record for _, each in self._objections.values()]

    # -- before serving ---------------------------------------------------------------------------------------------------

    async def examine(self) -> None:
        path = self._files.store_file
        self._head = self.damage = None
        try:
            head = await finished(asyncio.to_thread(checked_head, path))
            if head is not None and self._roster.follower.trust.genesis not in (None, head.genesis_hash):
                raise ConfigError(f"{path} is the ledger of another network", hint="use the genesis that it was created with")
            self._head = head
        except (StorageError, ConfigError) as error:
            if isinstance(error, DiskFullError) or error.fields.get("in_use"):
                raise
            self.damage = error

    async def repair(self, *, has_served: bool) -> None:
        """Rebuild the examined database if it needs that. `has_served`: registered nodes have called this host before.

        Raises:
            UnavailableError: it must not be served, and no node offers a usable copy now.
            StorageError, ConfigError: it is damaged, and no node is known.
        """
        if self.damage is not None and not self._roster.follower.nodes():
            raise self.damage
        copies = self._upheld or await self._copies()
        if (head := self._head) is None:
            has_history = copies or has_served or CheckpointDirectory(self._files.checkpoints_dir).heights()
            if self.damage is not None or (has_history and self._roster.follower.nodes()):
                await self._rebuild(copies, self.damage.message if self.damage else f"{self._files.store_file} is empty")
        elif later := [each for each in copies if each.head.height > head.height and each.head.time_ms >= head.time_ms]:
            await self._rebuild(later, f"the database ends at block {head.height:,}, but nodes have {later[0].head.height:,}")
        elif self._suspicion:
            with suppress(UnavailableError):  # the database has passed its check
                await self._rebuild(copies, self._suspicion, is_sound=self._suspicion == REFUSED)
        elif copies and (height := await finished(asyncio.to_thread(damaged_until, self._files.store_file))) is not None:
            with suppress(UnavailableError):  # the state is sound, so no block may be lost for this
                await self._rebuild(
                    [each for each in copies if each.head.height >= height], "an old block or event is malformed"
                )

    async def _copies(self) -> list[NodeCopy]:
        """Those that this host has signed since it was appointed or restored, newest first."""
        roster = self._roster
        async with PeerClient(None, network=roster.network) as peers:
            found = await find_copies(roster.follower, peers)
        restored_ms = self._files.restored_ms()
        appointed_ms = roster.changes[-1].hosts.appointed_ms if roster.changes else 0
        return [
            each
            for each in found
            if roster.key.public in head_signers(each.signed, roster.network)[1]
            and each.head.time_ms >= appointed_ms
            and not is_overruled(each.head, restored_ms, wall_clock_ms())
        ]

    async def _rebuild(self, copies: list[NodeCopy], why: str, *, is_sound: bool = False) -> None:
        """`is_sound`: the database has shown no damage, so it stays if the copies lead to the same state."""
        self._suspicion = ""
        self._upheld = []
        path = self._files.root / REBUILT_NAME
        try:
            await rebuild(self._roster.follower, path, lambda height: None, copies)
        except UnavailableError as error:
            self._tried_root = b""
            raise UnavailableError(f"{why}; {error.message}", hint=NO_COPY_HINT) from None
        if (height := await finished(asyncio.to_thread(self._install, path, is_sound))) is None:
            event(_log, logging.WARNING, "the nodes' copies lead to this host's state, so it keeps its database", why=why)
            return
        self.damage = None
        event(_log, logging.WARNING, "the ledger was rebuilt from the nodes' copies", why=why, height=height)

    def _install(self, path: Path, is_sound: bool) -> int | None:
        files = self._files
        with closing(Replica.open(path, files.genesis())) as replica:
            if files.store_file.exists():
                _salvage(files.store_file, replica)
        if is_sound and self._head is not None and (self._head.height, self._head.root) == (replica.height, replica.root):
            remove_store(path)  # it lacks the events before the copy's checkpoint
            return None
        set_store_aside(files)
        with disk_errors(f"writing {files.store_file}"):
            for suffix in ("-wal", "-shm"):  # SQLite would apply the log of a deleted database to the new one
                files.store_file.with_name(files.store_file.name + suffix).unlink(missing_ok=True)
            path.replace(files.store_file)
            FileOps().sync_directory(files.root)
        return replica.height

    # -- while serving ----------------------------------------------------------------------------------------------------

    def route(self) -> Route:
        async def hear(request: Request, objection: Objection) -> ObjectionReply:
            node = open_record(objection.record, NODE, self._roster.network).node_id
            if node != request.peer:
                raise InputError("a node may object only with its own record")
            self._objections[node] = asyncio.get_running_loop().time(), objection
            self._alarm.set()
            return ObjectionReply(self._files.restored_ms())

        return rpc_route(OBJECTION_PATH, Objection, hear, max_body_bytes=2 * SIGNED_RECORD_BYTES_MAX)

    async def until_suspect(self, replica: Replica) -> None:
        """Return when the database shows damage, or most nodes with a copy refuse this host's blocks."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        replica.store.on_damage = lambda: loop.call_soon_threadsafe(self._alarm.set)
        while not (replica.store.damage or self._upheld):
            await self._alarm.wait()
            await asyncio.sleep(COUNT_PAUSE_S)
            self._alarm.clear()
            with suppress(StorageError):
                await self._count_objections(replica, max(began_s, loop.time() - OBJECTION_S))
        self._suspicion = replica.store.damage or REFUSED

    async def leave_copies(self, replica: Replica) -> None:
        """Before a clean stop: have the nodes copy the last blocks, in case the database does not come back."""

        async def until_copied() -> None:
            height = 0
            while height < replica.height and (hosting := replica.find(HOSTING)) is not None:
                height = replica.height
                await update_copies(self._roster.follower, height, hosting.nodes)

        with suppress(DDSError, TimeoutError):
            await within(until_copied(), LAST_COPY_S)

    async def _count_objections(self, replica: Replica, since_s: float) -> None:
        objectors = {node: each.root for node, (at_s, each) in self._objections.items() if at_s >= since_s}
        found = await self._copies() if objectors else []
        registered = await asyncio.to_thread(lambda: [each for each in found if replica.find(NUMBERS, each.node)])
        nodes = (await asyncio.to_thread(replica.find, HOSTING) or Hosting()).nodes
        copies = registered if nodes else found  # a ledger that has started empty knows none of them
        objecting = [each for each in copies if objectors.get(each.node) == each.head.root]
        if len(objecting) < min(OBJECTORS_MIN, nodes):
            return
        # Only once for each state: if the nodes are wrong, rebuilding changes nothing.
        if 2 * len(objecting) > len(copies) and objecting[0].head.root != self._tried_root:
            self._tried_root = objecting[0].head.root
            self._upheld = objecting


def _salvage(old: Path, replica: Replica) -> None:
    """Add the blocks that no node had copied yet, as far as they can be read and give their roots."""
    with suppress(DDSError, *MALFORMED), closing(LedgerStore(old)) as store:
        while (block := store.block(replica.height + 1)) is not None:
            replica.apply(replica.height + 1, block.time_ms, block.txs)
            if replica.root_next != block.root:
                return
            replica.commit()
