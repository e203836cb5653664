"""Assembles a home's gateway, for `dds gateway run` and for a node with the role: its routes, denylists, names and uploads."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final, NoReturn

from dds.client.discovery.pointers import is_indexed
from dds.client.session import ClientSession
from dds.client.uploads.keeper import Keeper
from dds.gateway.blobs import Blobs
from dds.gateway.blossom import Blossom, read_only
from dds.gateway.bodies import Writes
from dds.gateway.feeds import Feeds
from dds.gateway.interfaces import RouteHandler, refused_by
from dds.gateway.kubo_rpc import KuboRpc
from dds.gateway.names import Names, Pointer
from dds.gateway.page.routes import page_routes
from dds.gateway.routing import Routing
from dds.gateway.served import ServedContents
from dds.gateway.server import DOMAINS, REQUESTS_MAX, STREAMS_MAX, Gateway, serving
from dds.gateway.subscriptions import Subscriptions
from dds.primitives.cid import CID, RAW, cid_from_digest, cid_text, codec_of
from dds.primitives.hashing import tagged_hash
from dds.primitives.ipns_names import ed25519_key
from dds.primitives.keys import SigningKey
from dds.protocol.uploads import Blob, Policy
from dds.runtime.proxies import LOOPBACK, Proxies
from dds.runtime.tasks import cancel_all
from dds.storage.homes.home import Home
from dds.storage.node_state.denylist import DenylistFile
from dds.transport.open_files import CLIENT_OPEN_FILES_WANTED, need_open_files

DENYLISTS_DIRECTORY: Final = "denylists"
OPEN_FILES_WANTED: Final = CLIENT_OPEN_FILES_WANTED + REQUESTS_MAX + STREAMS_MAX  # a connection and a temporary file each


@dataclass(frozen=True, slots=True)
class Settings:
    host: str = "127.0.0.1"
    ports: Sequence[int] = (0,)  # the first free one is used
    domains: Sequence[str] = ()  # the gateway's domains, besides localhost
    dns: str = ""  # the DNSLink resolver: "system" or an address; empty disables DNSLink
    trusted_proxies: Sequence[str] = LOOPBACK  # addresses and networks whose X-Forwarded headers count
    drain_s: float = 0  # how long shutdown waits for requests in progress
    uploads: Policy | None = None  # None: users cannot upload
    denylists: Sequence[str] = ()  # URLs and files of shared denylists


@dataclass(frozen=True, slots=True)
class Hosted:
    port: int
    keeper: Keeper | None
    subscriptions: Subscriptions
    background: Sequence[asyncio.Task[NoReturn]]

    async def supervise(self) -> NoReturn:
        """Raises as `Keeper.run`."""
        await asyncio.gather(*self.background)
        raise AssertionError("the background work has no end")


@asynccontextmanager
async def hosting(client: ClientSession, home: Home, settings: Settings) -> AsyncIterator[int]:
    """As `host_gateway`, but yield only the port."""
    async with host_gateway(client, home, settings) as hosted:
        yield hosted.port


@asynccontextmanager
async def host_gateway(client: ClientSession, home: Home, settings: Settings) -> AsyncIterator[Hosted]:
    """Serve the content that `client` can read. The port is bound first: a gateway that cannot listen must not take the uploads
    from one that runs.

    Raises:
        ConfigError: the address cannot be bound, the DNS resolver, a trusted proxy or a denylist is invalid, or uploads cannot
        work in this home.
    """
    need_open_files(0, OPEN_FILES_WANTED)
    if home.client_config().cache != "off":
        client.use_disk_cache()
    subscriptions = Subscriptions(settings.denylists, home.root / DENYLISTS_DIRECTORY)
    await subscriptions.refresh()
    keeper = None if settings.uploads is None else Keeper(client, settings.uploads)
    background = [asyncio.create_task(subscriptions.keep_current())]
    try:
        async with (
            _assembled(client, home, settings, keeper, subscriptions) as (gateway, feeds),
            serving(gateway, settings.host, *settings.ports, drain_s=settings.drain_s) as port,
            aclosing(feeds),
        ):
            await client.network.dht()  # join now, so that the first reader does not wait
            await client.network.connections.open()
            if keeper is not None:
                background.append(keeping := asyncio.create_task(keeper.run()))
                await keeper.tried.wait()
                if keeping.done():
                    keeping.result()
            yield Hosted(port, keeper, subscriptions, background)
    finally:
        await cancel_all(background)


@asynccontextmanager
async def _assembled(
    client: ClientSession, home: Home, settings: Settings, keeper: Keeper | None, subscriptions: Subscriptions
) -> AsyncIterator[tuple[Gateway, Feeds]]:
    domains = (*(name.lower().strip(".") for name in settings.domains), *DOMAINS)
    denylist, proxies, now_ms = DenylistFile.of_home(home), Proxies(settings.trusted_proxies), client.network.now_ms
    served, listed = ServedContents(client, denylist, partial(is_indexed, client.network)), refused_by(denylist)

    def refused(content: CID) -> tuple[int, str] | None:
        uploads = None if keeper is None or codec_of(content) == RAW else keeper.current
        digest = None if uploads is None else uploads.owners.digest_of(content)
        for each in [content] if digest is None else [content, cid_from_digest(digest, RAW)]:
            if subscriptions.rules.denies(each) or listed(each):
                return 410, f"this gateway does not serve {cid_text(content)}"
        return None

    def own_blob(digest: str) -> Blob | None:
        return None if keeper is None or keeper.current is None else keeper.current.owners.blob(digest)

    writes = Writes()
    feeds, blobs = Feeds(client.heads.names, keeper, writes, now_ms), Blobs(client.network, served, refused, own_blob)
    names = Names(
        home.names_dir, _dns(settings.dns), heads=feeds.record, denied=lambda name: subscriptions.rules.denies_name(name)
    )
    blossom = None if keeper is None else Blossom(keeper, writes, refused, home.spool_dir, now_ms)
    routes: dict[str, RouteHandler] = {
        "routing": Routing(served, refused, names, _peer(client.network.key), feeds),
        "api": KuboRpc(client, home),
        "upload": read_only if blossom is None else blossom.upload,
        "list": read_only if blossom is None else blossom.listing,
    }
    async with aclosing(blobs), page_routes(client, home, served, refused) as pages:
        gateway = Gateway(
            served,
            domains=domains,
            refused=refused,
            revision=lambda: denylist.revision() + subscriptions.revision,
            doors=routes | pages,
            names=names,
            proxies=proxies,
            blobs=blobs,
            blossom=blossom,
            rules=lambda: subscriptions.rules,
        )
        yield gateway, feeds


def _dns(resolver: str) -> Callable[[str], Awaitable[Pointer | None]] | None:
    if not resolver:
        return None
    from dds.gateway.dnslink import DnsLinks  # its library is loaded only if DNSLink is on

    return DnsLinks(resolver).find


def _peer(identity: SigningKey) -> bytes:
    """Derive the gateway's IPFS peer ID, which is stable across restarts and does not reveal the home's account."""
    return ed25519_key(SigningKey(tagged_hash(b"dds/gateway-peer/v1", identity.seed)).public)
