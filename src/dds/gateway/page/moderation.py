"""What the page tells visitors about the server, and what its operator does there about users' uploads."""

from __future__ import annotations

import asyncio
import heapq
from contextlib import suppress
from typing import Final

from dds.client.target_links import exact_item
from dds.client.uploads.access import Decision, Decisions, keys_ending, parse_key, still_served
from dds.client.uploads.keeper import Keeper, restore_takedowns, with_rows
from dds.gateway.interfaces import Refused
from dds.gateway.page.changes import Consent, Proposal
from dds.gateway.page.figures import Json
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError
from dds.primitives.text import counted
from dds.primitives.units import CID_BYTES, human_bytes
from dds.protocol.buckets.frames import ALL_KEYS
from dds.protocol.uploads import Access, Owners, Policy, Upload
from dds.storage.homes.home import Home
from dds.storage.node_state.denylist import DenylistFile

SHOWN_MAX: Final = 48
USER_SHOWN_MAX: Final = 256  # enough for a feed of 100 posts with photos
KEYS_AT_ONCE: Final = 200  # between yields to the event loop


def about(name: str, contact: str, policy: Policy | None, *, only_own: bool) -> Json:
    limits = policy and {each: getattr(policy, each) for each in ("is_open", "blob_bytes_max", "key_bytes_max", "types")}
    return {"name": name, "contact": contact, "only_own": only_own, "uploads": limits}


class Moderation:
    def __init__(self, home: Home, keeper: Keeper, refused: Refused) -> None:
        self._home, self._keeper, self._refused = home, keeper, refused

    async def listing(self, query: str) -> Json:
        """The newest uploads; or those of a key, or the owners of a link. Raises InputError if `query` is neither."""
        owners, state = await self._all_owners(), ""
        if not (query := query.strip()):
            found = await _newest(owners)
        elif keys := _keys(owners, query):
            found = _uploads_of(owners, keys)
        else:
            content = _content(query)
            found, blob = owners.owners_of(digest := owners.blob_digest(content))[:SHOWN_MAX], owners.blob(digest)
            state = "taken down" if self._refused(content) else "deleted" if blob and not blob.owners else ""
            if successor := owners.successor(digest):
                state = f"replaced. These uploads of {successor[0]} are still served"
                found += _uploads_of(owners, [successor[0]])
        total, rows = owners.total(), [_row(owners, *each) for each in found]
        return {"uploads": rows, "state": state, "objects": total.objects, "used_bytes": total.used_bytes}

    async def take_down(self, link: str, consent: Consent) -> list[str]:
        content = _content(link)
        owners = (self._keeper.current or await self._keeper.writer()).owners
        blob = await with_rows(self._keeper, lambda: self._keeper.blob(owners.blob_digest(content)))
        whom = "owners" if blob is None and self._keeper.lacks_rows else counted(blob.owners if blob else 0, "owner")
        effects = [
            f"It is deleted for its {whom} and erased from the network. This cannot be undone.",
            "This gateway no longer serves or accepts it. A copy that another publisher pays for stays.",
        ]
        consent.require(Proposal(0, effects, []))
        await asyncio.to_thread(DenylistFile.of_home(self._home).add, [cid_text(content)], "taken down on the page")
        await self._decide(Decision([], Access.BLOCKED, contents=[content]))
        restore_takedowns(self._home, owners)
        if blob and (problem := await with_rows(self._keeper, lambda: still_served(owners, owners.blob_digest(content)))):
            raise InputError(problem)
        return ["It is taken down. Other gateways stop serving it within minutes."]

    async def block(self, word: str, consent: Consent, *, deletes: bool) -> list[str]:
        user = (await self._keeper.writer()).owners.user(key := parse_key(word))
        outcome = "Everything that it has stored is erased. This cannot be undone." if deletes else "Its uploads stay."
        stored = f"It has {counted(user.objects, 'object')}, {human_bytes(user.used_bytes)}."
        consent.require(Proposal(0, ["This key can no longer upload.", outcome], [stored]))
        await self._decide(Decision([key], Access.BLOCKED, deletes=deletes))
        return [f"The key is blocked. To undo that, run: dds gateway admit {key}"]

    async def _all_owners(self) -> Owners:
        uploads = await self._keeper.writer()
        await uploads.store.loader.load_ranges(ALL_KEYS)
        return uploads.owners

    async def _decide(self, decision: Decision) -> None:
        await asyncio.to_thread(Decisions(self._home).add, decision)
        await self._keeper.writer()


def _keys(owners: Owners, query: str) -> list[str]:
    """The users that it may mean. A SHA-256 looks like a key."""
    with suppress(InputError):
        if owners.user(key := parse_key(query)) != owners.user("") or key != query.lower() or not exact_item(query):
            return [key]
    return keys_ending(owners, query)


def _uploads_of(owners: Owners, keys: list[str]) -> list[tuple[str, Upload]]:
    keys = [each for key in keys for each in (key, *owners.keys_behind(key))]
    return [(key, each) for key in keys for each in owners.listing(key, USER_SHOWN_MAX)]


def _content(link: str) -> CID:
    if (item := exact_item(link)) and len(item) == CID_BYTES:
        return CID(item)
    raise InputError(
        "this is neither the link of an upload nor a user's key", hint="paste a link, a SHA-256, a ContentID, npub1… or k51…"
    )


async def _newest(owners: Owners) -> list[tuple[str, Upload]]:
    latest = []
    for count, (key, _) in enumerate(owners.users(), 1):
        latest += [(each.uploaded_s, key) for each in owners.listing(key, 1)]
        if not count % KEYS_AT_ONCE:
            await asyncio.sleep(0)
    found = ((key, each) for _, key in heapq.nlargest(SHOWN_MAX, latest) for each in owners.listing(key, SHOWN_MAX))
    return heapq.nlargest(SHOWN_MAX, found, key=lambda each: each[1].uploaded_s)


def _row(owners: Owners, key: str, upload: Upload) -> Json:
    described = {"sha256": upload.digest, "size": upload.blob.size, "type": upload.blob.type, "uploaded": upload.uploaded_s}
    return {**described, "owner": key, "blocked": owners.user(key).access is Access.BLOCKED}
