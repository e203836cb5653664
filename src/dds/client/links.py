"""Links to content, as people copy and paste them: one reading for every place where a ContentID is asked for.

    CID  CID/path  /ipfs/CID/path                      a path, taken letter by letter
    dds://CID/path  ipfs://CID/path?filename=x#part    an address: %20 is a space, ? and # end the path
    https://gateway/ipfs/CID/path                      the same; the gateway is never asked
    https://CID.ipfs.gateway/path
    CID#KEY  CID#KEY/path  CID/path#KEY                private content, in each of these forms

A name in a directory may hold a percent sign, a question mark or a hash, and people copy paths out of addresses without what
stood before them. So where a path can be read in two ways, `Link` has both; the first one that leads somewhere is meant.
Decides nothing about what lies behind a ContentID. Source: RFC 3986; the IPFS specifications of gateways and of `ipfs://`.
"""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass, field, replace
from typing import Final
from urllib.parse import parse_qs, unquote_to_bytes

from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError
from dds.primitives.foreign_cid import IPNS_HINT, LOOKS_HINT, read_spelled_cid
from dds.primitives.ids import id_text

FILENAME_BYTES_MAX: Final = 255  # of a name on a disk

# A ContentID alone, with what ended the sentence that it stood in.
_IN_A_SENTENCE: Final = re.compile(r"^((?:dds://|ipfs://|/ipfs/)?[A-Za-z0-9]{46,})[.,;:!?)]+$")
_KEY: Final = re.compile(r"(?:#|%23)([A-Za-z2-7]{52})(?:(?=/)|[.,;:!?)]*$)")
_SCHEME: Final = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*):(?=/)")
_BARE_SCHEME: Final = re.compile(r"(dds|ipfs|ipns):(?!/)", re.IGNORECASE)
_QUOTES: Final = {'"': '"', "'": "'", "<": ">", "`": "`", "“": "”", "‘": "’", "«": "»", "(": ")", "[": "]"}
_END: Final = re.compile("[/?#]")  # of a ContentID or a host
_UNSEEN: Final = "\ufeff\u200b\u200e\u200f\u2060"  # what comes along when text is copied from a page
_FORM_HINT: Final = "links look like dds://CONTENTID, ipfs://CONTENTID or https://gateway/ipfs/CONTENTID"


@dataclass(frozen=True, slots=True)
class Link:
    """`path`: inside the content, without empty parts; bytes that are not UTF-8 are surrogates, as in Python's own paths.
    `other_path`: the same read in the other way, where that makes a difference. `filename`: what the link would have the
    content called; empty: it doesn't say. `spelled`: the ContentID's bytes as given, perhaps of version 0."""

    cid: CID
    path: str = ""
    other_path: str | None = None
    filename: str = ""
    spelled: bytes = field(default=b"", compare=False, repr=False)
    key: bytes = field(default=b"", repr=False)  # of a private content


def link_text(content: CID, key: bytes = b"") -> str:
    """All that a reader needs."""
    return f"{cid_text(content)}#{id_text(key)}" if key else cid_text(content)


def parse_link(text: str) -> Link:
    """
    Raises:
        InputError: it names no content; the message says why not.
    """
    bare = _unwrapped(text)
    key = _KEY.search(bare)
    if key is None:
        return _of_bare(bare)
    return replace(_of_bare(bare[: key.start()] + bare[key.end() :]), key=base64.b32decode(key[1].upper() + "===="))


def _of_bare(bare: str) -> Link:
    if not bare:
        raise InputError("no ContentID is given: the text is empty", hint=LOOKS_HINT)
    scheme = _SCHEME.match(bare) or _BARE_SCHEME.match(bare)
    if scheme is not None:
        return _of_address(scheme[1].lower(), bare[scheme.end() :].lstrip("/"), bare)
    rest = bare.lstrip("/")
    head = _END.split(rest, maxsplit=1)[0]
    if head in ("ipfs", "ipns") and rest[len(head) :].startswith("/"):
        rest = rest[len(head) :].lstrip("/")
        _refuse_ipns(head, rest)
    elif "." in head or ":" in head:  # a gateway's name, copied without https://; no ContentID has either
        return _of_gateway(rest, bare)
    return _of_parts(rest, literal_first=True)


def _unwrapped(text: str) -> str:
    """Without the spaces, quotes and brackets that came along."""
    while True:
        bare = text.strip().strip(_UNSEEN)
        if len(bare) > 1 and _QUOTES.get(bare[0]) == bare[-1]:
            bare = bare[1:-1]
        bare = _IN_A_SENTENCE.sub(r"\1", bare)
        if bare == text:
            return bare
        text = bare


def _of_address(scheme: str, rest: str, shown: str) -> Link:
    """An address; `rest` is what follows its slashes."""
    if scheme in ("http", "https"):
        return _of_gateway(rest, shown)
    _refuse_ipns(scheme, rest)
    if scheme not in ("dds", "ipfs"):
        raise InputError(f"a link of the kind {scheme}: leads to no content: {shown[:80]!r}", hint=_FORM_HINT)
    head, _, behind = rest.partition("/")
    if head.lower() in ("ipfs", "ipns"):  # ipfs://ipfs/CID, as some programs write it
        _refuse_ipns(head.lower(), behind)
        rest = behind
    return _of_parts(rest, literal_first=False if scheme == "ipfs" else None)  # earlier releases took ipfs:// for a path


def _of_gateway(rest: str, shown: str) -> Link:
    """`gateway/ipfs/CID/path` or `CID.ipfs.gateway/path`."""
    host = _END.split(rest, maxsplit=1)[0]
    behind = rest[len(host) :]
    kind, _, inner = behind.lstrip("/").partition("/")
    labels = host.rpartition("@")[2].split(".")
    if len(labels) > 2 and labels[1].lower() in ("ipfs", "ipns") and kind != "ipfs":  # there is a gateway.ipfs.io
        _refuse_ipns(labels[1].lower(), labels[0])
        return _of_parts(labels[0] + behind)
    _refuse_ipns(kind, inner)
    if kind not in ("ipfs", "open") or not inner:  # /open/ is where our own gateway's page shows it
        raise InputError(f"this address names no ContentID: {shown[:80]!r}", hint=_FORM_HINT)
    return _of_parts(inner)


def _of_parts(text: str, *, literal_first: bool | None = None) -> Link:
    """`CID/a%20b?filename=x#c`, out of an address; with `literal_first` it may be a path as well.

    Raises:
        InputError: no ContentID, or it can't be read as a path in either way.
    """
    name = _END.split(text, maxsplit=1)[0]
    (cid, spelled), behind = read_spelled_cid(name), text[len(name) :]
    path, filename = _split_address(behind)
    decoded = _decoded(path)
    literal = _joined(behind.split("/")) if behind.startswith("/") and literal_first is not None else decoded
    readings = [each for each in ((literal, decoded) if literal_first else (decoded, literal)) if each is not None]
    if not readings:
        raise InputError("a path inside content has no '..', and no name in it a slash")
    return Link(cid, readings[0], next((each for each in readings if each != readings[0]), None), filename, spelled)


def _split_address(rest: str) -> tuple[str, str]:
    """The path, still encoded, and the file's name that the query proposes."""
    path, _, query = rest.partition("#")[0].partition("?")
    try:
        named = parse_qs(query, errors="replace", max_num_fields=100).get("filename", [""])[0]
    except ValueError:  # a query with hundreds of fields is none of ours
        named = ""
    return path, named if is_plain_name(named) else ""


def is_plain_name(name: str) -> bool:
    """Whether a stranger's link may name a file here: not one in another directory, nor one that is hidden, as settings are."""
    encoded = name.encode("utf-8", "surrogateescape")
    return 0 < len(encoded) <= FILENAME_BYTES_MAX and name[0] != "." and name.isprintable() and "/" not in name


def _decoded(path: str) -> str | None:
    """The path that an encoded one means; None if it is none."""
    parts = [unquote_to_bytes(part.encode("utf-8", "surrogateescape")) for part in path.split("/")]
    if any(b"/" in part or b"\x00" in part for part in parts):
        return None
    return _joined([part.decode("utf-8", "surrogateescape") for part in parts])


def _joined(parts: list[str]) -> str | None:
    """Without empty parts; None where it would lead out."""
    kept = [part for part in parts if part not in ("", ".")]
    return None if ".." in kept else "/".join(kept)


def _refuse_ipns(kind: str, name: str) -> None:
    if kind == "ipns":
        raise InputError(f"{name[:80]!r} is an IPNS name, not a ContentID", hint=IPNS_HINT)
