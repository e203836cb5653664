"""Follows what other processes remove in a gateway's home. Source: docs/spec/erasure.md, "Caches"."""

from __future__ import annotations

from collections.abc import Collection

from dds.client.session import ClientSession
from dds.gateway.errors import Deleted
from dds.primitives.cid import CID
from dds.storage.node_state.denylist import DenylistFile


class OwnErasures:
    def __init__(self, client: ClientSession) -> None:
        self._client = client
        self._denylist = DenylistFile.of_home(client.home)
        self._count = 0
        self._queued: Collection[CID] = ()

    def count(self) -> int:
        """A lease holds while this number stays the same. It costs one stat until then."""
        if (count := self._denylist.erasures()) != self._count:
            self._queued = self._client.catalog.removed.to_withdraw()
            self._client.forget_links(self.is_erased)  # other objects may have the same parts
            self._count = count
        return count

    def is_erased(self, content: CID) -> bool:
        catalog = self._client.catalog
        is_marked = catalog.removed.offline_through(content) is not None
        is_marked = is_marked or any(each.is_erased for each in catalog.deleted.of(content))  # in another home
        return is_marked and not catalog.references(content)

    def check(self, content: CID) -> None:
        """Raise NotFoundError while its withdrawal is queued. Later the nodes decide: another publisher may have it too."""
        if content in self._queued:
            self._queued = self._client.catalog.removed.to_withdraw()
            if content in self._queued and self.is_erased(content):
                raise Deleted("this content was removed")
