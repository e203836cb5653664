"""Parses references to content: links as people paste them (`parse_link`), and exact paths from programs (`parse_path`).

    CID  CID/path  /ipfs/CID/path                      a path, taken literally
    dds://CID/path  ipfs://CID/path?filename=x#part    a URL: %20 is a space, ? and # end the path
    https://gateway/ipfs/CID/path                      the same; the gateway is never contacted
    https://CID.ipfs.gateway/path
    CID#KEY  CID#KEY/path  CID/path#KEY                private content, in each of these forms

Chat and mail programs add quotes, markup, line breaks, punctuation, tracking parameters and redirectors, and a file name may
contain the same characters. So a pasted link can have several readings, the most literal first; the first that exists is meant.
Source: RFC 3986 (appendix C for links in text); the IPFS specifications of gateways and of `ipfs://`.
"""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass, field, replace
from typing import Final
from urllib.parse import parse_qs, unquote, unquote_to_bytes

from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError
from dds.primitives.foreign_cid import IPNS_HINT, LOOKS_HINT, damaged_address, read_spelled_cid
from dds.primitives.ids import id_text

FILENAME_BYTES_MAX: Final = 255  # a file name on disk
WRAPPERS_MAX: Final = 8  # layers of quotes, markup and redirectors around one link
PUNCTUATION_CHARS_MAX: Final = 3  # tried as part of a path's last name, one by one

PUNCTUATION: Final = ".,;:!?)]>\"'*…”’»。，、；：！？）」"  # may follow a link in a sentence
_ENDING: Final = f"[{re.escape(PUNCTUATION)}]"
_IN_A_SENTENCE: Final = re.compile(rf"^((?:dds://|ipfs://|(?:\S*/)?ipfs/|\S*/open/)?[A-Za-z0-9]{{46,}}){_ENDING}+$")
_KEY_TEXT: Final = r"(?:#|%23)([A-Za-z2-7]{52})"
_KEY: Final = re.compile(rf"{_KEY_TEXT}(?:(?=/)|[?&][\w-]+=\S*$|{_ENDING}*$)")
_KEY_IN_PATH: Final = re.compile(rf"{_KEY_TEXT}(?=/|\Z)")
_PATH: Final = re.compile(rf"/*(?:ipfs/+)?(?!ip[fn]s/)([\w-]+)(?:{_KEY_TEXT})?(/.*)", re.DOTALL)
_MARKUP: Final = (
    re.compile(rf"!?\[[^\]]*\]\((\S+)\){_ENDING}*"),  # Markdown
    re.compile(r"<(?:URL:)?([a-z]+://[^\s<>|]+)(?:\|[^<>]*)?>\W*"),  # Slack; RFC 1738
    re.compile(r"[^<>]+<([a-z]+://[^\s<>]+)>\W*"),  # the plain-text part of an HTML mail
)
_LINE_BREAK: Final = re.compile(r"=?\r?\n[> \t]*")  # also quoted-printable, and in a quoted reply
_REDIRECTED: Final = re.compile(r"[?&]\w+=((?:https?|dds|ip[fn]s)(?::|%3A)[^&]+)", re.IGNORECASE)
_SCHEME: Final = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*):(?=/)")
_BARE_SCHEME: Final = re.compile(r"(dds|ipfs|ipns):(?!/)", re.IGNORECASE)
_QUOTES: Final = dict(zip("\"'<>`“„‘«»([*_「（", "\"'>>`”“’»«)]*_」）", strict=True))  # opening to closing
_END: Final = re.compile("[/?#]")  # of a ContentID or a host
_INVISIBLE: Final = re.compile("[\u00ad\ufeff\u200b\u200e\u200f\u202a-\u202e\u2060\u2066-\u2069]")
_FORM_HINT: Final = "links look like dds://CONTENTID, ipfs://CONTENTID or https://gateway/ipfs/CONTENTID"


@dataclass(frozen=True, slots=True)
class Link:
    """`path`: inside the content, without empty parts; bytes that are not UTF-8 are surrogates, as in Python's own paths.
    `other_path`: the path with the opposite choice about URL decoding, where that differs. `filename`: the name that the link
    suggests, if any. `spelled`: the ContentID's bytes as given, perhaps of version 0."""

    cid: CID
    path: str = ""
    other_path: str | None = None
    filename: str = ""
    spelled: bytes = field(default=b"", compare=False, repr=False)
    key: bytes = field(default=b"", repr=False)  # for private content
    uncleaned: tuple[str, ...] = field(default=(), compare=False, repr=False)  # readings of the text exactly as given
    trimmed: tuple[str, ...] = field(default=(), compare=False, repr=False)  # readings without trailing punctuation

    @property
    def paths(self) -> list[str]:
        """Every reading of the path, in the order in which to try them."""
        readings = (*self.uncleaned, self.path, self.other_path, *self.trimmed)
        return list(dict.fromkeys(path for path in readings if path is not None))


def link_text(content: CID, key: bytes = b"") -> str:
    """Return the link that a reader needs: the ContentID, and the key if there is one."""
    return f"{cid_text(content)}#{id_text(key)}" if key else cid_text(content)


def parse_link(text: str) -> Link:
    """Parse a link that a person pasted. Raises InputError, with the reason, if it names no content."""
    bare = unwrapped(text)
    link = _parse(bare)
    trimmed: list[str] = []
    if link.key or _SCHEME.match(bare):  # a plain CID/path comes from a shell, not from a sentence
        for count in range(1, min(len(bare) - len(bare.rstrip(PUNCTUATION)), PUNCTUATION_CHARS_MAX) + 1):
            trimmed += _readings(bare[:-count], link)
    return replace(link, uncleaned=() if bare == text else _readings(text, link), trimmed=tuple(trimmed))


def parse_path(text: str, *, is_public: bool = False) -> Link:
    """A reference from a program. In CID/path every character of the path counts; a URL is decoded, but its path is not
    trimmed. With `is_public`, what looks like a key inside the path is part of a name.

    Raises:
        InputError: it names no content, or the path contains "..".
    """
    found = _PATH.fullmatch(text)
    if found is None:
        link = parse_link(text)
        first, *others = link.uncleaned or (link.path, link.other_path)
        return Link(link.cid, first or "", next(iter(others), None), link.filename, link.spelled, link.key)
    name, key, rest = found.groups("")
    if not (key or is_public) and (inside := _KEY_IN_PATH.search(rest)):
        key, rest = inside[1], rest[: inside.start()] + rest[inside.end() :]
    (cid, spelled), path = read_spelled_cid(name), _joined(rest.split("/"))
    if path is None:
        raise InputError("a path inside content cannot contain '..'")
    return Link(cid, path, spelled=spelled, key=_key_of(key))


def _readings(text: str, link: Link) -> tuple[str, ...]:
    """Return the paths in a variant of a link's text, provided that it names the same content and key."""
    try:
        other = _parse(text)
    except InputError:
        return ()
    return tuple(other.paths) if (other.cid, other.key) == (link.cid, link.key) else ()


def _parse(text: str, redirects: int = WRAPPERS_MAX) -> Link:
    """Parse a link, or the URL of a redirector that has one in its query."""
    try:
        return _with_key(text)
    except InputError:
        if not redirects or (inner := redirected_to(text)) is None:
            raise
    return _parse(inner, redirects - 1)


def redirected_to(text: str) -> str | None:
    """The link in the query of a redirector's URL."""
    inner = _REDIRECTED.search(text) if text.lower().startswith(("http://", "https://")) else None
    return None if inner is None else unquote(inner[1])


def _with_key(text: str) -> Link:
    key = _KEY.search(text)
    if key is None:
        return _of_bare(text)
    before, path = text[: key.start()], text[key.end() :]
    address, mark, query = before.partition("?")  # trackers put their query before the "#"
    return replace(_of_bare(address + path + mark + query if "=" in query else before + path), key=_key_of(key[1]))


def _key_of(text: str) -> bytes:
    return base64.b32decode(text.upper() + "====") if text else b""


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
    else:
        return _of_parts(rest, literal_first=True, has_fragment=False)
    return _of_parts(rest, literal_first=True)


def unwrapped(text: str) -> str:
    """Strip the spaces, line breaks, quotes and markup that were pasted with a link."""
    bare = _LINE_BREAK.sub("", _INVISIBLE.sub("", text)).strip()
    for _ in range(WRAPPERS_MAX):
        if marked := next(filter(None, (markup.fullmatch(bare) for markup in _MARKUP)), None):
            bare = marked[1]
        elif bare[:1] in _QUOTES:
            inner, closing, after = bare[1:].rpartition(_QUOTES[bare[0]])
            bare = (inner if closing and not after.strip(PUNCTUATION) else bare[1:]).strip()
    return _IN_A_SENTENCE.sub(r"\1", bare)


def _of_address(scheme: str, rest: str, shown: str) -> Link:
    """Parse a URL. `rest` is the part after the scheme's slashes."""
    if scheme in ("http", "https"):
        return _of_gateway(rest, shown)
    _refuse_ipns(scheme, rest)
    if scheme not in ("dds", "ipfs"):
        raise InputError(f"a link of the kind {scheme}: leads to no content: {shown[:80]!r}", hint=_FORM_HINT)
    head, _, behind = rest.partition("/")
    if head.lower() in ("ipfs", "ipns"):  # ipfs://ipfs/CID, as some programs write it
        _refuse_ipns(head.lower(), behind)
        rest = behind
    return _of_parts(rest, literal_first=False if scheme == "ipfs" else None)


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
    if kind not in ("ipfs", "open") or not inner:  # /open/ is our own gateway's reader page
        raise InputError(f"this address names no ContentID: {shown[:80]!r}", hint=_FORM_HINT)
    return _of_parts(inner)


def _of_parts(text: str, *, literal_first: bool | None = None, has_fragment: bool = True) -> Link:
    """Parse `CID/a%20b?filename=x#c` from a URL; with `literal_first` it may also be a plain path. Without `has_fragment`,
    nothing shows that it came from a URL, so "#" is part of a name, and so is "?" unless parameters follow.

    Raises:
        InputError: there is no ContentID, or neither reading gives a valid path.
    """
    name = _END.split(text, maxsplit=1)[0]
    (cid, spelled), behind = read_spelled_cid(name), text[len(name) :]
    encoded = behind
    if not has_fragment and behind.startswith("/"):
        encoded = re.sub(r"\?(?![\w-]+=)", "%3F", behind.replace("#", "%23"))
    path, filename = _split_address(encoded)
    decoded = _decoded(path)
    literal = _joined(behind.split("/")) if behind.startswith("/") and literal_first is not None else decoded
    readings = [each for each in ((literal, decoded) if literal_first else (decoded, literal)) if each is not None]
    if not readings:
        raise InputError(
            "a path inside content cannot contain '..' or an encoded slash (%2F)",
            hint="give the path from the top directory, as in CONTENTID/photos/a.jpg",
        )
    return Link(cid, readings[0], next((each for each in readings if each != readings[0]), None), filename, spelled)


def _split_address(rest: str) -> tuple[str, str]:
    """Return the path, still encoded, and the file name that the query suggests."""
    path, _, query = rest.partition("#")[0].partition("?")
    try:
        named = parse_qs(query, errors="replace", max_num_fields=100).get("filename", [""])[0]
    except ValueError:  # too many fields to be one of our links
        named = ""
    return path, named if is_plain_name(named) else ""


def is_plain_name(name: str) -> bool:
    """Whether an untrusted link may suggest this file name: it must not lead to another directory, or be hidden."""
    encoded = name.encode("utf-8", "surrogateescape")
    return 0 < len(encoded) <= FILENAME_BYTES_MAX and name[0] != "." and name.isprintable() and "/" not in name


def _decoded(path: str) -> str | None:
    """Decode a percent-encoded path. Returns None if it is invalid."""
    parts = [unquote_to_bytes(part.encode("utf-8", "surrogateescape")) for part in path.split("/")]
    if any(b"/" in part or b"\x00" in part for part in parts):
        return None
    return _joined([part.decode("utf-8", "surrogateescape") for part in parts])


def _joined(parts: list[str]) -> str | None:
    """Join the non-empty parts. Returns None if the path contains ".."."""
    kept = [part for part in parts if part not in ("", ".")]
    return None if ".." in kept else "/".join(kept)


def _refuse_ipns(kind: str, name: str) -> None:
    if kind == "ipns":
        raise damaged_address(name) or InputError(f"{name[:80]!r} is an IPNS name, not a ContentID", hint=IPNS_HINT)
