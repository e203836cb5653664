"""Finds the labels from which a root derives the addresses of a key's sites. Source: docs/spec/keys.md, "Sites"."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence

from dds.client.keys.addresses import builder_of, delegate
from dds.client.keys.build_keys import register
from dds.client.keys.ring import read_ring
from dds.client.keys.succession import Succession
from dds.client.objects.restore_points import RestorePoints
from dds.client.session import ClientSession
from dds.client.sites.claims import claimed_labels
from dds.client.sites.delegation import find_delegation, record_delegation, recorded_delegation, remember_delegation, site_of
from dds.client.sites.labels import address_signer, is_agreed_by, noted_labels, spare_labels
from dds.client.sites.site_head import address_key, is_site_name, label_of, mark_head, read_head, site_key
from dds.primitives.cid import CID
from dds.primitives.keys import SigningKey
from dds.protocol.references import Role
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from dds.wire.catalog import Entry
from dds.wire.heads import anchor_of
from dds.wire.site_history import Delegation


def site_labels(
    root: SigningKey,
    network: str,
    accounts: Sequence[bytes],
    entries: Iterable[tuple[CID, Entry]],
    secret: Callable[[bytes], bytes | None],
) -> dict[str, str]:
    """The label of each site that a catalog's entries name. The first entry for a site or a label counts.

    `accounts`: the catalog's key and all that it has succeeded. Without the root among them, the root's own sites belong to
    another key, and so do the addresses that other accounts have started. `secret`: looks one up in that catalog.
    """

    def anchor(label: str) -> CID:
        return anchor_of(address_signer(root, network, label).public).content

    named = [(name, content) for content, entry in entries if is_site_name(name := site_of(entry))]
    workers = [each for each in accounts if named and each != root.public]
    possible = [label for name in dict(named) for label in noted_labels(secret, name, workers)] + spare_labels(workers)
    unused = {anchor(label): label for label in possible}
    labels = dict[str, str]()
    for name, content in named:
        if name not in labels and content in unused:
            labels[name] = unused.pop(content)
        elif root.public in accounts and content == anchor(label_of(name)):
            labels.setdefault(name, label_of(name))
    return labels


async def recover_addresses(client: ClientSession, root: SigningKey, accounts: Sequence[bytes], *, registers: bool) -> None:
    """Give a working home the address of each site that its catalog knows. `accounts`: as for `site_labels`.
    `registers`: also repeat what the ledger has forgotten of them.
    """
    entries = await asyncio.to_thread(_site_entries, client.catalog)
    labels = await asyncio.to_thread(site_labels, root, client.network.name, accounts, entries, client.catalog.secrets.get)
    for name, label in labels.items():
        address = await read_head(client, address_key(client, root, name, label))
        builder = builder_of(root, name, address.history)
        head = site_key(client, client.network.key, name, label)
        if builder is not None:
            head = site_key(client, builder, name, label_of(name))
        if address.record is None:  # it has expired
            if registers and await find_delegation(client, name) is None:
                await delegate(client, name, label, address, address.history)
        elif address.record.path == f"/ipns/{head.name}":  # otherwise a succession has yet to reach it, or has passed it on
            found = Delegation(label, address.key.public, address.record.raw, head.signer.seed if builder else None)
            await remember_delegation(client, name, found)
            if registers and await recorded_delegation(client, name) != found:
                if builder is not None:
                    await register(client.ledger(), root, name, address.history.build_salt)
                await mark_head(client, await read_head(client, head))
                await record_delegation(client, name, found)


def _site_entries(catalog: Catalog) -> list[tuple[CID, Entry]]:
    listed = SyncState(catalog.database).entries([each.cid for each in catalog.referred(Role.ADDRESS)])
    return [*listed.items(), *((CID(each.content), each.entry) for each in catalog.deleted.since())]


async def inherited_labels(succession: Succession) -> dict[str, str]:
    """The label of each site of the old key, removed sites included. A thief can add a site, but not hide or replace one."""
    old = succession.old
    root = succession.root
    account = old.network.key.public
    accounts = (await read_ring(old.ledger(), root.public)).line_of(root.public, account)
    removed = [(CID(each.content), each.entry) for each in await asyncio.to_thread(succession.new.catalog.deleted.since)]
    trusted = [(cid, each) for cid, each in succession.entries.items() if cid not in succession.unverified]
    unverified = [(cid, each) for cid, each in succession.entries.items() if cid in succession.unverified]
    labels = await registered_labels(root, old) if succession.is_revocation else {}
    used = set(labels.values())

    def add(name: str, label: str, *, is_later: bool) -> None:
        if label not in used:
            used.add(label)
            labels.setdefault(name := name if is_site_name(name) and name not in labels else label, label)
            if is_later and is_agreed_by(label, accounts):
                succession.unverified_sites.add(name)

    for name, label in site_labels(root, old.network.name, accounts, [*trusted, *removed], succession.secrets.get).items():
        add(name, label, is_later=False)
    for claimed_ms, name, label in await claimed_labels(old.network) if succession.is_revocation else ():
        add(name, label, is_later=succession.since_ms is not None and claimed_ms > succession.since_ms)
    for name, label in site_labels(root, old.network.name, accounts, unverified, succession.later.site_labels.get).items():
        add(name, label, is_later=True)
    return labels


def label_register(root: SigningKey, holder: ClientSession, number: int) -> RestorePoints:
    """The root's record of one address that it has given to a key. No thief can hide a site from it."""
    return RestorePoints(holder.network, f"addresses/{holder.network.key.public.hex()}/{number}", root)


async def registered_labels(root: SigningKey, holder: ClientSession) -> dict[str, str]:
    labels = dict[str, str]()
    while (point := await label_register(root, holder, len(labels)).newest()) is not None:
        name, label = point.note.decode().split()
        labels[name] = label
    return labels
