"""Decides whether a gateway serves an object now: whose it is, whether a user has deleted it, and whether nodes still have it.

The caches know nothing of withdrawals, so each object has a *lease*, which a lookup at the nodes renews.
Source: docs/spec/erasure.md, "Caches".
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Final

from dds.client.read.handles import ContentHandle
from dds.client.session import ClientSession
from dds.client.sites.site_parts import site_parts
from dds.client.uploads.keeper import Keeper, with_rows
from dds.content.block import Ref
from dds.gateway.errors import Deleted, NotServed
from dds.gateway.interfaces import Contents, Refused, nothing_refused
from dds.gateway.own_erasures import OwnErasures
from dds.gateway.publishers import Publishers
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID, RAW, cid_text, codec_of
from dds.primitives.errors import ContentRefused, DDSError, NotFoundError, UnavailableError
from dds.protocol.erasure import CACHE_LEASE_MS
from dds.protocol.references import Role
from dds.protocol.uploads import Blob
from dds.runtime.tasks import cancel_all

SHARERS_MAX: Final = 16  # objects of a segment that are looked at; a large blob has segments of its own
LEASES_MAX: Final = 131_072
LOOKUP_S: Final = 15.0  # then they count as not answering; a search for what nobody has ends sooner
CATALOG_EVERY_S: Final = 5.0  # at most, to learn what other homes of the key, and build keys, have stored


@dataclass(frozen=True, slots=True)
class _Lease:
    since_ms: int
    until_ms: int
    is_own: bool
    erasures: int  # the home's count when it began


class Admission:
    """Implements `Contents`. Nothing is served before `is_ready` is set."""

    def __init__(self, client: ClientSession, contents: Contents, keeper: Keeper | None, *, only_own: bool = False) -> None:
        self._client, self._contents, self._keeper, self._only_own = client, contents, keeper, only_own
        self.saw, self.has_at_hand, self.is_ready = contents.saw, contents.has_at_hand, asyncio.Event()
        self._leases: dict[CID, _Lease] = {}  # oldest first
        self._parts: set[CID] = set()  # those of them that were found inside the home's objects
        self._versions: set[CID] = set()  # of the home's sites; it does not list those of a build key
        self._erasures = OwnErasures(client)
        self.refused: Refused = nothing_refused
        self.publishers: Publishers | None = None  # their content counts as the home's own
        self._renewing: dict[CID, asyncio.Task[_Lease]] = {}
        self._refreshing, self._refreshed_s = asyncio.Lock(), float("-inf")

    @asynccontextmanager
    async def reading(self, cid: CID) -> AsyncIterator[tuple[ContentHandle, Ref]]:
        """Raises NotFoundError if the object is not served here, and as `ServedContents.reading`."""
        await self.is_ready.wait()
        erasures = self._erasures.count()
        async with self._contents.reading(cid) as (held, ref):
            lease = self._leases.get(content := held.root.cid)
            if content != cid and self.refused(content):
                raise ContentRefused(f"this gateway does not serve {cid_text(cid)}")
            if lease is None or not lease.since_ms <= self._client.network.now_ms() < lease.until_ms:
                lease = await shielded(self._renewing.get(content) or self._start(held))
            while lease.erasures != erasures:  # also of a renewal that was running at the erasure
                await asyncio.sleep(0)  # so that a finished one leaves `_renewing`
                lease = await shielded(self._renewing.get(content) or self._start(held))
                erasures = self._erasures.count()
            held.guard = (lambda: None) if lease.is_own else self._check_budget
            yield held, ref

    def until_ms(self, content: CID) -> int:
        return lease.until_ms if (lease := self._leases.get(content)) else 0

    def forget(self, content: CID) -> set[CID]:
        """End the leases of a deleted object and of what may be its parts, and return those CIDs."""
        ended = {content, *(() if codec_of(content) == RAW else self._parts)}
        self._parts -= ended
        for each in ended:
            self._leases.pop(each, None)
        return ended

    async def load_blob(self, content: CID) -> None:
        """`is_upload` and `blob` need this first. Raises UnavailableError."""
        await with_rows(self._keeper, lambda: self.blob(content))

    def is_upload(self, content: CID) -> bool:
        """Whether a user may have chosen these bytes, and the operator has not stored them too."""
        if roles := self._roles(content):
            return roles == {Role.UPLOAD}
        is_chunk = self._keeper is not None and codec_of(content) == RAW and bool(self._client.catalog.lookup([content]))
        return is_chunk or self.blob(content) is not None or self._may_lack_row(content)

    def blob(self, content: CID) -> Blob | None:
        blob = self._keeper.blob(digest) if self._keeper is not None and (digest := self._digest(content)) else None
        return blob if blob is not None and blob.content == content else None

    def _digest(self, content: CID) -> str:
        """Empty for what cannot be an upload, such as a site."""
        uploads = None if self._keeper is None else self._keeper.current
        if uploads is None or not (codec_of(content) == RAW or uploads.owners.digest_of(content)):
            return ""
        return uploads.owners.blob_digest(content)

    def _may_lack_row(self, content: CID) -> bool:
        return self._keeper is not None and self._keeper.lacks_rows and bool(self._digest(content))

    def _roles(self, content: CID) -> set[Role]:
        return {each.role for each in self._client.catalog.references(content)}

    def _start(self, held: ContentHandle) -> asyncio.Task[_Lease]:
        task = self._renewing[held.root.cid] = asyncio.create_task(self._renew(held))
        task.add_done_callback(lambda done: (self._renewing.pop(held.root.cid), done.cancelled() or done.exception()))
        return task

    async def _renew(self, held: ContentHandle) -> _Lease:
        content, now_ms, disk = held.root.cid, self._client.network.now_ms(), self._client.disk_cache
        erasures = self._erasures.count()
        self._erasures.check(content)
        await self.load_blob(content)
        is_confirmed = False
        if not (is_own := self._is_own(held)) and self._only_own:
            is_confirmed = await self._require_listed(held)
            is_own = True
        is_part = held.own is not None and held.own.is_part(content)
        await with_rows(self._keeper, lambda: self._check_not_deleted(content, is_part))
        is_cached = self.has_at_hand(content) or (disk is not None and os.path.exists(disk.files.path_of(content)))
        lease = _Lease(now_ms, now_ms + CACHE_LEASE_MS, is_own, erasures)
        try:
            async with asyncio.timeout(LOOKUP_S if is_cached else None):
                if not is_confirmed:
                    await held.confirm()
        except (UnavailableError, TimeoutError) as error:
            if isinstance(error, NotFoundError) or not is_cached or self._erasures.is_erased(content):
                raise
        await with_rows(self._keeper, lambda: self._check_not_deleted(content, is_part))
        self._parts |= {content} if is_part else set()
        self._leases.pop(content, None)
        self._leases[content] = lease
        if len(self._leases) > LEASES_MAX:
            del self._leases[oldest := next(iter(self._leases))]
            self._parts.discard(oldest)
        return lease

    async def _require_listed(self, held: ContentHandle) -> bool:
        """For an object that the catalog does not have yet. Returns whether the nodes have confirmed it along the way.

        Raises:
            NotFoundError: it is not served here. UnavailableError: nodes that could tell do not answer.
        """
        content = held.root.cid
        failure: Exception = NotServed("this gateway serves only its own content and that of the publishers that it lists")
        try:
            if self.publishers is not None:
                async with asyncio.timeout(LOOKUP_S if content in self._leases else None):
                    await held.confirm()
                    if await self.publishers.have(content, held.signers):
                        return True
        except (UnavailableError, TimeoutError) as error:
            if content in self._leases and not isinstance(error, NotFoundError):
                return False  # the last verdict stands
            failure = error
        await self.refresh_catalog()
        if not self._is_own(held):
            self._leases.pop(content, None)  # or the next outage would bring it back
            raise failure
        return False

    def _is_own(self, held: ContentHandle) -> bool:
        blob = self.blob(content := held.root.cid)
        is_listed = content in self._versions or self._roles(content)
        return bool((blob and blob.owners) or is_listed or (held.own and held.own.is_part(content)))

    def _check_not_deleted(self, content: CID, is_part: bool) -> None:
        catalog, wholes = self._client.catalog, list[CID]()
        for segment, _ in catalog.lookup([content]).values() if is_part else ():
            wholes = catalog.terms.users([segment], SHARERS_MAX)[0][segment]
        if self._is_deleted(content) or (0 < len(wholes) < SHARERS_MAX and all(map(self._is_deleted, wholes))):
            raise Deleted("this blob was deleted")

    def _is_deleted(self, content: CID) -> bool:
        """Once it is erased the nodes decide, since another publisher may have the same bytes."""
        blob = self.blob(content)
        return blob is not None and not (blob.owners or blob.is_erased) and self._roles(content) <= {Role.UPLOAD}

    def _check_budget(self) -> None:
        if (purse := self._client.network.purse) is not None and purse.has_spent_half():
            raise UnavailableError("the rest of the read limit is kept for this gateway's own content")

    async def refresh_catalog(self) -> None:
        async with self._refreshing:
            if asyncio.get_running_loop().time() >= self._refreshed_s + CATALOG_EVERY_S:
                with suppress(DDSError):
                    await self._client.refresh_catalog(to_list=True)
                    if self._only_own:
                        self._versions = {each.content for each in await site_parts(self._client)}
                self._refreshed_s = asyncio.get_running_loop().time()

    async def aclose(self) -> None:
        await cancel_all(list(self._renewing.values()))
