"""Finds a root's working keys without the ledger.

A key derives from the root, its name and its generation. A head of the root lists the names, and each generation that was used
has a catalog. Source: docs/spec/keys.md, "Finding keys".
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from dds.client.discovery.network import Network
from dds.client.keys.ring import Ring, balance_of, generation_of, salt_of
from dds.client.keys.succession import scratch_client
from dds.client.payment.executor import Executor
from dds.client.replicated.heads.holders import Poll, ledger_group
from dds.client.replicated.heads.keys import HeadKey, derive_key
from dds.client.results import PutOptions
from dds.client.stores.catalog.reading import LABEL as CATALOG_LABEL
from dds.ledger.key_records import WorkingKey
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import cid_text
from dds.primitives.errors import InsufficientBalance, UnavailableError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ipns_names import ed25519_key
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.protocol.lookup import Lookup
from dds.protocol.terms import DAY_MS
from dds.runtime.tasks import gather_all
from dds.storage.homes.build_home import BuildSecret
from dds.storage.homes.home import Home
from dds.storage.homes.working_key import derive_working_key
from dds.wire.codec import Message, decode_versioned, encode
from dds.wire.heads import NOTHING
from dds.wire.ipns import open_record

LABEL: Final = "keys"
VERSION: Final = 1
DEFAULT_NAME: Final = "main"
GENERATIONS_PROBED: Final = 8  # beyond the last known one; a revoked key's catalog expires, so there may be gaps
KEPT_MS: Final = 50 * 365 * DAY_MS  # only the root renews the list, and it may not be used for many years
LOAN_MAX: Final = TOKEN  # base units that the list's payer gets; it returns nearly all

ReadNote = Callable[[HeadKey], Awaitable[Lookup[bytes]]]  # the note of a head's newest record


class KeyList(Message, frozen=True):
    version: int = VERSION
    heir: str = ""  # the name of the key to which the root has moved
    generations: tuple[tuple[str, int], ...] = ()  # the newest of each name

    @classmethod
    def of(cls, note: bytes | None) -> KeyList:
        return cls() if note is None else decode_versioned(note, cls, VERSION, "the list of keys")

    def with_keys(self, heir: str, generations: Iterable[tuple[str, int]]) -> KeyList:
        newest = dict(sorted((*self.generations, *generations)))
        return KeyList(VERSION, heir or self.heir, tuple(newest.items()))

    def with_ring(self, ring: Ring) -> KeyList:
        return self.with_keys(ring.heir_name, [(each.name, generation_of(each.salt)) for each in ring.keys.values()])

    def ring(self, root: SigningKey) -> Ring:
        """Each generation is the heir of the one before it. The epochs are unknown."""
        keys = {}
        first = b""
        for name, newest in self.generations:
            accounts = [derive_working_key(root, name, salt_of(each)).public for each in range(newest + 1)]
            for number, (account, heir) in enumerate(zip(accounts, [*accounts[1:], b""], strict=True)):
                keys[account] = WorkingKey(root.public, name, salt_of(number), -1, -1, 0 if heir else -1, heir)
            if name == self.heir:
                first = accounts[0]
        return Ring(keys, first, {})


@dataclass(frozen=True, slots=True)
class FoundKeys:
    ring: Ring
    doubt: bool  # a head could not be read, so there may be further keys or generations
    is_listed: bool = False  # the root has a list, so it is known whether it has moved
    listed: frozenset[bytes] = frozenset()  # the accounts in that list, which only the root can write


async def find_keys(root: SigningKey, network: str, read: ReadNote, names: Iterable[str] = ()) -> FoundKeys:
    """All keys that the root has listed, and those of `names` and of the default name that have a catalog.
    `derive_working_key` gives their seeds. A build key is found by its site's address instead (addresses.py).
    """
    found = await read(derive_key(root, network, LABEL))
    doubts = [found.doubt]
    listed = KeyList.of(found.seen)

    async def catalog_of(name: str, generation: int) -> Lookup[bytes]:
        return await read(derive_key(derive_working_key(root, name, salt_of(generation)), network, CATALOG_LABEL))

    async def newest_of(name: str) -> tuple[str, int]:
        newest = dict(listed.generations).get(name, -1)
        while True:
            window = range(newest + 1, newest + 1 + GENERATIONS_PROBED)
            catalogs = await gather_all([catalog_of(name, each) for each in window])
            doubts.extend(each.doubt for each in catalogs)
            used = [number for number, each in zip(window, catalogs, strict=True) if each.seen is not None]
            if not used:
                return name, newest
            newest = used[-1]

    probed = await gather_all([newest_of(name) for name in sorted({*dict(listed.generations), *names, DEFAULT_NAME})])
    known = listed.with_keys("", [(name, newest) for name, newest in probed if newest >= 0])
    has_doubt = any(each is not None for each in doubts)
    return FoundKeys(known.ring(root), has_doubt, found.seen is not None, frozenset(listed.ring(root).keys))


async def ask_holders(network: Network, head: HeadKey) -> Lookup[bytes]:
    """A `ReadNote` that never asks the ledger, which may be gone or may have forgotten the head."""
    poll = Poll(network, head.anchor.segment, head.public)

    def seems_absent() -> bool:
        return not poll.answers and 2 * poll.silent < len(poll.asked)

    await poll.search(lambda: poll.has_quorum() or seems_absent())
    note = None if poll.newest == NOTHING else open_record(ed25519_key(head.public), poll.newest.raw).note
    if poll.has_quorum() or seems_absent():
        return Lookup(note)
    return Lookup(note, UnavailableError("too few nodes answer"))


def list_payer(root: SigningKey) -> SigningKey:
    """An account of its own pays for the list, so no thief can release it, and no succession moves it."""
    return SigningKey(tagged_hash(b"dds/key-list-payer/v1", root.seed))


async def store_list(home: Home, network: Network, ledger: LedgerClient, lender: SigningKey, keys: Ring) -> None:
    """Add `keys` to the list, with money from `lender`. `network`: the root's. Raises as `Heads.keep` and `Heads.update`."""
    root = network.key
    head = derive_key(root, network.name, LABEL)
    payer = list_payer(root)
    async with scratch_client(home, "list", BuildSecret("", payer.seed, home.client_config())) as client:
        try:
            if await ledger_group(ledger, head.anchor.segment) is None:
                if not (lent := min(LOAN_MAX, await balance_of(ledger, lender.public))):
                    raise InsufficientBalance("the account has no tokens")
                await Executor(ledger, lender).transfer(payer.public, lent)
                await client.heads.keep(head, PutOptions(until_ms_min=network.now_ms() + KEPT_MS))
        finally:
            with suppress(UnavailableError):  # the next call returns it
                if left := await balance_of(ledger, payer.public):
                    await Executor(ledger, payer).transfer(lender.public, left)
        record = await client.heads.resolve(head.name)
        before = KeyList.of(None if record is None else record.note)
        if (after := before.with_ring(keys)) != before:
            await client.heads.update(head, record, f"/ipfs/{cid_text(head.anchor.content)}", note=encode(after))
