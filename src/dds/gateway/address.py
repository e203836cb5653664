"""Maps a request's URL to an object and a path in it.

    http://127.0.0.1:8080/ipfs/CID/path          all objects share one origin
    http://CID.ipfs.localhost:8080/path          each object has its own origin
    http://localhost:8080/ipfs/CID/path          redirects there
    https://example.net/ipfs/CID/path            only a page does, since each origin needs a certificate (sites.py)
    /ipns/NAME/path, NAME.ipns.localhost         the same by name (names.py)

Decides what a request means and where it is redirected. It reads nothing; server.py responds.
Source: the IPFS specifications of the path gateway and the subdomain gateway.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import parse_qs, quote, unquote, unquote_to_bytes

from dds.client.links import PUNCTUATION, parse_link
from dds.gateway.errors import Refusal
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError
from dds.primitives.foreign_cid import cid_in_text, read_spelled_cid
from dds.primitives.ipns_names import label_of, read_name

LABEL_CHARS_MAX: Final = 63  # for one label of a host name
PATH_NAMES_MAX: Final = 512
_PATH_SAFE: Final = "!$&'()*+,;=:@"  # besides letters, digits and -._~


@dataclass(frozen=True, slots=True)
class Place:
    """An object and a path in it. `prefix` precedes the path in URLs: "/ipfs/CID" or empty. `parent`: the address, without a
    scheme, of the gateway that a subdomain belongs to, for links to other objects.
    """

    root: CID
    spelled: bytes  # the CID as requested, possibly version 0
    names: tuple[bytes, ...]
    has_slash: bool
    prefix: str = ""
    parent: str = ""
    name: str = ""  # the /ipns/ name in the request
    base: tuple[bytes, ...] = ()  # the path that the name points to; `names` are relative to it
    ttl_s: int = 0  # how long the name's value may be cached
    stands_in: bool = False  # for the object's own origin, so a site's rules apply although it has a prefix

    @property
    def is_isolated(self) -> bool:
        """Whether the object has its own origin."""
        return not self.prefix

    @property
    def shown(self) -> str:
        """The content path for response headers."""
        top = f"/ipns/{self.name}" if self.name else f"/ipfs/{cid_in_text(self.spelled)}"
        return top + path_text(self.names, has_slash=self.has_slash)

    def address(self, names: Sequence[bytes], *, has_slash: bool = False) -> str:
        """Return the URL path of another path in the same object."""
        return self.prefix + path_text(names, has_slash=has_slash)


@dataclass(frozen=True, slots=True)
class Named:
    """A Place whose name is not resolved yet."""

    name: str
    names: tuple[bytes, ...]
    has_slash: bool
    prefix: str = ""
    parent: str = ""


@dataclass(frozen=True, slots=True)
class Redirect:
    """A redirect."""

    location: str
    status: int = 301
    cache_control: str = ""


@dataclass(frozen=True, slots=True)
class FrontPage:
    """The gateway's own page."""


def path_text(names: Sequence[bytes], *, has_slash: bool = False) -> str:
    """`/a/b`, percent-encoded."""
    return "".join("/" + quote(name, safe=_PATH_SAFE) for name in names) + ("/" if has_slash else "")


def is_of_content(host: str, domains: Collection[str]) -> bool:
    """Whether a host name is the origin of one object."""
    return _subdomain(split_host(host)[0], domains) is not None


def _subdomain(name: str, domains: Collection[str]) -> tuple[str, str, str] | None:
    """Split `LABEL.KIND.DOMAIN` into its three parts."""
    for kind in ("ipfs", "ipns"):
        if f".{kind}." in name:
            for domain in domains:
                if name.endswith(tail := f".{kind}.{domain}"):
                    return name.removesuffix(tail), kind, domain
    return None


def own_host(place: Place, domain: str) -> str:
    """The name of an object's own origin; empty if it does not fit into a DNS label."""
    label, kind = (label_of(place.name), "ipns") if place.name else (cid_text(place.root), "ipfs")
    return f"{label}.{kind}.{domain}" if len(label) <= LABEL_CHARS_MAX else ""


def at_own_origin(name: str, target: str, parent: str) -> Named:
    """Parse a request to a host that stands for a name. Raises Refusal if the path is invalid."""
    path = target.partition("?")[0]
    names = names_of(path)
    return Named(name, names, path.endswith("/") or not names, parent=parent)


def read_address(
    target: str, host: str, domains: Collection[str], scheme: str = "http"
) -> Place | Named | Redirect | FrontPage:
    """Parse a request. `target`: the raw path and query. `host` includes the port. Objects get subdomains of `domains`.

    Raises:
        Refusal: the URL names no content.
    """
    path, _, query = target.partition("?")
    name, port = split_host(host)
    if (below := _subdomain(name, domains)) is not None:
        label, kind, domain = below
        return _of_subdomain(label, kind, path, query, domain + port, scheme)
    if path in ("", "/"):
        return FrontPage()
    kind, _, rest = path.lstrip("/").partition("/")
    if kind not in ("ipfs", "ipns"):
        raise Refusal(404, f"no such page: {path[:200]}", "content is served at /ipfs/CONTENTID")
    if not rest and (uri := fields_of(query).get("uri")):
        return _of_uri(uri)
    text, _, behind = rest.partition("/")
    if (bare := unquote(rest).rstrip(PUNCTUATION)) != unquote(rest) and bare.isascii() and bare.isalnum():
        return Redirect(f"/{kind}/{bare}" + (f"?{query}" if query else ""), 302)  # a link at the end of a sentence
    is_apart = name in domains
    names, has_slash = names_of(behind), path.endswith("/")
    if kind == "ipns":
        called = _name(text)
        if is_apart:
            return _moved(f"{scheme}://{_label(called)}.ipns.{name}{port}", names, path, query)
        if called != text:
            return Redirect(f"/ipns/{called}{path_text(names, has_slash=has_slash)}" + (f"?{query}" if query else ""), 302)
        return Named(called, names, has_slash, f"/ipns/{called}")
    cid, spelled = _content(text, path, is_label=is_apart)
    if is_apart:
        return _moved(f"{scheme}://{cid_text(cid)}.ipfs.{name}{port}", names, path, query)
    return Place(cid, spelled, names, has_slash, f"/ipfs/{text}")


def _of_subdomain(label: str, kind: str, path: str, query: str, parent: str, scheme: str) -> Place | Named | Redirect:
    names = names_of(path)
    if kind == "ipns":
        called = _name(label)
        if label not in (called, label_of(called)):
            return _moved(f"{scheme}://{_label(called)}.ipns.{parent}", names, path, query)
        return at_own_origin(called, path, parent)
    cid, spelled = _content(label, f"/ipfs/{label}", is_label=True)
    if label != cid_text(cid):  # one origin per object, however its CID is spelled
        return _moved(f"{scheme}://{cid_text(cid)}.ipfs.{parent}", names, path, query)
    return Place(cid, spelled, names, path.endswith("/") or not names, parent=parent)


def _moved(origin: str, names: Sequence[bytes], path: str, query: str) -> Redirect:
    return Redirect(origin + path_text(names, has_slash=path.endswith("/") or not names) + (f"?{query}" if query else ""))


def _name(text: str) -> str:
    name = read_name(text)
    if name is None:
        raise Refusal(400, f"not an IPNS or DNSLink name: {text[:80]!r}", "names look like k51... or example.org")
    return name


def _label(name: str) -> str:
    label = label_of(name)
    if len(label) > LABEL_CHARS_MAX:
        hint = "use the gateway's IP address instead, as in http://127.0.0.1:PORT/ipns/NAME"
        raise Refusal(400, f"name incompatible with DNS label length limit of {LABEL_CHARS_MAX}", hint)
    return label


def _of_uri(uri: str) -> Redirect:
    """Redirect a URI that a browser's ipfs:// handler passed on, or that a user typed."""
    if named := re.match(r"(?:ipns://|/ipns/)([^/?#]*)([^?#]*)", uri):
        return Redirect(f"/ipns/{_name(named[1])}{path_text(names_of(named[2]))}")
    try:
        link = parse_link(uri)
    except InputError as error:
        raise Refusal(400, error.message, error.hint or "") from None
    path = link.path.encode("utf-8", "surrogateescape")
    spelled = re.match(r"(?:ipfs://)?(Qm\w{44})(?=[/?#]|$)", uri)  # keep the requester's spelling
    name = spelled[1] if spelled else cid_text(link.cid)
    return Redirect(f"/ipfs/{name}{path_text(path.split(b'/') if path else ())}")


def _content(text: str, path: str, *, is_label: bool) -> tuple[CID, bytes]:
    try:
        cid, spelled = read_spelled_cid(text)
    except InputError as error:
        if is_label and len(text) > LABEL_CHARS_MAX:
            raise _too_long() from None
        raise Refusal(400, f'invalid path "{path[:200]}": {error.message}', error.hint or "") from None
    if is_label and len(cid_text(cid)) > LABEL_CHARS_MAX:
        raise _too_long()
    return cid, spelled


def _too_long() -> Refusal:
    return Refusal(
        400,
        f"CID incompatible with DNS label length limit of {LABEL_CHARS_MAX}",
        "use the gateway's IP address instead, as in http://127.0.0.1:PORT/ipfs/CONTENTID",
    )


def names_of(path: str) -> tuple[bytes, ...]:
    """Split a path into names. Raises Refusal if it contains "." or "..", or too many names."""
    names = tuple(name for name in unquote_to_bytes(path).split(b"/") if name)
    if b"." in names or b".." in names:
        raise Refusal(400, "a path must not contain '.' or '..'")
    if len(names) > PATH_NAMES_MAX:
        raise Refusal(414, f"the path has more than {PATH_NAMES_MAX} components")
    return names


def split_host(host: str) -> tuple[str, str]:
    """Return the lowercase name, and the port with its colon."""
    name, colon, port = host.rpartition(":")
    if colon and port.isascii() and port.isdecimal():
        return name.lower().rstrip("."), f":{port}"
    return host.lower().rstrip("."), ""


def fields_of(query: str) -> dict[str, str]:
    """The first value of each parameter. The limit on the request line bounds their number."""
    found = parse_qs(query, keep_blank_values=True, errors="replace") if query else {}
    return {name: values[0] for name, values in found.items()}
