"""References: why a publisher keeps an object. The same bytes may have several, and stay until the last one is removed.

Decides which references depend on which, and how they appear as the one name that listings and older releases know an object
by. This is the only decoder of those names. No I/O. Source: docs/spec/catalog.md, "References".
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

CATALOG_PREFIX: Final = "catalog/"  # a file's name has no slash, so it never begins like these
SITE_PREFIX: Final = "site/"
ADDRESS_PREFIX: Final = "/ipns/"  # another publisher's site that this one renews
STORE_PREFIX: Final = "bucket/"
SHARED_PREFIX: Final = "shared/"  # several references, none of them a put: no older release removes this by itself
INDEX_MARK: Final = "-index/"
HEAD_ENDING: Final = ".head"
LOG_ENDING: Final = ".log"
SITE_ENDING: Final = ".site" + HEAD_ENDING
STORE_ENDING: Final = ".buckets" + LOG_ENDING
POSTS_NAME: Final = "posts" + LOG_ENDING
_UPLOAD: Final = re.compile(r"upload\.[0-9a-f]{16}\.\w+")


class Role(StrEnum):
    """The comments name the owner."""

    PUT = "put"  # none: an object has one, under its latest name
    VERSION = "version"  # the site
    UPLOAD = "upload"  # the gateway's store, and the blob or record
    ADDRESS = "address"  # the site
    PACK = "pack"  # the bucket store
    INDEX = "index"  # the bucket store
    STORE_LOG = "store-log"  # the bucket store
    CATALOG = "catalog"  # none
    ANCHOR = "anchor"  # any other head or log

    @property
    def is_exclusive(self) -> bool:
        """Whether its segments hold nothing else, so that its owner alone decides when they are released."""
        return self not in (Role.PUT, Role.VERSION, Role.UPLOAD)


Owner = tuple[Role, str]


class Reference(NamedTuple):
    role: Role
    owner: str
    name: str  # in a listing

    @property
    def key(self) -> Owner:
        return self.role, self.owner


def reference_of(name: str, size_bytes: int | None = None) -> Reference:
    """Decode a name. The size tells an anchor from a file that is only named like one."""
    is_anchor = name.endswith((HEAD_ENDING, LOG_ENDING)) and (size_bytes is None or _fits_anchor(size_bytes))
    return Reference(*_owner_of(name, is_anchor), name)


def _fits_anchor(size_bytes: int) -> bool:
    from dds.protocol.log_anchor import is_anchor_size  # a read does not need these modules
    from dds.wire.heads import ANCHOR_BYTES

    return size_bytes == ANCHOR_BYTES or is_anchor_size(size_bytes)


def _owner_of(name: str, is_anchor: bool) -> Owner:
    if name.startswith(CATALOG_PREFIX):
        return Role.CATALOG, ""
    if name.startswith(SITE_PREFIX):
        return Role.VERSION, name.removeprefix(SITE_PREFIX)
    if name.startswith(ADDRESS_PREFIX):
        return Role.ADDRESS if name.endswith(HEAD_ENDING) else Role.VERSION, name.removesuffix(HEAD_ENDING)
    if name.startswith(STORE_PREFIX):
        return Role.INDEX if INDEX_MARK in name.split("/", 2)[-1] else Role.PACK, name.split("/")[1]
    if is_anchor and name.endswith(SITE_ENDING):
        return Role.ADDRESS, name.removesuffix(SITE_ENDING)
    if is_anchor and name.endswith(STORE_ENDING):
        return Role.STORE_LOG, name.removesuffix(STORE_ENDING)
    if is_anchor:
        return Role.ANCHOR, name
    return (Role.UPLOAD, name) if _UPLOAD.fullmatch(name) else (Role.PUT, "")


def name_pattern(role: Role, owner: str = "*") -> str:
    """A GLOB pattern that matches at least the names of these references."""
    if owner.startswith(ADDRESS_PREFIX):
        return f"{owner}*"
    return {
        Role.CATALOG: f"{CATALOG_PREFIX}*",
        Role.VERSION: SITE_PREFIX + owner,
        Role.ADDRESS: owner + (HEAD_ENDING if owner == "*" else SITE_ENDING),
        Role.PACK: f"{STORE_PREFIX}{owner}/*",
        Role.INDEX: f"{STORE_PREFIX}{owner}/*{INDEX_MARK}*",
        Role.STORE_LOG: owner + STORE_ENDING,
    }.get(role, owner)


def needed_by(reference: Reference) -> Sequence[Owner]:
    """What must last as long as this reference. Logs need no catalog, because they are found from the key alone."""
    match reference.role:
        case Role.CATALOG | Role.STORE_LOG:
            return ()
        case Role.ANCHOR if reference.owner == POSTS_NAME:
            return ()
        case Role.INDEX:
            return [(Role.STORE_LOG, reference.owner)]
        case Role.PACK:
            return [(Role.STORE_LOG, reference.owner), (Role.INDEX, reference.owner)]
        case Role.VERSION:
            return [(Role.ADDRESS, reference.owner), (Role.CATALOG, "")]
        case _:
            return [(Role.CATALOG, "")]


def united(references: Iterable[Reference]) -> tuple[Reference, ...]:
    """A later reference replaces an earlier one of the same owner, and an exclusive one replaces all."""
    found = {each.key: each for each in references}.values()
    return tuple([each for each in found if each.role.is_exclusive][-1:] or sorted(found))


def decode_references(name: str, size_bytes: int, several: Iterable[tuple[str, str, str]] = ()) -> tuple[Reference, ...]:
    """`several` is empty for an object with one reference. An older release adds one by changing only `name`."""
    known = [Reference(Role(role), owner, text) for role, owner, text in several]
    if not known:
        return (reference_of(name, size_bytes),)
    return united(known if name.startswith(SHARED_PREFIX) else [*known, reference_of(name, size_bytes)])


def encode_references(references: Sequence[Reference]) -> tuple[str, tuple[Reference, ...]]:
    """The name and `several` for `decode_references`."""
    if len(references) == 1:
        return references[0].name, ()
    put = next((each for each in references if each.role == Role.PUT), None)
    return put.name if put else SHARED_PREFIX + references[-1].name, tuple(references)
