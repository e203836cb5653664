"""A succession passes all that one key has to its heir. This is what its steps share; procedure.py orders them.

Source: docs/spec/keys.md, "Succession".
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec.structs import replace

from dds.client.keys.encodings import restore_encodings
from dds.client.keys.manifests import inherit_objects
from dds.client.keys.plan import Plan
from dds.client.maintenance.estate import Estate
from dds.client.objects.restore_points import Point, RestorePoints
from dds.client.payment.executor import Executor
from dds.client.session import ClientSession, open_client
from dds.content.private import REVOKED_SECRETS, SECRET_PREFIX, Keys, bequest
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, NotFoundError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.inheriting import Later, joined
from dds.storage.client_state.sync_state import SyncState
from dds.storage.homes.build_home import BuildSecret
from dds.storage.homes.home import Home
from dds.storage.homes.known_nodes import load_known_nodes, save_known_nodes
from dds.wire.catalog import Entry

SCRATCH: Final = "succession"


@asynccontextmanager
async def scratch_client(home: Home, name: str, secret: BuildSecret) -> AsyncIterator[ClientSession]:
    """A session in a temporary home. Only what reaches the network lasts, so another machine can finish the work."""
    directory = home.root / f"{SCRATCH}-{name}"
    await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)
    try:
        made = await asyncio.to_thread(secret.make_home, directory)
        await asyncio.to_thread(lambda: save_known_nodes(made.known_nodes_file, load_known_nodes(home.known_nodes_file)))
        async with open_client(made) as client:
            yield client
    finally:
        await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)


@dataclass(slots=True)
class Succession:
    root: SigningKey
    old: ClientSession  # it has no money, so content is read through `new`
    new: ClientSession
    since_ms: int | None  # from when somebody else may have used the old key
    gives_up: bool = False  # what is unreachable
    had: int = 0  # base units: the old key's balance when the succession began
    gifts: int = 0  # base units that the heir has put into endowments
    entries: dict[CID, Entry] = field(default_factory=dict)  # the old catalog, including the `unverified`
    unverified: set[CID] = field(default_factory=set)  # entries that a thief may have written
    unverified_sites: set[str] = field(default_factory=set)  # whose address a thief may have made
    secrets: dict[bytes, bytes] = field(default_factory=dict)  # of the old catalog, and never a thief's
    inherited: dict[CID, Entry] = field(default_factory=dict)  # results of `inherit`
    failed: dict[CID, DDSError] = field(default_factory=dict)  # NotFoundError: it is certainly gone
    obsolete: set[CID] = field(default_factory=set)  # inherited, and released at the end unless the heir lists them
    obsolete_rooms: set[SegmentID] = field(default_factory=set)  # likewise the old key's heads and logs, inherited or not
    notes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)  # while there are any, the succession is unfinished
    plan: Plan = field(default_factory=Plan)
    with_erased: bool = True  # what was erased after `since_ms` returns; final once the plan is confirmed
    former_keys: Sequence[SigningKey] = ()  # those that the old key has succeeded, including the root
    later: Later = field(default_factory=Later)
    later_listed: dict[CID, Entry] = field(default_factory=dict)  # the unverified objects that were found
    left_erased: dict[CID, set[SegmentID]] = field(default_factory=dict)  # no step may inherit these
    deleted_uploads: dict[CID, set[SegmentID]] = field(default_factory=dict)  # only their store may
    removed_segments: set[SegmentID] = field(default_factory=set)  # of what stays removed
    estate: Estate = field(init=False)

    def __post_init__(self) -> None:
        restore = partial(restore_encodings, self)
        self.estate = Estate(self.new.network, self.new.ledger(), self.old.network.key.public, self.since_ms, restore)

    @property
    def is_revocation(self) -> bool:
        return self.old.network.key.public != self.root.public

    async def points(self, scope: str) -> tuple[Point | None, list[Point]]:
        """The old key's last restore point that no thief has written, and the later ones, oldest first."""
        points = await RestorePoints(self.old.network, scope).read()
        count = sum(self.since_ms is None or each.latest_ms <= self.since_ms for each in points)
        return points[count - 1] if count else None, points[count:]

    async def move(self, segments: Collection[SegmentID], *, take_back: bool = True) -> None:
        """Pass the old key's sponsorships of these segments to the heir, free of charge."""
        if take_back:
            await restore_encodings(self, segments)
        executor = Executor(self.new.ledger(), self.root)
        await executor.move_segments(self.old.network.key.public, self.new.network.key.public, segments, take_back=take_back)

    async def inherit(self, contents: Collection[CID]) -> dict[CID, Entry]:
        """Make objects the heir's, without listing them. Their entries are named by ContentID. The others are in `failed`."""
        self.failed |= {each: NotFoundError("it was erased") for each in contents if each in self.left_erased}
        wanted = [each for each in dict.fromkeys(contents) if each not in self.inherited and each not in self.left_erased]
        await inherit_objects(self, wanted)
        return {each: self.inherited[each] for each in contents if each in self.inherited}

    async def keep(self, entries: Mapping[CID, Entry]) -> None:
        """Inherit objects and list them in the heir's catalog. One that fails is reported, and listed unless unverified."""
        found = await self.inherit(entries)
        listed = {}
        for content, entry in entries.items():
            if content in found:
                listed[content] = replace(entry, needs=found[content].needs, holders=found[content].holders)
            elif content not in self.unverified:
                listed[content] = entry
                error = self.failed[content]
                (self.notes if isinstance(error, NotFoundError) else self.problems).append(f"{entry.name}: {error.message}")
        await self.list_entries(listed)

    async def list_entries(self, entries: Mapping[CID, Entry]) -> None:
        """Add entries to the heir's catalog. An object that it has already gets their names and renewal marks."""
        state = SyncState(self.new.catalog.database)

        def write() -> None:
            own = state.entries(entries)
            state.relist({cid: both for cid, each in own.items() if (both := joined(each, entries[cid])) != each})
            state.adopt(entries)

        await asyncio.to_thread(write)

    async def pass_keys(self, privates: Iterable[tuple[bytes, str, int] | None]) -> None:
        """Give the heir the keys of these private objects. They are derived, so they need no readable restore point."""
        old = self.old.network.key
        salts = {each[0] for each in privates if each}
        if self.is_revocation:
            salts |= {name.removeprefix(SECRET_PREFIX) for name in self.secrets if name.startswith(SECRET_PREFIX)}
        else:  # the heir's catalog may know better: a further home can follow after a revocation
            salts = await asyncio.to_thread(lambda: {each for each in salts if not self.new.keys.key_of(each)})
        passed = dict[bytes, bytes]()
        if self.is_revocation:  # their seeds also open what no catalog has listed
            passed[REVOKED_SECRETS] = b"".join(
                each.seed for each in (*self.former_keys, old) if each.public != self.root.public
            )
        if not self.is_revocation or any(each.public == self.root.public for each in self.former_keys):
            passed |= bequest(Keys(self.root.seed), salts, is_exposed=self.is_revocation)
        await asyncio.to_thread(self.new.catalog.secrets.put, passed)
