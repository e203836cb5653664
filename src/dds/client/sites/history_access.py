"""Encrypts the lists of versions that release 0.4 left in addresses, and finds the key that opens a site's history.

Source: docs/spec/heads.md, "The history".
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from dds.client.discovery.former_keys import formers_among
from dds.client.replicated.heads.keys import derive_key
from dds.client.session import ClientSession
from dds.client.sites.delegation import recorded_delegation, remembered_delegation
from dds.client.sites.labels import noted_labels, spare_labels
from dds.client.sites.reading import Site, unseal_site
from dds.client.sites.site_head import SiteHead, is_site_name, label_of, read_head, write_head
from dds.primitives.errors import DDSError, FormatError, InputError, RemoteError, UnavailableError
from dds.primitives.ipns_names import ed25519_key
from dds.primitives.keys import SigningKey
from dds.primitives.text import counted
from dds.storage.homes.home import Home
from dds.storage.homes.working_key import derive_working_key
from dds.wire.ipns import open_record
from dds.wire.site_history import Delegation, decode_history


async def count_exposed(client: ClientSession, head: SiteHead) -> int:
    """How many versions anybody can read in the note of an address that leads to `head`. Release 0.4 left a copy of the
    history there. Raises as `Heads.resolve`.
    """
    if head.address == head.key.name:
        return 0
    if head.delegation is None:
        record = await client.heads.resolve(head.address)
    else:
        record = open_record(ed25519_key(head.delegation.address), head.delegation.record)
    if record is None or record.path != f"/ipns/{head.key.name}":
        return 0
    return len(decode_history(record.note).versions)


async def seal_own_address(client: ClientSession, name: str, head: SiteHead) -> None:
    """Encrypt that copy, if there is one.

    Raises:
        InputError: this home cannot sign the address. As `Heads.update`.
    """
    if not (count := await count_exposed(client, head)):
        return
    key = client.heads.key(label_of(name))
    if key.name != head.address:
        backup = " --backup FILE" if head.delegation else ""
        raise InputError(
            f"the address of {name} still shows anybody a list of {counted(count, 'version')} from an earlier release",
            hint=f"only the owner's root key can encrypt it: dds site set {name} --history private{backup}",
        )
    address = await read_head(client, key)
    if address.record is not None and address.record.path == f"/ipns/{head.key.name}":  # or the build key is revoked by now
        await write_head(client, address, address.history, path=address.record.path)


async def seal_or_note(client: ClientSession, name: str, head: SiteHead) -> list[str]:
    """As `seal_own_address`, after a publication, which stands in any case."""
    try:
        if not head.history.is_public:
            await seal_own_address(client, name, head)
    except InputError as error:
        return [f"{error.message}; {error.hint}"]
    except DDSError as error:
        return [f"the address of {name} was not checked for a public list of versions: {error.message}"]
    return []


def possible_labels(name: str, accounts: Sequence[bytes], secrets: Mapping[bytes, bytes]) -> list[str]:
    """The labels that a site's heads can have, if the root or one of these working keys has started it."""
    return [label_of(name), *noted_labels(secrets.get, name, accounts), *spare_labels(accounts)]


async def unseal_own_site(
    client: ClientSession,
    name: str,
    site: Site,
    others: Sequence[SigningKey],
    secrets: Mapping[bytes, bytes],
    home: Home | None,
) -> Site:
    """As `unseal_site`, for a session that may have neither a ledger nor the owner's home.

    Args:
        others: further keys of the identity, such as its root.
        secrets: those of the session's catalog.
        home: one that may have a copy of what a working key knows of the site.

    Raises:
        FormatError: none of the keys opens the history.
    """
    own = client.network.key
    network = client.network.name

    def derived(keys: Sequence[SigningKey]) -> Iterator[SigningKey]:
        labels = possible_labels(name, [*(each.public for each in keys), *formers_among(secrets)], secrets)
        for key in keys:
            yield derive_key(derive_working_key(key, name, site.build_salt), network, label_of(name)).signer
            yield from (derive_key(key, network, label).signer for label in labels)

    def delegated(found: Delegation | None) -> list[SigningKey]:
        if found is None:
            return []
        return [SigningKey(found.build_head) if found.build_head else derive_key(own, network, found.label).signer]

    if site.sealed_note and is_site_name(name):
        site = unseal_site(site, derived([own, *others]))
    if site.sealed_note and home is not None:
        site = unseal_site(site, delegated(await remembered_delegation(home, own.public, name)))
    if site.sealed_note:
        with suppress(RemoteError, UnavailableError):
            site = unseal_site(site, delegated(await recorded_delegation(client, name)))
    if site.sealed_note:
        raise FormatError("this key alone cannot open their list; pass --backup FILE, or try again when the ledger answers")
    return site
