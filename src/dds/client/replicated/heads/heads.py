"""The heads of a session: `client.heads`.

    key = client.heads.key("notes")
    await client.heads.keep(key)
    current = await client.heads.resolve(key.name)
    await client.heads.update(key, current, f"/ipfs/{cid_text(content)}")

Source: docs/spec/heads.md.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from dds.client.discovery.network import Network
from dds.client.replicated.heads.anchors import Anchors, Payer
from dds.client.replicated.heads.keys import HeadKey, PublicHead, derive_key
from dds.client.replicated.heads.names import TTL_S, TTL_S_MAX, NameCache
from dds.client.replicated.heads.resolving import Resolver
from dds.client.replicated.heads.updating import Update, offer
from dds.client.replicated.heads.uploaded import UploadedNames
from dds.client.replicated.heads.watching import Watcher
from dds.client.results import PutOptions
from dds.primitives.errors import InputError, LimitError
from dds.primitives.foreign_cid import IPNS_HINT
from dds.primitives.ipns_names import ed25519_key, ed25519_public
from dds.primitives.units import KIB
from dds.protocol.lookup import Lookup
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import Home
from dds.storage.node_state.head_store import HeadStore
from dds.wire.heads import NOTHING, verify_record
from dds.wire.ipns import Record, open_record, sign_record

VALIDITY_MS: Final = 100 * 365 * 86_400_000  # nobody can sign again while the creator is offline
NOTE_BYTES_MAX: Final = 8 * KIB
PATH_BYTES_MAX: Final = KIB


class Heads:
    def __init__(self, network: Network, catalog: Catalog, home: Home, payer: Payer) -> None:
        self._network, self._memory = network, HeadStore(home.root)
        self._resolver = Resolver(network, self._memory)
        self.anchors = Anchors(network, catalog, payer)
        self.names = NameCache(UploadedNames(network, partial(self.resolve, allow_stale=True)).resolve, network.now_ms)
        self.watcher = Watcher(network, self._resolver, self.names)

    def key(self, label: str) -> HeadKey:
        """Derive a head's key, which is the same in every home of this identity on this network.

        Raises:
            InputError: the label is invalid.
        """
        return derive_key(self._network.key, self._network.name, label)

    async def resolve(self, name: str, *, allow_stale: bool = False, thorough: bool = False) -> Record | None:
        """Return the newest record of a name, or None if it certainly has none. With `allow_stale`, return the newest known
        record even if too few holders answer. `thorough` also waits for slow holders: use it before deleting data that the
        record does not name.

        Raises:
            InputError: the name is not that of an Ed25519 key. UnavailableError: too few holders answer.
        """
        found = await self.look_up(name, allow_stale=allow_stale, thorough=thorough)
        return found.seen or found.certain()

    async def look_up(self, name: str, *, allow_stale: bool = False, thorough: bool = False) -> Lookup[Record]:
        """As `resolve`, but too few answers make the result unknown."""
        public = ed25519_public(name)
        if public is None:
            raise InputError(f"{name[:80]!r} is not a name that DDS keeps: those begin with k51", hint=IPNS_HINT)
        found = await self._resolver.look_up(public, allow_stale=allow_stale, thorough=thorough)
        return Lookup(None if found.seen is None else open_record(ed25519_key(public), found.seen.raw), found.doubt)

    async def recall(self, key: HeadKey) -> Record | None:
        """Return the newest record that this home has seen, without any request."""
        found = await self._resolver.remembered(key.signer.public)
        return None if found == NOTHING else open_record(ed25519_key(key.signer.public), found.raw)

    async def keep(self, key: HeadKey | PublicHead, like: PutOptions | None = None, until_ms: int | None = None) -> None:
        """Store the head's anchor if it has none; renew it if it ends before `until_ms`, or if this home does not pay for it
        yet. `like` gives the term, price limit and a custom geometry. No quote is shown: it costs as much as 40 KiB.

        Raises:
            As `put` and `renew`.
        """
        await self.anchors.keep(key, like or PutOptions(), until_ms)

    async def update(
        self, key: HeadKey, expected: Record | None, path: str, *, note: bytes = b"", ttl_s: int = TTL_S
    ) -> Record:
        """Point a head at `path` if its record is still `expected`. The returned record is never lost: every later update
        builds on it. After an error the update may still have taken effect, so a change must be safe to repeat.

        Raises:
            HeadConflict: the head has changed. NotFoundError: `keep` was not called, or the anchor has expired.
            UnavailableError, RemoteError: too few holders answer, or the ledger is unreachable. InputError, LimitError
        """
        if not 1 <= ttl_s <= TTL_S_MAX:
            raise InputError(f"the TTL of a name must be 1 to {TTL_S_MAX} seconds, not {ttl_s}")
        if len(note) > NOTE_BYTES_MAX or len(path.encode()) > PATH_BYTES_MAX:
            raise LimitError(f"a head takes a path of {PATH_BYTES_MAX} bytes and a note of {NOTE_BYTES_MAX} at most")
        public, ends_ms = key.signer.public, self._network.now_ms() + VALIDITY_MS
        base = NOTHING if expected is None else verify_record(public, expected.raw)

        def sign(sequence: int) -> bytes:
            return sign_record(key.signer, path, sequence, ends_ms=ends_ms, ttl_s=ttl_s, note=note)

        await self._network.keep_current()
        record = await Update(self._network, key, base, sign).run((await self._resolver.remembered(public)).sequence)
        await self._resolver.remember(public, record)
        self.names.forget(key.name)
        return open_record(ed25519_key(public), record.raw)

    async def offer(self, head: PublicHead, raw: bytes) -> Record:
        """Give the holders a record that somebody else has signed. Returns their newest. Raises as `update`."""
        newest = await offer(self._network, head, verify_record(head.public, raw))
        self.names.forget(head.name)
        return open_record(ed25519_key(head.public), newest.raw)

    async def close(self) -> None:
        await self.watcher.close()
        await self.names.close()
        self._memory.close()
