"""Finds where a domain leads: by a file in the home's `names` directory, or by DNSLink, the TXT record of `_dnslink.NAME`.

Chooses the resolver, the timeout and the cache time. The resolver is trusted, and is responsible for DNSSEC.
Source: the IPFS specification of the DNSLink gateway.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from dds.primitives.encoding import decode_text
from dds.primitives.errors import ConfigError, InputError, StorageError, UnavailableError
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.addresses import parse_host_port

if TYPE_CHECKING:
    import dns.asyncresolver  # the library is loaded only if DNSLink is on

SYSTEM: Final = "system"
DNS_PORT: Final = 53
ASK_S: Final = 10.0
ASKED_AT_ONCE: Final = 32
KEPT_MAX: Final = 4096
KEPT_S_MAX: Final = 3600
ABSENT_S: Final = 30  # how long a missing link is cached
PATH_BYTES_MAX: Final = 2048
FILE_BYTES_MAX: Final = 10_240
FILE_TTL_S: Final = 60
_MARK: Final = b"dnslink="


class Pointer(NamedTuple):
    """A name's value, and how long it may be cached."""

    path: str
    ttl_s: int


def filed_link(directory: Path, name: str) -> Pointer | None:
    """The link in the file of a normalized DNS name, or None if there is none. Raises StorageError."""
    try:
        with (directory / name).open("rb") as file:
            path = decode_text(file.read(FILE_BYTES_MAX), f"the file of {name}", StorageError).strip().removeprefix("dnslink=")
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise StorageError(f"cannot read the file of {name}: {error.strerror}") from None
    return Pointer(path if path.startswith("/") else f"/ipfs/{path}", FILE_TTL_S)


class DomainLinks:
    def __init__(self, server: str, clock_ms: Callable[[], int] = wall_clock_ms) -> None:
        """`server`: "system", or a resolver's IP address with an optional port.

        Raises:
            ConfigError: it is neither, or the system has no resolver.
        """
        self._resolver, self._clock_ms = _resolver(server), clock_ms
        self._room = asyncio.Semaphore(ASKED_AT_ONCE)
        self._kept: dict[str, tuple[str, int]] = {}  # the path (or empty) and its expiry, oldest first

    async def find(self, name: str) -> Pointer | None:
        """Return the name's link, or None if it has none. Raises UnavailableError if the lookup fails."""
        now_s = self._clock_ms() // 1000
        path, until_s = self._kept.get(name, ("", now_s))
        if not 0 < until_s - now_s <= KEPT_S_MAX:
            async with self._room:
                path, ttl_s = await self._ask(name)
            until_s = now_s + min(ttl_s, KEPT_S_MAX)
            self._kept.pop(name, None)
            self._kept[name] = path, until_s
            if len(self._kept) > KEPT_MAX:
                del self._kept[next(iter(self._kept))]
        return Pointer(path, until_s - now_s) if path else None

    async def addresses(self, name: str) -> list[str]:
        """Return the name's IP addresses. Raises DNSException."""
        found = [
            await self._resolver.resolve(f"{name}.", kind, lifetime=ASK_S, raise_on_no_answer=False) for kind in ("A", "AAAA")
        ]
        return [str(record) for answer in found for record in answer]

    async def _ask(self, name: str) -> tuple[str, int]:
        import dns.exception
        import dns.resolver

        try:
            answer = await self._resolver.resolve(f"_dnslink.{name}.", "TXT", lifetime=ASK_S)
        except dns.resolver.NXDOMAIN, dns.resolver.NoAnswer:
            return "", ABSENT_S
        except dns.exception.DNSException as error:
            timed_out = isinstance(error, dns.exception.Timeout)
            raise UnavailableError(f"the DNS lookup of {name} failed", hint="try again", timed_out=timed_out) from None
        texts = (b"".join(record.strings).strip() for record in answer)
        paths = [text.removeprefix(_MARK) for text in texts if text.startswith((_MARK + b"/ipfs/", _MARK + b"/ipns/"))]
        first = min((path for path in paths if len(path) <= PATH_BYTES_MAX), default=b"")
        return first.decode("utf-8", "replace"), answer.chaining_result.minimum_ttl


def _resolver(server: str) -> dns.asyncresolver.Resolver:
    import dns.asyncresolver
    import dns.exception

    try:
        resolver = dns.asyncresolver.Resolver(configure=server == SYSTEM)
        if server != SYSTEM:
            has_port = server.count(":") == 1 or server.startswith("[")
            host, resolver.port = parse_host_port(server) if has_port else (server, DNS_PORT)
            resolver.nameservers = [str(ip_address(host))]
    except ValueError, InputError, dns.exception.DNSException:
        hint = f"give an IP address such as 127.0.0.1:{DNS_PORT}, or {SYSTEM!r} for this machine's resolver"
        raise ConfigError(f"invalid DNS resolver {server[:80]!r}", hint=hint) from None
    return resolver
