"""Tells a working key which address each of its sites has, and gives a new site its own.

Only the root can replace an address's record. The key keeps a copy for new holders. Source: docs/spec/keys.md, "Sites".
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

from dds.client.discovery.former_keys import former_keys
from dds.client.objects.restore_points import RestorePoints
from dds.client.session import ClientSession
from dds.client.sites.claims import first_claim
from dds.client.sites.labels import note_label, noted_labels, spare_labels
from dds.primitives.errors import DDSError, FormatError, HeadConflict, InputError, RemoteError, UnavailableError
from dds.primitives.ipns_names import ed25519_public
from dds.protocol.catalog import references_of
from dds.protocol.references import Role
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import Home, private_directory
from dds.wire.catalog import Entry
from dds.wire.codec import decode, encode
from dds.wire.heads import verify_record
from dds.wire.site_history import Delegation, decode_history


async def find_delegation(client: ClientSession, name: str, *, ask: bool = True) -> Delegation | None:
    """Without `ask`, or while the ledger is unreachable, the home's copy is enough. Raises as `RestorePoints`."""
    known = await remembered_delegation(client.home, client.network.key.public, name)
    if known is not None and not ask:
        return known
    try:
        found = await recorded_delegation(client, name)
    except RemoteError, UnavailableError:
        if known is None:
            raise
        return known
    # A restored ledger may be behind the home.
    newest = max(filter(None, (known, found)), key=lambda each: verify_record(each.address, each.record), default=None)
    if newest is not None and newest != known:
        await remember_delegation(client, name, newest)
    return newest


async def derive_delegation(client: ClientSession, name: str, own_label: str) -> Delegation | None:
    """Find an address by the catalog and its holders, without a restore point. None if the catalog knows no such site.
    `own_label`: that of the site if the root itself has published it.

    Raises:
        InputError: only the root can derive it. UnavailableError, RemoteError
    """
    catalog = client.catalog
    accounts = [client.network.key.public]
    with suppress(RemoteError, UnavailableError):
        accounts += await former_keys(client.network)
    noted = await asyncio.to_thread(noted_labels, catalog.secrets.get, name, accounts)
    listed = {each.cid for each in await asyncio.to_thread(catalog.referred, Role.ADDRESS, name)}

    def is_known(label: str) -> bool:
        anchor = client.heads.key(label).anchor.content
        return anchor in listed or any(site_of(each.entry) == name for each in catalog.deleted.of(anchor))

    for label in await asyncio.to_thread(lambda: [*filter(is_known, [*noted, own_label, *spare_labels(accounts)])]):
        own = client.heads.key(label)
        record = await client.heads.resolve(own.name)
        parent = "" if record is None else decode_history(record.note).parent
        public = ed25519_public(parent)
        address = await client.heads.resolve(parent) if public else None
        if public and address is not None and address.path == f"/ipns/{own.name}":
            found = Delegation(label, public, address.raw)
            await remember_delegation(client, name, found)
            return found
    if not listed:
        return None
    if (started := await find_delegation(client, name)) is not None:  # by another process, just now
        return started
    raise InputError(
        f"the ledger has forgotten the address of {name}, and only the root can derive it",
        hint="run: dds key protect --backup FILE",
    )


def site_of(entry: Entry) -> str:
    """The site whose address or head an entry keeps, if any."""
    return next((each.owner for each in references_of(entry) if each.role == Role.ADDRESS), "")


async def recorded_delegation(client: ClientSession, name: str) -> Delegation | None:
    point = await RestorePoints(client.network, f"address/{name}").newest()
    return None if point is None else decode(point.note, Delegation)


async def record_delegation(client: ClientSession, name: str, delegation: Delegation) -> None:
    await asyncio.to_thread(note_label, client.catalog.secrets, name, delegation.label)
    await RestorePoints(client.network, f"address/{name}").mark(encode(delegation))
    await remember_delegation(client, name, delegation)


async def remember_delegation(client: ClientSession, name: str, delegation: Delegation) -> None:
    await asyncio.to_thread(_remember, _file(client.home, client.network.key.public, name), delegation)


async def remembered_delegation(home: Home, account: bytes, name: str) -> Delegation | None:
    with suppress(OSError, FormatError):
        return decode(await asyncio.to_thread(_file(home, account, name).read_bytes), Delegation)
    return None


def _file(home: Home, account: bytes, name: str) -> Path:
    return home.root / "addresses" / f"{account.hex()[:16]}-{name}"


def _remember(path: Path, delegation: Delegation) -> None:
    with suppress(DDSError, OSError):  # the home may be read-only
        private_directory(path.parent)
        write_atomic(path, encode(delegation))


async def claim(client: ClientSession, name: str, delegation: Delegation) -> None:
    """Give a new site its address for good. Raises HeadConflict if another publication has given it one first."""
    if (found := await find_delegation(client, name, ask=False)) is None:
        await record_delegation(client, name, found := await first_claim(client.network, name, delegation))
    await asyncio.to_thread(note_label, client.catalog.secrets, name, found.label)  # the home that recorded it may be lost
    if found.address != delegation.address:
        raise HeadConflict(f"another publication has just started {name}", hint="publish it again")
