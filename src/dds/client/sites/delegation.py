"""Tells a working key which address each of its sites has, and gives a new site a spare one.

Only the root signs an address's record. The key keeps a copy, to hand to new holders. Source: docs/spec/keys.md, "Sites".
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.client.discovery.former_keys import former_keys
from dds.client.objects.restore_points import RestorePoints
from dds.client.replicated.heads.keys import derive_key
from dds.client.replicated.heads.names import TTL_S
from dds.client.session import ClientSession
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, FormatError, InputError, RemoteError, UnavailableError
from dds.primitives.ipns_names import ed25519_public
from dds.primitives.keys import PUBLIC_KEY_BYTES, SigningKey
from dds.protocol.catalog import references_of
from dds.protocol.references import Role
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import Home, private_directory
from dds.storage.homes.working_key import working_key_of
from dds.wire.catalog import Entry
from dds.wire.codec import decode, encode
from dds.wire.heads import anchor_of, verify_record
from dds.wire.ipns import sign_record
from dds.wire.site_history import Delegation, History, decode_history

SPARES: Final = 16  # each adds about 200 characters to a key's text
SPARE_ENDS_MS: Final = 7_258_118_400_000  # the year 2200


def spare_label(account: bytes, number: int) -> str:
    return f"{account.hex()[:32]}-{number}.spare"


def spare_addresses(root: SigningKey, key: SigningKey, network: str) -> tuple[bytes, ...]:
    """Each is a public key and its record, whose sequence is below that of any update."""

    def spare(label: str) -> bytes:
        signer = derive_key(root, network, label).signer
        path = f"/ipns/{derive_key(key, network, label).name}"
        return signer.public + sign_record(signer, path, 1, ends_ms=SPARE_ENDS_MS, ttl_s=TTL_S, note=encode(History()))

    return tuple(spare(spare_label(key.public, number)) for number in range(SPARES))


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
    listed, removed = await asyncio.to_thread(site_anchors, client.catalog, name)
    if not listed | removed:
        return None
    accounts = [client.network.key.public]
    with suppress(RemoteError, UnavailableError):
        accounts += await former_keys(client.network)
    for label in own_label, *(spare_label(account, number) for account in accounts for number in range(SPARES)):
        own = client.heads.key(label)
        if own.anchor.content not in listed | removed:
            continue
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
    raise InputError(
        f"the ledger has forgotten the address of {name}, and only the root can derive it",
        hint="run: dds key protect --backup FILE",
    )


def site_anchors(catalog: Catalog, name: str) -> tuple[set[CID], set[CID]]:
    """The anchors that the catalog lists under a site's name, and those that were removed."""
    removed = {CID(each.content) for each in catalog.deleted.since() if site_of(each.entry) == name}
    return {each.cid for each in catalog.referred(Role.ADDRESS, name)}, removed


def site_of(entry: Entry) -> str:
    """The site whose address or head an entry keeps, if any."""
    return next((each.owner for each in references_of(entry) if each.role == Role.ADDRESS), "")


async def recorded_delegation(client: ClientSession, name: str) -> Delegation | None:
    point = await RestorePoints(client.network, f"address/{name}").newest()
    return None if point is None else decode(point.note, Delegation)


async def record_delegation(client: ClientSession, name: str, delegation: Delegation) -> None:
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


async def claimant(client: ClientSession, label: str) -> str | None:
    """The site that has claimed a spare address. The ledger orders the claims of several homes, and the first counts."""
    claims = await RestorePoints(client.network, label).read()
    return claims[0].note.decode(errors="replace") if claims else None


async def next_spare(client: ClientSession, name: str) -> Delegation | None:
    """The address that a new site would get, if one is left."""
    info = working_key_of(client.home)
    for number, spare in enumerate(() if info is None else info.spares):
        label = spare_label(client.network.key.public, number)
        taken = await claimant(client, label)
        if taken == name or (taken is None and not await _is_used(client, label, spare[:PUBLIC_KEY_BYTES])):
            return Delegation(label, spare[:PUBLIC_KEY_BYTES], spare[PUBLIC_KEY_BYTES:])
    return None


async def _is_used(client: ClientSession, label: str, address: bytes) -> bool:
    """A restored ledger may have forgotten a claim, but the catalog and the head's holders have not forgotten its site."""
    anchor = anchor_of(address).content
    if await asyncio.to_thread(lambda: client.catalog.content(anchor) or client.catalog.deleted.of(anchor)):
        return True
    return await client.heads.resolve(client.heads.key(label).name) is not None


def require_address(client: ClientSession, delegation: Delegation | None) -> None:
    """Raise InputError if a working key would have to sign a site's address itself: a thief would keep that address."""
    if delegation is None and (info := working_key_of(client.home)) is not None:
        raise InputError(
            f"the working key {info.name} has used all its {len(info.spares)} addresses for new sites",
            hint=f"replace it with one that keeps everything, and has {SPARES} more: dds key revoke {info.name} --unused",
        )


async def claim(client: ClientSession, name: str, delegation: Delegation) -> None:
    """Give a new site its address for good. Raises UnavailableError if another site was faster."""
    if await find_delegation(client, name, ask=False) is not None:
        return
    if await claimant(client, delegation.label) is None:
        await RestorePoints(client.network, delegation.label).mark(name.encode())
    if await claimant(client, delegation.label) != name:
        raise UnavailableError(f"another new site has just taken the address meant for {name}", hint="publish it again")
    await record_delegation(client, name, delegation)
