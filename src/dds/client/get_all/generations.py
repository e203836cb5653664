"""Decides which keys of an identity are read, and which of them are current.

The root and each name of a working key form a *line* of generations. Only its newest is current. An earlier one is read only if
the newest may not have taken everything over, and adds only what the later ones know nothing of.
Source: docs/spec/reading.md, "Getting everything".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from dds.client.discovery.former_keys import formers_among
from dds.client.get_all.items import TOO_FEW, Holdings, Item
from dds.client.get_all.sessions import Sessions
from dds.client.keys import key_list
from dds.client.keys.registration import ROOT_HEIR
from dds.client.keys.ring import generation_of, read_ring, salt_of
from dds.client.objects.checking import Check
from dds.client.payment.contracts import contracts_on_ledger, find_contracts, living
from dds.client.replicated.heads.keys import derive_key
from dds.client.stores.state import Gap
from dds.ledger.records import KEY_RINGS, WORKING_KEYS
from dds.primitives.errors import DDSError, NotFoundError, UnavailableError
from dds.primitives.keys import SigningKey
from dds.runtime.tasks import finished
from dds.storage.homes.working_key import derive_working_key

ROOT: Final = "root"
UNLISTED: Final = "unlisted"
GENERATIONS_GUESSED: Final = 64  # of each name

Read = Callable[[SigningKey, Sequence[SigningKey]], Awaitable[Holdings]]  # a key, and the others that it may have succeeded


@dataclass(slots=True)
class Generation:
    key: SigningKey
    name: str = ROOT
    number: int | None = None  # None: the root
    is_current: bool = False
    folder: tuple[str, ...] = ()
    holdings: Holdings | None = None  # None: it was not read, because a later one has all of it
    later: Sequence[Holdings] = ()

    @property
    def label(self) -> str:
        return self.name if self.number is None else f"{self.name}-{self.number}"

    @property
    def state(self) -> str:
        return "current" if self.is_current else UNLISTED if self.folder == (UNLISTED,) else "superseded"

    def items(self) -> Iterator[Item]:
        for item in () if self.holdings is None else self.holdings.items():
            if not any(each.knows(item) for each in self.later):
                yield item


@dataclass(slots=True)
class Generations:
    all: list[Generation] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)
    doubts: list[Gap] = field(default_factory=list)

    async def read_root(self, sessions: Sessions, root: SigningKey, names: Sequence[str], read: Read) -> None:
        """`names`: of working keys that an earlier release has made, which listed them only on the ledger."""
        network = (await sessions.start(root)).network
        ask = partial(key_list.ask_holders, network)
        listed = key_list.KeyList.of((await ask(derive_key(root, network.name, key_list.LABEL))).seen)
        known = listed
        if (ledger := network.configured_ledger()) is not None:
            with suppress(DDSError):
                ring = await read_ring(ledger, root.public)
                heir = ring.keys[ring.heir].name if ring.heir in ring.keys else ""
                known = known.with_keys(heir, [(each.name, generation_of(each.salt)) for each in ring.keys.values()])
        found = await key_list.find_keys(root, network.name, ask, [*names, *dict(known.generations)])
        known = known.with_keys("", [(each.name, generation_of(each.salt)) for each in found.ring.keys.values()])
        if found.doubt:
            self.doubts.append(Gap("the list of keys", TOO_FEW))
        for name in sorted(set(names) - dict(known.generations).keys()):
            self.gaps.append(Gap(f"the key {name}", NotFoundError("no catalog of it was found")))
        has_moved = False
        for name, newest in known.generations:
            line = [Generation(derive_working_key(root, name, salt_of(each)), name, each) for each in range(newest, -1, -1)]
            formers = [root, *(each.key for each in line)]
            line[0].holdings = await read(line[0].key, formers)
            is_main = not has_moved and (name == known.heir or (not known.heir and ROOT_HEIR in line[0].holdings.secrets))
            has_moved |= is_main
            line[0].folder = () if is_main else ("keys", name)
            is_finished = dict(listed.generations).get(name) == newest and (listed.heir == name or not is_main)
            await self._add(sessions, line + [Generation(root)] * is_main, formers, read, is_finished=is_finished)
        if not has_moved:
            await self._add(sessions, [Generation(root, holdings=await read(root, []))], [], read, is_finished=True)

    async def read_working_key(self, sessions: Sessions, key: SigningKey, name: str, salt: bytes, read: Read) -> None:
        await sessions.start(key)
        line = [Generation(key, name, generation_of(salt), holdings=await read(key, []))]
        await self._add(sessions, line, [], read, is_finished=True)

    async def unlisted(self, sessions: Sessions, formers: Sequence[SigningKey] = ()) -> list[Generation]:
        """Find the objects that no catalog lists. If stopped nodes have none at all, their manifests still tell what the keys
        have published. `formers`: further keys that the identity may have had.
        """
        stores = sessions.stores
        read = [each for each in self.all if each.holdings is not None]
        keys = [*(each.key for each in self.all), *formers]
        if stores is None:
            found = [await self._unsent(sessions, each, keys) for each in read if each.is_current]
            return [each for each in found if next(each.items(), None)]
        if any(each.holdings and each.holdings.has_catalog for each in read):
            return []
        holdings = Holdings(await sessions.of(read[0].key), keys)

        def take() -> None:
            accounts = {each.public for each in keys}
            for account in accounts.union(*map(stores.heirs_of, accounts)):
                holdings.take_manifests(stores.published_by(account))

        await finished(asyncio.to_thread(take))
        later = [each.holdings for each in read if each.holdings is not None]
        return [Generation(read[0].key, UNLISTED, folder=(UNLISTED,), holdings=holdings, later=later)]

    async def _unsent(self, sessions: Sessions, owner: Generation, keys: Sequence[SigningKey]) -> Generation:
        """A put returns before its entry is on the network. If its home was lost then, only the ledger leads to the object."""
        listed = owner.holdings
        assert listed is not None
        network, catalog = listed.client.network, listed.client.catalog
        holdings = Holdings(listed.client, keys, secrets=listed.secrets)
        if (ledger := network.configured_ledger()) is not None:
            what = f"the objects of {owner.label} that its catalog lacks"
            accounts = set(formers_among(listed.secrets))
            known = {each.public: each for each in keys if each.public in accounts}
            try:
                formers = [(await sessions.of(each)).network for each in known.values()]
                found = await Check(network, catalog, ledger).objects_beyond(listed.segments, formers)
                for content in sorted(found.contents - listed.parts - listed.objects.keys() - listed.removed):
                    await holdings.take_own(content)
                if not found.is_complete:
                    self.doubts.append(Gap(what, UnavailableError("not all paid segments were searched")))
                elif found.has_rootless and accounts - known.keys():
                    self.doubts.append(Gap(what, UnavailableError("only a former key finds its own; pass --backup FILE")))
            except DDSError as error:
                self.doubts.append(Gap(what, error))
        return Generation(owner.key, UNLISTED, folder=(UNLISTED,), holdings=holdings)

    async def _add(
        self, sessions: Sessions, line: Sequence[Generation], formers: Sequence[SigningKey], read: Read, *, is_finished: bool
    ) -> None:
        """`line`: the newest first, which has been read. `is_finished`: the succession that led to it is known to be."""
        newest = line[0]
        assert newest.holdings is not None
        self.all += line
        newest.is_current = not await _has_heir(sessions, newest.key)
        if not newest.is_current:
            newest.folder = "superseded", newest.label
            why = (
                "read more nodes, or pass its name with --key"
                if newest.number is None or formers
                else "pass --backup FILE, which derives it"
            )
            self.gaps.append(Gap(f"the key that has replaced {newest.label}", NotFoundError(f"it is unknown; {why}")))
        if len(line) > 1 and not (newest.holdings.has_catalog or newest.holdings.gaps):
            self.gaps.append(Gap(f"the catalog of the key {newest.label}", NotFoundError("no holder of it was found")))
        elif not (newest.holdings.has_catalog or newest.holdings.gaps) and (why := await _may_store(sessions, newest.key)):
            todo = "run 'dds catalog sync' in the home that has stored it"
            self.gaps.append(Gap(f"the catalog of the key {newest.label}", NotFoundError(f"none was found, {why}; {todo}")))
        if is_finished and newest.holdings.has_catalog:
            return
        later = [newest.holdings]
        for each in line[1:]:
            each.holdings = await read(each.key, formers)
            each.later = tuple(later)
            each.folder = "superseded", each.label
            if next(each.items(), None) is not None:
                where = "/".join(each.folder)
                why = f"{newest.label} may not have taken everything over from {each.label}, whose other data is in {where}"
                self.doubts.append(Gap("the newest key", UnavailableError(why)))
            if each.holdings.has_catalog:
                return
            later.append(each.holdings)


def guessed_keys(root: SigningKey, names: Sequence[str]) -> list[SigningKey]:
    """For stores without heads, where nothing says which generations exist."""
    numbers = range(GENERATIONS_GUESSED)
    return [
        derive_working_key(root, name, salt_of(each)) for name in sorted({*names, key_list.DEFAULT_NAME}) for each in numbers
    ]


async def _may_store(sessions: Sessions, key: SigningKey) -> str:
    """Why a key without a catalog may have objects all the same; empty if the ledger denies it, or the network has none."""
    unknown = "and the ledger cannot tell whether the account pays for stored data"
    if (ledger := (await sessions.of(key)).network.configured_ledger()) is None:
        return unknown if sessions.is_ledger_silent else ""
    try:
        found = await find_contracts(ledger, await contracts_on_ledger(ledger, key.public))
    except DDSError:
        return unknown
    is_paying = any(each.staying_segments for each in living(key.public, found).values())
    return "but the account pays for stored data" if is_paying else ""


async def _has_heir(sessions: Sessions, key: SigningKey) -> bool:
    """As far as the ledger or the stopped nodes tell."""
    if sessions.stores is not None:
        return bool(await asyncio.to_thread(sessions.stores.heirs_of, key.public))
    if (ledger := (await sessions.of(key)).network.configured_ledger()) is not None:
        with suppress(DDSError):
            return any(
                each and each.heir for each in await ledger.find_many([(KEY_RINGS, key.public), (WORKING_KEYS, key.public)])
            )
    return False
