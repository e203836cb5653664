"""Stores and renews the anchor of a head. To the rest of DDS it is ordinary content: listed, repaired, renewed, removed.

Source: docs/spec/heads.md, "The anchor".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final, Protocol

from dds.client.discovery.network import Network
from dds.client.replicated.expired import expired_presence, unanswered
from dds.client.replicated.heads.holders import Poll, has_lapsed, ledger_group
from dds.client.replicated.heads.keys import HeadKey, PublicHead
from dds.client.results import PutOptions, PutResult
from dds.content.anchors import find_anchor
from dds.erasure.geometry import CUSTOM_CLASS, STANDARD
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import NotEnoughNodes, NotFoundError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.protocol.group import Group
from dds.protocol.log_anchor import is_anchor_size
from dds.protocol.lookup import Lookup, Presence, after_poll
from dds.protocol.references import anchor_reference
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.wire.heads import ANCHOR_BYTES
from dds.wire.rooms import Room

if TYPE_CHECKING:
    from dds.client.objects.renewal import RenewalResult

ANCHOR_ENDING: Final = ".head"  # follows the label in its catalog name


class Payer(Protocol):
    """Stores and pays for anchors: a session, or the catalog's packs."""

    async def put_anchor(self, name: str, room: Room, options: PutOptions) -> PutResult: ...

    async def renew(self, contents: Sequence[CID], term: str = "", *, adopt: bool = False) -> RenewalResult: ...


def is_anchor(note: ContentNote) -> bool:
    """Whether an object may be an anchor. An anchor must stay alone in its segment, because readers compute the segment's id
    from the name. Nobody has stated the role of what was adopted by its ContentID, so there the size decides.
    """
    fits = note.size_bytes == ANCHOR_BYTES or is_anchor_size(note.size_bytes)
    return fits and any(each.role.is_exclusive or each.name == cid_text(note.cid) for each in note.references)


class Anchors:
    def __init__(self, network: Network, catalog: Catalog, payer: Payer) -> None:
        self._network, self._catalog, self._payer = network, catalog, payer

    async def keep(self, key: HeadKey | PublicHead, like: PutOptions, until_ms: int | None) -> None:
        """See `Heads.keep`."""
        ledger, anchor = self._network.configured_ledger(), key.anchor
        if ledger is None:
            if (await self.claimed(anchor.segment, like, key.public)).certain() is None:
                await self._put(key, like)
        elif await ledger_group(ledger, anchor.segment) is None:
            if not await self.revive(key.label + ANCHOR_ENDING, Room(key.public), like.term, until_ms):
                await self._put(key, like)
        else:
            try:
                await self.extend(key.label, anchor.content, like.term, until_ms)
            except NotFoundError:  # an erasure has withdrawn its manifest; a put signs another for the same segment
                await self._put(key, replace(like, until_ms_min=max(like.until_ms_min, until_ms or 0)))

    async def claimed(self, anchor: SegmentID, like: PutOptions, key: bytes = b"") -> Lookup[Group]:
        """Find an anchor without a ledger, before one with the geometry of `like` is stored in its place."""
        poll = Poll(self._network, anchor, key)
        await poll.search(lambda: poll.claimed is not None)
        width = (like.k or 0) + (like.m or 0) if like.class_name == CUSTOM_CLASS else STANDARD.n
        if poll.claimed is None and poll.silent and after_poll(len(poll.asked), poll.silent, width) is Presence.UNKNOWN:
            message = f"{poll.silent} of {len(poll.asked)} nodes do not answer, and may already hold this head or log"
            return Lookup(doubt=NotEnoughNodes(message, hint="try again when more nodes are online"))
        return Lookup(poll.claimed)

    async def revive(self, name: str, room: Room, term: str, until_ms: int | None = None) -> bool:
        """Revive an expired anchor, so that its holders keep their data, and list it as `name`. Returns False if it has not
        expired, was removed, or too few nodes still have it.

        Raises:
            As `Reviver.revive`.
        """
        ledger, anchor = self._network.configured_ledger(), await asyncio.to_thread(find_anchor, room)
        if ledger is None or not await has_lapsed(ledger, anchor.segment):
            return False
        from dds.client.objects.revival import Reviver

        if until_ms is not None and (left_ms := until_ms - self._network.now_ms()) > 0:
            term = f"{-(-left_ms // 1000)}s"
        failure = None
        try:
            rows = (await Reviver(self._network, self._catalog, ledger).revive([anchor.content], term)).contents
        except UnavailableError as error:  # dead holders give no manifest either
            failure = error
        else:
            if any(row.problem is None for row in rows):
                await asyncio.to_thread(self._catalog.add_reference, anchor.content, anchor_reference(name))
                return True
        # The caller would store an empty one in its place.
        presence = await expired_presence(self._network, anchor.segment)
        if presence is Presence.UNKNOWN:
            raise unanswered(name)
        if presence is Presence.PRESENT and failure is not None:
            raise failure
        return False

    async def extend(self, label: str, content: CID, term: str, until_ms: int | None, ending: str = ANCHOR_ENDING) -> None:
        """Renew anybody's anchor, unless this home has paid for it until `until_ms`."""
        end = await asyncio.to_thread(self._catalog.terms.end, content)
        if end is not None and end.ends_ms >= (until_ms or 0):
            return
        if await self.was_removed(content):
            raise UnavailableError(f"{label} was removed", hint=f"to bring it back: dds renew {cid_text(content)}")
        (row,) = (each for each in (await self._payer.renew([content], term, adopt=True)).contents if each.content == content)
        if row.after_ms is None:
            raise UnavailableError(
                f"{label} cannot be renewed: {row.problem}",
                hint="try again later: it has expired, and can be stored again once the ledger has deleted its entry",
            )
        await asyncio.to_thread(self._catalog.add_reference, content, anchor_reference(label + ending))

    async def was_removed(self, content: CID) -> bool:
        """Whether the anchor was removed on purpose. An automatic renewal must not revive it then."""
        from dds.client.objects.revival import Reviver

        ledger = self._network.configured_ledger()
        return ledger is not None and await Reviver(self._network, self._catalog, ledger).was_removed(content)

    async def _put(self, key: HeadKey | PublicHead, like: PutOptions) -> None:
        options = PutOptions(
            term=like.term, until_ms_min=like.until_ms_min, price_max=like.price_max, dedup="off", private=False
        )
        if like.class_name == CUSTOM_CLASS:  # for a network too small for the default, with no ledger to say so
            options = replace(options, class_name=CUSTOM_CLASS, k=like.k, m=like.m)
        await self._payer.put_anchor(key.label + ANCHOR_ENDING, Room(key.public), options)
