"""Parses links that name a head instead of a ContentID, in every form that links.py reads.

    NAME/path  /ipns/NAME/path  ipns://NAME/path  dds://NAME/path  https://gateway/ipns/NAME/path  https://NAME.ipns.gateway/path

replicated/heads/names.py resolves them.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from dds.client.links import PUNCTUATION, WRAPPERS_MAX, parse_link, redirected_to, unwrapped
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.errors import InputError

_NAME: Final = re.compile(
    r"(?:\bipns(?P<separator>:/*|/+))?\b(?P<name>k51[a-z0-9]{59})\b(?:\.ipns(?P<host>\.[^/?#]*))?", re.IGNORECASE
)
_STAND_IN: Final = cid_of(b"")


class NamedLink(NamedTuple):
    name: str
    before: str  # the text before the name
    host: str  # the host after it, in a subdomain link
    rest: str

    def at(self, content: str, path: str = "") -> str:
        """Return the link with the name replaced by its value: a ContentID, and a path that is empty or starts with a slash."""
        return self.before + content + self.host + path + self.rest


def find_name(text: str) -> NamedLink | None:
    """Return None for any other text, including one with such a name only in its path. Tolerates the same damage to a pasted
    link as `parse_link`.
    """
    bare = unwrapped(text)
    for _ in range(WRAPPERS_MAX):
        if named := _name_in(text) or _name_in(bare):
            return named
        if (inner := redirected_to(bare)) is None:
            break
        text = bare = inner
    return None


def find_address(text: str) -> str:
    """Return the name if `text` refers to a whole site and not to a path in one; otherwise an empty string."""
    named = find_name(text)
    return "" if named is None or parse_link(named.at(cid_text(_STAND_IN))).path else named.name


def _name_in(text: str) -> NamedLink | None:
    found = _NAME.search(text)
    if found is None:
        return None
    from dds.primitives.ipns_names import ed25519_public  # it loads a library

    if ed25519_public(name := found["name"].lower()) is None:
        return None
    before = text[: found.start()] + (f"ipfs{found['separator']}" if found["separator"] else "")
    rest = text[found.end() :] if text[found.end() :].strip(PUNCTUATION) else ""  # or it would end a path that `at` adds
    named = NamedLink(name, before, f".ipfs{found['host']}" if found["host"] else "", rest)
    head = named._replace(rest="") if named.rest.startswith("/") and not before.startswith(("[", "![")) else named
    try:
        return named if parse_link(head.at(cid_text(_STAND_IN))).cid == _STAND_IN else None
    except InputError:
        return None
