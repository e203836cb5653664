"""Assembles a home's gateway, for `dds gateway run` and for a node with the role: its routes, denylists, names and uploads."""

from __future__ import annotations

import asyncio
import logging
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from dds.client.discovery.domains import Pointer
from dds.client.discovery.pointers import is_indexed
from dds.client.payment.late_consents import repeating_consents
from dds.client.read_probe import probe_reads
from dds.client.recent_work import RecentWork
from dds.client.session import ClientSession
from dds.client.undo.watch import watching
from dds.client.uploads.keeper import Keeper, restore_takedowns
from dds.client.uploads.store import read_owners
from dds.gateway.admission import Admission
from dds.gateway.blobs import Blobs
from dds.gateway.blossom import Blossom, no_media, read_only
from dds.gateway.board import BOARD_BYTES, Board
from dds.gateway.bodies import Writes
from dds.gateway.certificates import COUNT_FILE, Certificates, certificate_route
from dds.gateway.feeds import Feeds
from dds.gateway.front import REQUESTS_LOG, REQUESTS_MAX, STREAMS_MAX
from dds.gateway.interfaces import RouteHandler, refused_by
from dds.gateway.kubo_rpc import KuboRpc
from dds.gateway.names import Names
from dds.gateway.page.moderation import Moderation, about
from dds.gateway.page.routes import page_routes
from dds.gateway.publishers import Publishers
from dds.gateway.routing import Routing
from dds.gateway.served import ServedContents
from dds.gateway.server import DOMAINS, Gateway
from dds.gateway.status import status_routes
from dds.gateway.subscriptions import Subscriptions
from dds.gateway.visitors import REQUESTS_PER_MINUTE, Visitors
from dds.gateway.workers import Orders, working
from dds.primitives.cid import CID, RAW, cid_from_digest, cid_text, codec_of
from dds.primitives.errors import DDSError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ipns_names import ed25519_key, ed25519_public
from dds.primitives.keys import SigningKey
from dds.protocol.references import Role
from dds.protocol.uploads import REFUSED_KEYS, STORE_NAME, Blob, Policy
from dds.runtime.handover import Gate, Predecessor, Reopen
from dds.runtime.http_server import DRAIN_S, SharedPort, listening
from dds.runtime.logs import TOLD, logging_to_file
from dds.runtime.proxies import LOOPBACK, Proxies
from dds.runtime.relay import receiving
from dds.runtime.tasks import cancel_all, within
from dds.runtime.workers import Wait, Worker, start_workers
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home
from dds.storage.homes.server_config import CERTIFICATES_A_WEEK
from dds.storage.node_state.denylist import DenylistFile
from dds.storage.node_state.home_cache import EXPIRE_EVERY_S
from dds.transport.open_files import CLIENT_OPEN_FILES_WANTED, need_open_files
from dds.wire.heads import anchor_of

DENYLISTS_DIRECTORY: Final = "denylists"
TAKEDOWNS_S: Final = 20.0  # to read them at the start
DECISIONS_S: Final = 3.0  # to save the last ones at the end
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
    only_own: bool = False  # serve only this home's content and its users' uploads
    name: str = ""  # shown to visitors, with `contact`
    contact: str = ""
    visitor_rate: int = REQUESTS_PER_MINUTE
    request_log: Path | None = None
    workers: int = 1  # processes
    port: SharedPort | None = None
    reads_on_demand: bool = False  # the owners of uploads; lookups through `Hosted.keeper` then need `with_rows`
    publishers: Sequence[str] = ()  # accounts and sites' addresses that are served in spite of `only_own`
    predecessor: Predecessor | None = None  # the running gateway that this one replaces
    certificate_limit: int = CERTIFICATES_A_WEEK  # 0: any number


@dataclass(frozen=True, slots=True)
class Hosted:
    port: int
    keeper: Keeper | None
    subscriptions: Subscriptions
    background: Sequence[asyncio.Task[None]]
    contents: Admission | None = None
    gate: Gate = field(default_factory=Gate)

    async def supervise(self) -> NoReturn:
        """Raises as `Keeper.run`. Cancelling this leaves the work running, for the requests in progress."""
        for task in (await asyncio.wait(self.background, return_when=asyncio.FIRST_COMPLETED))[0]:
            task.result()
        raise AssertionError("the background work has no end")

    async def supervise_unattended(self) -> NoReturn:
        """As `supervise`, but go on serving reads once another gateway has taken the uploads. If this one were restarted, the
        two would take them from each other for ever.
        """
        try:
            await self.supervise()
        except DDSError as error:
            if not error.fields.get("taken_over"):
                raise
            logging.getLogger(TOLD).warning("%s; this one now serves only reads", error.message)
        await replace(self, background=[each for each in self.background if not each.done()]).supervise()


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
    client.read_ahead_eagerly()
    subscriptions = Subscriptions(settings.denylists, home.root / DENYLISTS_DIRECTORY)
    await subscriptions.refresh()
    keeper = None if settings.uploads is None else Keeper(client, settings.uploads, reads_on_demand=settings.reads_on_demand)
    tidying = Worker(partial(_tidy, client), Wait(EXPIRE_EVERY_S))
    background = start_workers({"denylists": subscriptions.keep_current, "cache": tidying})
    async with AsyncExitStack() as stack:
        stack.push_async_callback(_stop, keeper, background, is_final=True)
        board_fd, shared, workers = -1, settings.port, None
        if settings.request_log is not None:
            stack.enter_context(logging_to_file(settings.request_log, REQUESTS_LOG))
        if settings.workers > 1:
            (file := stack.enter_context(tempfile.TemporaryFile())).truncate(BOARD_BYTES)  # noqa: SIM115 - the stack closes it
            board_fd, shared = file.fileno(), shared or SharedPort()
        parts = _assembled(client, home, settings, keeper, subscriptions, Board(board_fd))
        gateway, feeds, admission = await stack.enter_async_context(parts)
        if settings.workers > 1:
            files = str(DenylistFile.of_home(home).root), settings.trusted_proxies, str(settings.request_log or "")
            workers = await stack.enter_async_context(
                working(gateway.handle_forwarded, Orders(board_fd, *files, settings.drain_s))
            )
        predecessor = settings.predecessor
        writing = None if keeper is None else _Writing(keeper, background, gateway.gate)
        start = partial(_start, client, admission, predecessor, writing)
        inner = "" if predecessor is None else await stack.enter_async_context(receiving(gateway.handle_forwarded, DRAIN_S))
        if predecessor is not None and shared is not None and shared.sockets:
            await start()  # the predecessor accepts the connections meanwhile
        port = await stack.enter_async_context(
            listening(gateway.handle, settings.host, settings.ports, settings.drain_s, shared)
        )
        stack.push_async_callback(feeds.aclose)
        if workers is not None and shared is not None:
            workers.start(settings.workers, shared)
            stack.callback(workers.stop)
        if not admission.is_ready.is_set():
            await start()
        await stack.enter_async_context(watching(client))
        await stack.enter_async_context(repeating_consents(client.network, client.catalog))
        if predecessor is not None:
            await predecessor.relieve(inner)
        yield Hosted(port, keeper, subscriptions, background, admission, gateway.gate)


class _Writing:
    """Runs the keeper as one of the `background` tasks, except while a successor takes over."""

    def __init__(self, keeper: Keeper, background: list[asyncio.Task[None]], gate: Gate) -> None:
        self.keeper = keeper
        self._background = background
        self._gate = gate

    async def start(self) -> None:
        self.keeper.tried.clear()
        self._background.append(task := asyncio.create_task(self.keeper.run()))
        await self.keeper.tried.wait()
        if task.done():
            self._background.remove(task)
            task.result()
        self._gate.close_store = partial(self._stop, task)

    async def _stop(self, task: asyncio.Task[None]) -> Reopen | None:
        if task.done():  # another gateway has the uploads, and a failed reload must not take them back
            return None
        self._background.remove(task)
        await _stop(self.keeper, [task])
        return self._start_again

    async def _start_again(self) -> None:
        try:
            await self.start()
        except DDSError as error:
            logging.getLogger(TOLD).error("this gateway now serves only reads: %s", error.message)


async def _start(
    client: ClientSession, admission: Admission, predecessor: Predecessor | None, writing: _Writing | None
) -> None:
    await client.network.dht()  # join now, so that the first reader does not wait
    await client.network.connections.open()
    if writing is not None:
        if predecessor is not None:
            await predecessor.release()  # first, or taking over would fail its uploads in progress
        await writing.start()
    if writing is None or writing.keeper.current is None:
        await client.catalog_sync.discover()
        if catalog_mode(client.home).is_on:
            await _read_takedowns(client, admission)
    if writing is None and predecessor is not None:
        await predecessor.release()
    admission.is_ready.set()


async def _read_takedowns(client: ClientSession, admission: Admission) -> None:
    """For a gateway that is not the writer of its key's uploads."""
    try:
        async with asyncio.timeout(TAKEDOWNS_S):
            await admission.refresh_catalog()
            if await asyncio.to_thread(client.catalog.referred, Role.STORE_LOG, STORE_NAME):
                async with read_owners(client, or_without_ledger=True, only=REFUSED_KEYS) as owners:
                    restore_takedowns(client.home, owners)
    except DDSError, TimeoutError:
        logging.getLogger(TOLD).warning("cannot read what other homes of this key have taken down; the local denylist applies")


async def _tidy(client: ClientSession) -> None:
    if client.disk_cache is not None:
        client.disk_cache.tidy()


async def _stop(keeper: Keeper | None, background: Sequence[asyncio.Task[None]], *, is_final: bool = False) -> None:
    try:
        with suppress(DDSError, TimeoutError):
            if keeper is not None and keeper.current is not None:
                await within(keeper.writer(), DECISIONS_S)
        if is_final and keeper is not None and keeper.current is not None:
            await keeper.current.store.mark_last_point()
    finally:
        await cancel_all(background)


@asynccontextmanager
async def _assembled(
    client: ClientSession, home: Home, settings: Settings, keeper: Keeper | None, subscriptions: Subscriptions, board: Board
) -> AsyncIterator[tuple[Gateway, Feeds, Admission]]:
    domains = (*(name.lower().strip(".") for name in settings.domains), *DOMAINS)
    denylist, proxies, now_ms = DenylistFile.of_home(home), Proxies(settings.trusted_proxies), client.network.now_ms
    allowed, listed = ServedContents(client, denylist, partial(is_indexed, client.network)), refused_by(denylist)
    served, anybodys = Admission(client, allowed, keeper, only_own=settings.only_own), Admission(client, allowed, None)
    anybodys.is_ready, subscriptions.on_change, disk = served.is_ready, board.announce, client.disk_cache

    def forget(content: CID) -> None:
        for each in served.forget(content) | anybodys.forget(content):
            board.announce(each)

    client.heads.names.on_change = lambda name: board.announce(name.encode())
    if keeper is not None:
        keeper.on_deletion = forget

    def refused(content: CID) -> tuple[int, str] | None:
        uploads = None if keeper is None or codec_of(content) == RAW else keeper.current
        digest = (None if uploads is None else uploads.owners.digest_of(content)) or blobs.digest_of(content)
        for each in [content] if digest is None else [content, cid_from_digest(digest, RAW)]:
            if subscriptions.rules.denies(each) or listed(each):
                return 410, f"this gateway does not serve {cid_text(content)}"
        return None

    def is_denied_name(name: str) -> bool:
        public = ed25519_public(name) if denylist.look() else None
        return subscriptions.rules.denies_name(name) or bool(public and listed(anchor_of(public).content))

    def own_blob(digest: str) -> Blob | None:
        return None if keeper is None else keeper.blob(digest)

    served.refused, writes = refused, Writes()
    feeds = Feeds(client.heads, keeper, writes, now_ms)
    publishers = Publishers(client.network, settings.publishers, feeds.record)
    served.publishers = publishers if settings.publishers else None
    blobs: Blobs = Blobs(client.network, served, refused, own_blob)
    blobs.knows_all = lambda: (
        settings.only_own
        and not settings.publishers
        and keeper is not None
        and keeper.current is not None
        and not keeper.lacks_rows
    )
    mirrored = Blobs(client.network, anybodys, refused, own_blob) if settings.only_own else blobs
    blobs.keeper = keeper
    mirrored.keeper = keeper
    recheck = client.heads.names.recheck
    names = Names(
        home.names_dir, _dns(settings.dns), lambda: client.network.now_ms(), publishers.record, is_denied_name, recheck
    )
    blossom = None if keeper is None else Blossom(keeper, writes, refused, home.spool_dir, now_ms, mirrored)
    reading = RecentWork(partial(probe_reads, client))
    public = domains[: len(settings.domains)]
    peer = _peer(client.network.key)
    certificates = Certificates(home.root / COUNT_FILE, settings.certificate_limit, public)
    routes: dict[str, RouteHandler] = {
        "routing": Routing(served, refused, names, peer, feeds),
        "api": KuboRpc(client, home),
        "upload": read_only if blossom is None else blossom.upload,
        "list": read_only if blossom is None else blossom.listing,
        "mirror": read_only if blossom is None else blossom.mirror,
        "media": no_media,
        "tls-check": certificate_route(public, names, served, refused, peer, certificates, lambda: client.network.now_ms()),
        **status_routes(client, keeper, board, reading),
    }
    moderation = None if keeper is None else Moderation(home, keeper, refused)
    facts = about(settings.name, settings.contact, settings.uploads, only_own=settings.only_own)
    async with (
        aclosing(reading),
        aclosing(served),
        aclosing(anybodys),
        aclosing(blobs),
        aclosing(mirrored),
        page_routes(client, home, served, refused, facts, moderation) as pages,
    ):
        gateway = Gateway(
            served,
            domains=domains,
            refused=refused,
            revision=denylist.revision,
            doors=routes | pages,
            names=names,
            proxies=proxies,
            blobs=blobs,
            blossom=blossom,
            rules=lambda: subscriptions.rules,
            board=board,
            visitors=Visitors(settings.visitor_rate),
            path_of=(lambda block: "") if disk is None else disk.files.path_of,
            certificates=certificates,
        )
        gateway.on_failure = reading.doubt
        gateway.now_ms = lambda: client.network.now_ms()
        if disk is not None:
            gateway.on_hit = disk.files.note_read
        yield gateway, feeds, served


def _dns(resolver: str) -> Callable[[str], Awaitable[Pointer | None]] | None:
    if not resolver:
        return None
    from dds.gateway.dnslink import DnsLinks  # its library is loaded only if DNSLink is on

    return DnsLinks(resolver).find


def _peer(identity: SigningKey) -> bytes:
    """Derive the gateway's IPFS peer ID, which is stable across restarts and does not reveal the home's account."""
    return ed25519_key(SigningKey(tagged_hash(b"dds/gateway-peer/v1", identity.seed)).public)
