"""From the address that was asked for to a content and a path in it.

    http://127.0.0.1:8080/ipfs/CID/path          all contents share one origin
    http://CID.ipfs.localhost:8080/path          each content is an origin of its own
    http://localhost:8080/ipfs/CID/path          leads there

Decides what a request means and where it is sent on to. Does not decide what is answered (server.py) nor read anything.
Source: the IPFS specifications of the path gateway and the subdomain gateway.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import parse_qs, quote, unquote_to_bytes

from dds.client.links import parse_link
from dds.gateway.refusal import Refusal
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError
from dds.primitives.foreign_cid import cid_in_text, read_spelled_cid

LABEL_CHARS_MAX: Final = 63  # of one part of a host's name
PATH_NAMES_MAX: Final = 512
_PATH_SAFE: Final = "!$&'()*+,;=:@"  # besides letters, digits and -._~
_MUTABLE: Final = "IPNS and DNSLink names are not resolved here"
_MUTABLE_HINT: Final = "find out what the name stands for now, as with 'ipfs name resolve', and open /ipfs/ with that"


@dataclass(frozen=True, slots=True)
class Place:
    """A content and a path in it. `prefix`: what stands before the path in addresses here, "/ipfs/CID" or nothing.
    `parent`: scheme-less address of the gateway that a subdomain belongs to, for links to other contents."""

    root: CID
    spelled: bytes  # the same as it was asked for, perhaps of version 0
    names: tuple[bytes, ...]
    has_slash: bool
    prefix: str = ""
    parent: str = ""

    @property
    def is_isolated(self) -> bool:
        """Whether the content has its origin for itself."""
        return not self.prefix

    @property
    def shown(self) -> str:
        """The content path, as it is told in headers."""
        return f"/ipfs/{cid_in_text(self.spelled)}{path_text(self.names, has_slash=self.has_slash)}"

    def address(self, names: Sequence[bytes], *, has_slash: bool = False) -> str:
        """Of another path in the same content."""
        return self.prefix + path_text(names, has_slash=has_slash)


@dataclass(frozen=True, slots=True)
class Elsewhere:
    """The address to go to instead."""

    location: str
    status: int = 301


@dataclass(frozen=True, slots=True)
class Front:
    """The gateway's own page."""


def path_text(names: Sequence[bytes], *, has_slash: bool = False) -> str:
    """`/a/b`, percent-encoded."""
    return "".join("/" + quote(name, safe=_PATH_SAFE) for name in names) + ("/" if has_slash else "")


def is_of_content(host: str, domains: Collection[str]) -> bool:
    """Whether a host's name is the origin of one content."""
    labels = _split_host(host)[0].split(".")
    return len(labels) > 2 and labels[1] in ("ipfs", "ipns") and ".".join(labels[2:]) in domains


def read_address(target: str, host: str, domains: Collection[str], scheme: str = "http") -> Place | Elsewhere | Front:
    """`target`: path and query as they came; `host`: with its port. Below `domains` contents have names of their own.

    Raises:
        Refusal: it leads to no content.
    """
    path, _, query = target.partition("?")
    name, port = _split_host(host)
    if is_of_content(host, domains):
        labels = name.split(".")
        return _of_subdomain(labels[0], labels[1], path, query, ".".join(labels[2:]) + port, scheme)
    if path in ("", "/"):
        return Front()
    kind, _, rest = path.lstrip("/").partition("/")
    if kind == "ipns":
        raise Refusal(501, _MUTABLE, _MUTABLE_HINT)
    if kind != "ipfs":
        raise Refusal(404, f"nothing is at {path[:200]}", "contents are at /ipfs/CONTENTID")
    if uri := _field(query, "uri"):
        return _of_uri(uri)
    text, _, behind = rest.partition("/")
    is_apart = name in domains
    cid, spelled = _content(text, path, is_label=is_apart)
    names = names_of(behind)
    has_slash = path.endswith("/")
    if is_apart:
        label = cid_text(cid)
        tail = path_text(names, has_slash=has_slash and bool(names)) or "/"
        return Elsewhere(f"{scheme}://{label}.ipfs.{name}{port}{tail}" + (f"?{query}" if query else ""))
    return Place(cid, spelled, names, has_slash, f"/ipfs/{text}")


def _of_subdomain(label: str, kind: str, path: str, query: str, parent: str, scheme: str) -> Place | Elsewhere:
    if kind == "ipns":
        raise Refusal(501, _MUTABLE, _MUTABLE_HINT)
    cid, spelled = _content(label, f"/ipfs/{label}", is_label=True)
    names = names_of(path)
    if label != cid_text(cid):  # one content has one origin, however it is spelled
        tail = path_text(names, has_slash=path.endswith("/") and bool(names)) or "/"
        return Elsewhere(f"{scheme}://{cid_text(cid)}.ipfs.{parent}{tail}" + (f"?{query}" if query else ""))
    return Place(cid, spelled, names, path.endswith("/") or not names, parent=parent)


def _of_uri(uri: str) -> Elsewhere:
    """What a browser hands over that was told to open ipfs:// here, or a person typed."""
    try:
        link = parse_link(uri)
    except InputError as error:
        raise Refusal(400, error.message, error.hint or "") from None
    path = link.path.encode("utf-8", "surrogateescape")
    spelled = re.match(r"(?:ipfs://)?(Qm\w{44})(?=[/?#]|$)", uri)  # as whoever asks knows it
    name = spelled[1] if spelled else cid_text(link.cid)
    return Elsewhere(f"/ipfs/{name}{path_text(path.split(b'/') if path else ())}")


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
        "open it by the gateway's number, as http://127.0.0.1:PORT/ipfs/CONTENTID",
    )


def names_of(path: str) -> tuple[bytes, ...]:
    """
    Raises:
        Refusal: it would lead out, or has no end.
    """
    names = tuple(name for name in unquote_to_bytes(path).split(b"/") if name)
    if b"." in names or b".." in names:
        raise Refusal(400, "a path inside content has no '.' and no '..'")
    if len(names) > PATH_NAMES_MAX:
        raise Refusal(414, f"a path of more than {PATH_NAMES_MAX} names")
    return names


def _split_host(host: str) -> tuple[str, str]:
    """The name in small letters, and the port with its colon."""
    name, colon, port = host.rpartition(":")
    if colon and port.isdecimal():
        return name.lower().rstrip("."), f":{port}"
    return host.lower().rstrip("."), ""


def _field(query: str, name: str) -> str:
    return fields_of(query).get(name, "")


def fields_of(query: str) -> dict[str, str]:
    """The first of each name.

    Raises:
        Refusal: there are too many.
    """
    try:
        found = parse_qs(query, keep_blank_values=True, errors="replace", max_num_fields=32)
    except ValueError:
        raise Refusal(400, "this address has too many parameters") from None
    return {name: values[0] for name, values in found.items()}
