"""Parses every form in which DDS prints something that can be read, erased or refused.

link_lookup.py and takedowns.py look the result up.

a ContentID, or a site's address, alone or in a link       links.py, named_links.py
SHA256   https://gateway/SHA256.jpg   blossom:SHA256       an upload
https://blog.example/path   /ipns/blog.example/path        a DNS name, also as https://blog-example.ipns.gateway/
photos/ (private)   site/blog   blog/path                  a name of the home's, as in a listing
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from dds.client.links import PUNCTUATION, parse_link, redirected_to, unwrapped
from dds.client.named_links import find_name
from dds.primitives.cid import CID, RAW, cid_from_digest, cid_of, cid_text
from dds.primitives.errors import InputError
from dds.primitives.ipns_names import read_name
from dds.primitives.text import valid_name
from dds.storage.node_state.denylist import parse_item

_STAND_IN: Final = cid_text(cid_of(b""))
_UPLOAD: Final = re.compile(
    r"(?:(?:https?://)?[^/]*/|dds://|blossom:|upload\.[0-9a-f]{16}\.)?([0-9a-f]{64})(\.[\w.+-]*)?(?:[?#].*)?", re.IGNORECASE
)
_NAMED: Final = [
    re.compile(rf"{start}(?P<rest>[/?#].*)?", re.IGNORECASE)
    for start in (
        r"(?:ipns://|(?:https?://)?[^/]*/ipns/)([\w.-]+)",
        r"(?:https?://)?([\w-]+)\.ipns\.[^/?#]+",
        r"https?://([\w-]+\.[\w.-]+)(?::[0-9]+)?",
    )
]
_LACKS_CONTENT: Final = re.compile(r"[0-9a-f]{64}|://|ipns", re.IGNORECASE)  # a cheap first test
_NAMES_CONTENT: Final = re.compile(r"^(?:https?://)?[^/]*(?:/(?:ipfs|open)/|\.ipfs\.)", re.IGNORECASE)
_FOLDER: Final = re.compile(r"(?!localhost/)[^/.:]+/")
_MARKS: Final = re.compile(r"/?(?: \((?:private|erased)\))*\Z")  # those of a version would select too much


@dataclass(frozen=True, slots=True)
class TargetLink:
    """At most one of `content`, `digest` and `address` is set. `paths`: the readings of the path, the most literal first."""

    content: CID | None = None
    digest: str = ""  # a SHA-256
    address: str = ""  # an IPNS key or a DNS name
    paths: tuple[str, ...] = ("",)
    is_private: bool = False
    rest: str = field(default="", compare=False)  # as written: the extension after a SHA-256, or all that follows a DNS name

    @property
    def is_whole(self) -> bool:
        """A reading without trailing punctuation does not count: a file may be named "!"."""
        return not self.paths[0]


def parse_target(text: str) -> TargetLink:
    """A text that is no link gives an empty result."""
    with suppress(InputError):
        link = parse_link(text)
        return TargetLink(link.cid, paths=tuple(link.paths), is_private=bool(link.key))
    with suppress(InputError):
        if named := find_name(text):
            return TargetLink(address=named.name, paths=tuple(parse_link(named.at(_STAND_IN)).paths))
        bare = unwrapped(text)
        for each in filter(None, (bare, redirected_to(bare))):
            if upload := _UPLOAD.fullmatch(each.rstrip(PUNCTUATION)):
                return TargetLink(digest=upload[1].lower(), rest=upload[2] or "")
        for form in _NAMED:
            if (found := form.fullmatch(redirected_to(bare) or bare)) and (address := read_name(found[1])):
                rest = found["rest"] or ""
                return TargetLink(address=address, paths=tuple(parse_link(f"dds://{_STAND_IN}{rest}").paths), rest=rest)
    return TargetLink()


def to_look_up(text: str) -> TargetLink | None:
    """A SHA-256, a domain, or a key in an unusual spelling. None for any other text, which includes a link whose ContentID is
    damaged, and FOLDER/SHA256: their own errors say more.
    """
    if not _LACKS_CONTENT.search(text) or find_name(text):
        return None
    link, bare = parse_target(text), unwrapped(text)
    if link.digest:
        return None if _FOLDER.match(bare) else link
    return link if link.address and not _NAMES_CONTENT.match(bare) else None


def exact_item(text: str) -> bytes | None:
    """The denylist's entry for a text that needs no lookup: a whole ContentID, a SHA-256 or a segment."""
    link = parse_target(text)
    if link.content is not None and link.is_whole:
        return link.content
    if link.digest:
        return cid_from_digest(bytes.fromhex(link.digest), RAW)
    with suppress(InputError):
        return None if link.content or link.address else parse_item(text)
    return None


def listed_names(text: str) -> list[str]:
    """The names that a text may mean, the most literal first."""
    name = valid_name(text)
    return [*filter(None, dict.fromkeys([name.rstrip("/"), _MARKS.sub("", name)]))]
