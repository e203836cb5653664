"""Resolves names under /ipns/: first from the operator's files, then keys through their heads and domains through the DNS.

    names/example.org           a line of text: /ipfs/CID/path, /ipns/NAME/path or a ContentID
    names/KEY.ipns-record       a signed record

Files are read for each request, so a change applies at once. Decides the order of these sources, the length of a chain of
names, and how long the result may be cached.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from dds.client.discovery.domains import Pointer, filed_link
from dds.gateway.address import Named, Place, names_of
from dds.gateway.errors import Refusal
from dds.primitives.errors import FormatError, InputError, StorageError, UnavailableError
from dds.primitives.foreign_cid import read_spelled_cid
from dds.primitives.ipns_names import ed25519_public, key_text, peer_text, read_key, read_name
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.ipns import RECORD_BYTES_MAX, Record, open_record

STEPS_MAX: Final = 8  # names in a chain
USUAL_TTL_S: Final = 60  # if the source gives no TTL
TTL_S_MAX: Final = 86_400
RESOLVE_AGAIN_S: Final = 60  # at the latest, for a response in the cache
RECORD_ENDING: Final = ".ipns-record"
_ELSE: Final = "resolve it with 'ipfs name resolve' and open the /ipfs/ path"


class Resolution(NamedTuple):
    """How a name was resolved, so that any process can tell whether a response that it led to still holds."""

    began_ms: int
    ttl_s: int
    names: tuple[str, ...]  # the chain
    files: tuple[tuple[str, bytes | None], ...]  # the operator's files for them, as they were; None: absent

    def left_s(self, now_ms: int) -> int:
        return self.ttl_s - (now_ms - self.began_ms) // 1000

    def holds(self, now_ms: int) -> bool:
        """The sources round their TTLs to seconds, so the last one does not count."""
        if not 0 <= now_ms - self.began_ms < 1000 * (min(self.ttl_s, RESOLVE_AGAIN_S) - 1):
            return False
        with suppress(OSError):
            return all(_read_file(path) == before for path, before in self.files)
        return False


class Names:
    """`directory` holds the operator's files. `dns` looks up a DNSLink, and `heads` a key's record on the network.
    `denied` tells whether a name is on a denylist. `recheck` refreshes what `heads` has cached, at a limited rate.
    """

    def __init__(
        self,
        directory: Path | None = None,
        dns: Callable[[str], Awaitable[Pointer | None]] | None = None,
        clock_ms: Callable[[], int] = wall_clock_ms,
        heads: Callable[[str], Awaitable[Record | None]] | None = None,
        denied: Callable[[str], bool] = lambda name: False,
        recheck: Callable[[str], Awaitable[None]] | None = None,
    ) -> None:
        self._denied = denied
        self._recheck = recheck
        self._directory, self._dns, self.clock_ms, self._heads = directory, dns, clock_ms, heads

    async def place(self, named: Named) -> Place:
        """Resolve a name. Raises Refusal if it is unknown or does not lead to content."""
        return (await self.resolve(named))[0]

    async def resolve(self, named: Named) -> tuple[Place, Resolution]:
        """As `place`."""
        how = Resolution(self.clock_ms(), 0, (), ())
        name, base, ttl_s = named.name, tuple[bytes, ...](), TTL_S_MAX
        for _ in range(STEPS_MAX):
            how = self._noting(how, name)  # first: a file that changes meanwhile must not look unchanged
            pointer = await self._pointer(name)
            kind, _, rest = pointer.path.removeprefix("/").partition("/")
            text, _, below = rest.partition("/")
            base, ttl_s = names_of(below) + base, min(ttl_s, pointer.ttl_s)
            if kind == "ipfs":
                try:
                    root, spelled = read_spelled_cid(text)
                except InputError as error:
                    raise Refusal(502, f"{name} does not lead to content: {error.message}") from None
                place = Place(root, spelled, named.names, named.has_slash, named.prefix, named.parent, named.name, base, ttl_s)
                return place, how._replace(ttl_s=ttl_s)
            if kind != "ipns" or (further := read_name(text)) is None:
                raise Refusal(502, f"{name} leads neither to content nor to a name")
            name = further
        raise Refusal(502, f"{named.name} leads through more than {STEPS_MAX} names")

    async def moved(self, named: Named, place: Place, how: Resolution) -> tuple[Place, Resolution] | None:
        """Resolve a name again, because its content cannot be served. None if it still leads there, or the lookup fails."""
        if self._recheck is None:
            return None
        try:
            for name in how.names:
                await self._recheck(name)
        except UnavailableError:
            return None
        found = await self.resolve(named)
        return None if (found[0].root, found[0].base) == (place.root, place.base) else found

    def _noting(self, how: Resolution, name: str) -> Resolution:
        key = read_key(name)
        file_names = [name] if key is None else [text(key) + RECORD_ENDING for text in (key_text, peer_text)]
        files = [(str(self._directory / each), self._read(each)) for each in file_names if self._directory is not None]
        return how._replace(names=(*how.names, name if key is None else key_text(key)), files=(*how.files, *files))

    async def link(self, name: str) -> Pointer | None:
        """Return the link of a normalized DNS name, or None if it has none. Raises Refusal if the lookup fails."""
        try:
            if self._directory is not None and (pointer := filed_link(self._directory, name)):
                return pointer
        except StorageError as error:
            raise Refusal(500, error.message) from None
        return None if self._dns is None else await self._dns(name)

    async def record(self, key: bytes) -> Record:
        """Return a verified, unexpired record, with its `ttl_s` capped at its remaining validity.

        Raises:
            Refusal: there is no such record or, with status 503, the lookup failed.
        """
        self.check_served(name := key_text(key))
        raw = self._read(name + RECORD_ENDING) or self._read(peer_text(key) + RECORD_ENDING)
        try:
            record = await self._head(name) if raw is None else open_record(key, raw)
        except FormatError as error:
            raise Refusal(502, f"the record of {name} is invalid: {error.message}") from None
        left_ms = record.ends_ms - self.clock_ms()
        if left_ms <= 0:
            raise Refusal(502, f"the record of {name} has expired", "this gateway's operator can supply a newer one")
        return replace(record, ttl_s=min(record.ttl_s or USUAL_TTL_S, left_ms // 1000, TTL_S_MAX))

    def check_served(self, name: str) -> None:
        if self._denied(name):
            raise Refusal(410, f"this gateway does not serve {name}")

    async def _head(self, name: str) -> Record:
        if self._heads is None or ed25519_public(name) is None:
            raise Refusal(501, f"cannot resolve {name}: this gateway has no record of it, and asks no DHT", _ELSE)
        try:
            record = await self._heads(name)
        except UnavailableError as error:
            raise Refusal(503, error.message, "check the address, or try again later") from None
        if record is None:
            raise Refusal(404, f"nothing is published under {name} on this network", f"for a name of IPFS, {_ELSE}")
        return record

    async def _pointer(self, name: str) -> Pointer:
        if (key := read_key(name)) is not None:
            record = await self.record(key)
            return Pointer(record.path, record.ttl_s)
        self.check_served(name)
        if (pointer := await self.link(name)) is not None:
            return pointer
        if self._dns is None:
            raise Refusal(501, f"cannot resolve {name}: this gateway asks no DNS", f"run it with --dns system, or {_ELSE}")
        raise Refusal(404, f"{name} has no DNSLink", f"add a TXT record for _dnslink.{name}: dnslink=/ipfs/CONTENTID")

    def _read(self, name: str) -> bytes | None:
        if self._directory is None:
            return None
        try:
            return _read_file(str(self._directory / name))
        except OSError as error:
            raise Refusal(500, f"cannot read the file of {name}: {error.strerror}") from None


def _read_file(path: str) -> bytes | None:
    try:
        with open(path, "rb") as file:
            return file.read(RECORD_BYTES_MAX + 1)
    except FileNotFoundError, NotADirectoryError:
        return None
