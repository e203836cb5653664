"""The client for programs: what the `dds` command does, with the same home, configuration, money and limits.

    async with Client() as client:
        stored = await client.put("site")
        async with client.open(f"{stored.content}/index.html") as file:
            print(await file.read())

Contents are named as people name them: a ContentID, CONTENTID/PATH, or a link that was pasted. Decides how all this looks in
Python; everything else is client/client.py's. The same without asyncio: sync.py.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Generator, Sequence
from contextlib import AsyncExitStack, aclosing
from os import PathLike
from pathlib import Path
from typing import Any, Final, Self, TypedDict, Unpack

from dds.api.file import File
from dds.api.incoming import Source, as_path
from dds.api.results import (
    Entry,
    HomeContent,
    Quote,
    Renewed,
    Stat,
    Stored,
    entry_of,
    home_content_of,
    quote_of,
    renewed_of,
    stat_of,
    stored_of,
)
from dds.client import client as core
from dds.client.links import parse_link
from dds.client.results import Progress, PutOptions
from dds.content.names import default_name
from dds.primitives.amounts import parse_rate
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.money import format_tokens, parse_tokens
from dds.storage.home import Home, home_path

CONNECT_HINT: Final = "run 'dds network join INVITATION' or 'dds devnet up', or name another home: Client(home) or DDS_HOME"


class Options(TypedDict, total=False):
    """What `dds put` has options for, by the names of PutOptions."""

    class_name: str
    k: int | None
    m: int | None
    chunker: str
    hidden: bool
    follow_symlinks: bool
    ack: str
    dedup: str
    term: str
    exclude: Sequence[str]
    sealed: bool
    private: bool
    key_of: str | None


def _silent(progress: Progress) -> None:
    """Nobody is watching."""


class Client:
    """One session with the network: `async with Client() as client`. What it does may run side by side."""

    def __init__(
        self, home: str | Path | None = None, *, region: str | None = None, grant: bytes = b"", limit_rate: str | float = 0
    ) -> None:
        """`home`: where keys and settings lie, else $DDS_HOME, else ~/.dds. `region`: read as from there. `grant`: a signed
        one, whose sponsor pays for what is read. `limit_rate`: bytes a second in each direction, or a text such as "2Mbit"."""
        self._root = home_path(None if home is None else Path(home))
        self._region, self._grant, self._bytes_per_s_max = region, grant, parse_rate(limit_rate)
        self._stack = AsyncExitStack()
        self._core: core.Client | None = None
        self._home: Home | None = None

    async def __aenter__(self) -> Self:
        """
        Raises:
            ConfigError: the home is not set up. UnavailableError: the network does not answer.
        """
        if self._core is not None:
            raise InputError("this client is open already", hint="make another one: Client()")
        if not self._root.exists():
            raise ConfigError(f"{self._root} is not connected to a network: there is no such directory", hint=CONNECT_HINT)
        self._home = Home.open(self._root)
        self._core = await self._stack.enter_async_context(core.open_client(self._home, region=self._region, grant=self._grant))
        self._core.network.client.limit_rate(self._bytes_per_s_max)
        try:
            await self._core.network.connections.open()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self._core = None
        await self._stack.aclose()

    # -- storing ----------------------------------------------------------------------------------------------------------

    async def put(
        self,
        source: Source,
        *,
        name: str = "",
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = _silent,
        **options: Unpack[Options],
    ) -> Stored:
        """Store a file or directory by its path, or bytes, an open binary file or an asynchronous stream, which `dds list` then
        shows as `name`. Returns when the network has it.

        Where storing is paid for it costs at most `max_cost`: "0.5" is in tokens, an integer as quotes have it. Without it the
        home's setting decides (accept_quotes in config.toml), and what is refused says its price. `quote` tells it before.

        Raises:
            InputError: about the source or the options, or it costs more.
            NotEnoughNodes: too few nodes took their part; the same put again goes on where this one stopped.
        """
        client, home = self._opened()
        if isinstance(source, str | PathLike):  # other sources are gone when this returns
            options.setdefault("ack", home.client_config().ack)
        elif not name:  # nothing says that it is a version of what was private
            options.setdefault("private", False)
        chosen = _put_options(options)
        async with as_path(source, home.spool_dir, name) as path:
            return stored_of(await client.put(path, chosen, progress, confirm=self._accepts(max_cost, "storing")))

    async def quote(self, source: Source, **options: Unpack[Options]) -> Quote:
        """What `put` would store of it, and what that costs at most. Stores nothing; a stream is read to its end for it.

        Raises:
            InputError: about the source or the options, or this home cannot pay for it.
        """
        client, home = self._opened()
        async with as_path(source, home.spool_dir, "") as path:
            found = await client.explain(path, _put_options(options))
        if found.no_offer:
            raise InputError(found.no_offer)
        return quote_of(found)

    async def renew(self, *contents: str, term: str = "", max_cost: str | int | None = None) -> list[Renewed]:
        """Pay for contents longer, each from its present end: `term` is "90d" or "5y", 30 days without it. What others have
        published is this home's to keep from then on. `max_cost`: for all of them together, as of `put`.

        Raises:
            InputError: nobody pays on this network, or it costs more. Why one could not be renewed is told in its row.
        """
        client, _ = self._opened()
        wanted = [_whole(text) for text in contents]
        result = await client.renew(wanted, term, confirm=self._accepts(max_cost, "renewing"), adopt=True)
        return [renewed_of(row) for row in result.contents]

    async def remove(self, *contents: str) -> None:
        """Stop paying for contents of this home and forget them in it: nodes then let go of them. Files on this machine stay.

        Raises:
            InputError: not put from this home.
        """
        client, _ = self._opened()
        await client.remove([_whole(text) for text in contents])

    def _accepts(self, max_cost: str | int | None, what: str) -> Callable[[Any], bool]:
        """Whether a quote is accepted, of a put or a renewal. One that is not says what it was."""
        _, home = self._opened()
        if not isinstance(max_cost, str | int | None):
            raise InputError("max_cost is a text, in tokens", hint='max_cost="0.5", or the cost of a quote as it is')
        limit = parse_tokens(max_cost) if isinstance(max_cost, str) else max_cost

        def confirm(offer: Any) -> bool:
            cost: int = offer.quote.total if hasattr(offer, "quote") else offer.total
            if cost <= limit if limit is not None else home.client_config().accept_quotes:
                return True
            price = format_tokens(cost)
            raise InputError(
                f"{what} it costs at most {price}" + ("" if limit is None else f", and max_cost is {format_tokens(limit)}"),
                hint=f'max_cost="{price.split()[0]}" accepts that; accept_quotes = true in config.toml accepts every price',
                cost=cost,
            )

        return confirm

    # -- reading ----------------------------------------------------------------------------------------------------------

    def open(self, content: str) -> Opening:
        """A file, to be read a piece at a time, in any order: `async with client.open(...) as file`, or `await` it.

        Raises (when it is awaited):
            InputError: not a ContentID, or no such path. NotFoundError, UnavailableError: nobody has it, or not now.
        """
        return Opening(self, content)

    async def read(self, content: str, start: int = 0, stop: int | None = None) -> bytes:
        """A file's bytes, all of them or [start, stop), at once; (-500, None) are the last 500."""
        client, _ = self._opened()
        return await (await client.open(*await self._find(content))).read(start, stop)

    async def get(
        self,
        content: str,
        out: str | Path | None = None,
        *,
        overwrite: bool = False,
        progress: Callable[[Progress], None] = _silent,
    ) -> Path:
        """Fetch a file or directory to `out`, or here by its own name; returns where it is. Into a directory that is there goes
        a file by its name, and what a directory has.

        Raises:
            InputError: something is in the way, and not to be replaced.
        """
        client, _ = self._opened()
        cid, path, key = await self._find(content)
        name = (await client.name_inside(cid, key) if key and not path else "") or default_name(cid, path)
        target = Path(out if out is not None else name)
        is_into = target.is_dir()
        result = await client.get(cid, target, path=path, name=name, overwrite=overwrite, progress=progress, key=key)
        return target / name if is_into and result.kind != "directory" else target

    async def ls(self, content: str) -> AsyncGenerator[Entry, None]:
        """A directory's entries, as they come: `async for entry in client.ls(...)`. A file shows as itself."""
        client, _ = self._opened()
        opened = await client.open(*await self._find(content))
        async with aclosing(opened.entries()) as entries:
            async for entry in entries:
                yield entry_of(entry)

    async def block(self, cid: str, *, within: str | None = None) -> bytes:
        """One block as it is, for programs that speak of blocks. `within`: the content that it is a part of; not needed for its
        root, nor for what is linked from a block that was asked for before."""
        client, _ = self._opened()
        return await client.block(_whole(cid), within=None if within is None else _whole(within))

    async def stat(self, content: str) -> Stat:
        """Sizes, safety and term of a whole content."""
        client, _ = self._opened()
        return stat_of(await client.stat(_whole(content)))

    async def link(self, content: str) -> str:
        """The link, with its key, of a private content that this home's identity has put."""
        client, _ = self._opened()
        return await client.link(_whole(content))

    async def list(self) -> list[HomeContent]:
        """Everything that was put from this home, the soonest end first."""
        client, _ = self._opened()
        return [home_content_of(row) for row in (await client.contents()).contents]

    # -- shared -----------------------------------------------------------------------------------------------------------

    def _opened(self) -> tuple[core.Client, Home]:
        if self._core is None or self._home is None:
            raise InputError("this client is not open", hint="async with Client() as client: ...")
        return self._core, self._home

    async def _find(self, text: str) -> tuple[CID, str, bytes]:
        """ContentID, path and key. Where the path can be read in two ways, the network is asked which is there."""
        client, _ = self._opened()
        link = parse_link(text)
        if link.other_path is None:
            return link.cid, link.path, link.key
        return link.cid, await client.first_path(link.cid, [link.path, link.other_path], link.key), link.key


class Opening:
    """A file that is about to be open: awaited, or entered."""

    def __init__(self, client: Client, content: str) -> None:
        self._client, self._content = client, content
        self._file: File | None = None

    async def _open(self) -> File:
        client, _ = self._client._opened()
        return File(await client.open(*await self._client._find(self._content)))

    def __await__(self) -> Generator[Any, None, File]:
        return self._open().__await__()

    async def __aenter__(self) -> File:
        self._file = await self._open()
        return self._file

    async def __aexit__(self, *_: object) -> None:
        if self._file is not None:
            await self._file.close()


def _put_options(options: Options) -> PutOptions:
    """
    Raises:
        InputError: there is no such option.
    """
    unknown = sorted(set(options) - set(Options.__annotations__))
    if unknown:
        raise InputError(f"no such option: {', '.join(unknown)}", hint="there are " + ", ".join(Options.__annotations__))
    given: dict[str, Any] = {**options, "exclude": tuple(options.get("exclude", ()))}
    if (other := options.get("key_of")) is not None:
        given["key_of"] = _whole(other)
    return PutOptions(**given)


def _whole(text: str) -> CID:
    """
    Raises:
        InputError: no ContentID, or one with a path behind it.
    """
    link = parse_link(text)
    if link.path:
        raise InputError("a ContentID is wanted here, without a path", hint=f"the whole content is {cid_text(link.cid)}")
    return link.cid
