"""The one reader of a site: at its head or at a restore point, by its address or by its name.

If too few holders answer, the value is the newest that any of them shows, with a doubt. Source: docs/spec/heads.md, "Sites".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from dds.client.replicated.heads.heads import Heads
from dds.client.replicated.heads.keys import HeadKey
from dds.client.replicated.heads.names import STEPS_MAX, TTL_S
from dds.client.session import ClientSession
from dds.client.sites.site_head import SiteHead, find_site, head_of, recall_head
from dds.client.stores.state import Gap, State
from dds.primitives.cid import CID, parse_cid
from dds.primitives.errors import DDSError, FormatError, UnavailableError
from dds.primitives.ipns_names import ed25519_public
from dds.primitives.keys import SigningKey
from dds.protocol.references import ADDRESS_PREFIX, Role
from dds.wire.codec import decode
from dds.wire.heads import anchor_of
from dds.wire.ipns import Record
from dds.wire.site_history import History, SitePoint, decode_history, is_sealed


@dataclass(frozen=True, slots=True)
class Site:
    history: History = field(default_factory=History)
    ttl_s: int = TTL_S
    sequence: int = 0  # of the record that has the history; 0: there is none
    live: CID | None = None  # also of a name that has no history
    names: tuple[str, ...] = ()  # of the heads that lead to it, the address first; none at a restore point
    head: SiteHead | None = None  # only by name
    sealed_note: bytes = b""  # only by address, if `history` has just the live version; see `unseal_site`
    build_salt: bytes = b""  # of the build key that the address names

    @property
    def anchors(self) -> list[CID]:
        return [anchor_of(public).content for each in self.names if (public := ed25519_public(each))]


async def site_at(heads: Heads, address: str, name: str) -> State[Site]:
    """Follow an address, or the name of any head behind it. Needs no key and no ledger. `name` is only for the owner.
    Of a private history it gives the live version.

    No `live` and no gap: nothing is published under the last of `names`.
    """
    first = address
    names = list[str]()
    found = State(Site())
    build_salt = b""
    try:
        while len(names) < STEPS_MAX and ed25519_public(address) is not None:
            names.append(address)
            if (record := await _newest(heads, address, name, found)) is None:
                return _state(Site(names=tuple(names)), name, found)
            kind, _, rest = record.path.removeprefix("/").partition("/")
            address = rest.partition("/")[0]
            if kind == "ipfs":
                site = Site(_history_in(record), record.ttl_s, record.sequence, parse_cid(address), tuple(names))
                site = replace(site, sealed_note=record.note if is_sealed(record.note) else b"", build_salt=build_salt)
                return _state(site, name, found)
            build_salt = build_salt or _history_in(record).build_salt
        raise FormatError(f"{first} does not lead to content", hint="ask its publisher to publish it again")
    except DDSError as error:
        found.unreadable.append(Gap(f"the site {name}", error))
        return _state(Site(names=tuple(names)), name, found)


async def site_among(heads: Heads, names: Iterable[str], trusted: Collection[str], name: str) -> State[Site]:
    """As `site_at`, for whoever knows only some heads that a site has had. Those of former keys are out of date, and a thief
    may still sign them, so the `trusted` ones say which is the address. If that has no record, another stands in, with a doubt.
    """

    def has_record(site: Site) -> bool:
        return site.live is not None or len(site.names) > 1

    def rank(site: Site) -> tuple[bool, int, int]:
        return not site.history.is_revoked, len(site.names), site.sequence

    states = {each: await site_at(heads, each, name) for each in sorted(names)}
    if not states:
        return State(Site())
    first = max(states, key=lambda each: (has_record(states[each].value), each in trusted, rank(states[each].value)))
    guide = states[first].value
    address = guide.history.parent if guide.history.parent and len(guide.names) == 1 else first
    found = states[address] if address in states else await site_at(heads, address, name)
    is_sure = first in trusted or not any(state.gaps for each, state in states.items() if each in trusted)
    if not has_record(found.value):
        usable = [each for each in states.values() if each.value.live is not None and not each.value.history.is_revoked]
        found, is_sure = max(usable, key=lambda each: rank(each.value), default=found), not usable
    if not is_sure:
        found.doubts.append(Gap(f"the site {name}", UnavailableError("its address was not confirmed")))
    return found


def unseal_site(site: Site, signers: Iterable[SigningKey]) -> Site:
    """Give a site from `site_at` its whole history, if one of `signers` is that of its last head. Raises FormatError."""
    public = ed25519_public(site.names[-1])
    signer = next((each for each in signers if each.public == public), None)
    return site if signer is None else replace(site, history=decode_history(site.sealed_note, signer), sealed_note=b"")


async def site_named(client: ClientSession, name: str, *, ask: bool = True) -> State[Site]:
    """Read the head that this home publishes a name with, even if the address does not point at it yet. Without `ask`, take
    it as the home last saw it.
    """
    found = State(Site())

    async def read(client: ClientSession, key: HeadKey) -> SiteHead:
        return head_of(key, await _newest(client.heads, key.name, name, found))

    try:
        head = await find_site(client, name, read if ask else recall_head)
    except DDSError as error:  # after a doubt, a missing head is no absence
        return State(Site(), unreadable=found.gaps or [Gap(f"the site {name}", error)])
    sequence = 0 if head.record is None else head.record.sequence
    names = tuple(dict.fromkeys([head.address, head.key.name]))
    return _state(Site(head.history, head.ttl_s, sequence, _live(head.history), names, head), name, found)


def site_at_point(note: bytes, name: str) -> State[Site]:
    """The points of a head are in the series that has its name as the scope."""
    try:
        point = decode(note, SitePoint)
    except FormatError as error:
        return State(Site(), unreadable=[Gap(f"a restore point of the site {name}", error)])
    return _state(Site(point.history, point.ttl_s, point.sequence, _live(point.history)), name, State(Site()))


async def _newest(heads: Heads, head: str, name: str, found: State[Site]) -> Record | None:
    """Adds its gaps to `found`."""
    lookup = await heads.look_up(head, allow_stale=True)
    if lookup.doubt is not None:
        (found.unreadable if lookup.seen is None else found.doubts).append(Gap(f"the site {name}", lookup.doubt))
    return lookup.seen


def _history_in(record: Record) -> History:
    with suppress(FormatError):  # not every name is a site's
        return decode_history(record.note)
    return History()


def _live(history: History) -> CID | None:
    return CID(history.versions[0].content) if history.versions else None


def _state(site: Site, name: str, found: State[Site]) -> State[Site]:
    needs = {} if site.live is None else {site.live: f"the live version of {name}"}
    needs |= {CID(each.content): f"version {each.number} of {name}" for each in reversed(site.history.versions)}
    return State(site, needs | dict.fromkeys(site.anchors, f"the address of {name}"), found.unreadable, found.doubts)


async def site_names(client: ClientSession) -> list[str]:
    """The sites that this home's catalog knows."""
    await client.refresh_catalog(to_list=True)
    names = {note.references[0].owner for note in await asyncio.to_thread(client.catalog.referred, Role.ADDRESS)}
    return sorted(name for name in names if not name.startswith(ADDRESS_PREFIX))
