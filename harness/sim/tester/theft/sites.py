"""What a copied key does to its sites."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from dds.client.discovery.network import Network
from dds.client.objects.restore_points import RestorePoints
from dds.client.replicated.heads.heads import VALIDITY_MS
from dds.client.replicated.heads.keys import PublicHead
from dds.client.session import ClientSession
from dds.client.sites.claims import claims_at, first_claim
from dds.client.sites.labels import new_address, spare_labels
from dds.client.sites.reading import site_names
from dds.client.sites.site_head import SiteHead, find_site
from dds.client.sites.sites import publish
from dds.primitives.errors import DDSError
from dds.storage.homes.working_key import working_key_of
from dds.wire.codec import encode
from dds.wire.heads import SEQUENCE_MAX
from dds.wire.ipns import sign_record
from dds.wire.site_history import Claim, History, SitePoint


async def attack(client: ClientSession, names: Sequence[str] = ()) -> None:
    """Deface the sites, drop their versions, block their heads, and forge what leads to them. By default, all sites."""
    page = client.home.root / "defaced"
    await asyncio.to_thread(page.write_text, "defaced")
    for name in names or await site_names(client):
        with suppress(DDSError):
            await publish(client, page, name, keep=1)
        with suppress(DDSError):
            await _forge(client, name, await find_site(client, name))
    network = client.network
    for label, claim in zip(spare_labels([network.key.public]), (b"other", b"\xff", b"blog", b"../.."), strict=False):
        with suppress(DDSError):
            await RestorePoints(network, label).mark(claim)
    if (info := working_key_of(client.home)) is not None:
        with suppress(DDSError):
            await _forge_claims(network, info.root)


async def _forge_claims(network: Network, root: bytes) -> None:
    """A second claim of a name, an invalid name, and labels that lead to the root's own heads or to no key."""
    made = new_address(network.key, root, network.name)
    await claims_at(network, "").mark(b"garbage")
    for name, label in ("../..", made.label), ("keys", "keys"), ("void", made.label[:9] + "a" * 52):
        await first_claim(network, name, replace(made, label=label))
    await claims_at(network, "0").mark(encode(Claim("blog", new_address(network.key, root, network.name))))


async def _forge(client: ClientSession, name: str, head: SiteHead) -> None:
    network = client.network
    key = head.key
    raw = sign_record(key.signer, f"/ipns/{key.name}", SEQUENCE_MAX, ends_ms=VALIDITY_MS, ttl_s=1, note=b"garbage")
    await client.heads.offer(PublicHead(key.label, key.public), raw)
    backdated = History().with_version(key.anchor.content, 1, 0)
    for note in (encode(SitePoint(SEQUENCE_MAX, 1, backdated)), b"garbage"):
        await RestorePoints(network, key.name).mark(note)
    await RestorePoints(network, f"address/{name}").mark(b"garbage")
