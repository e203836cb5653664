"""References: why a publisher keeps an object. The same bytes may have several, and stay until the last one is removed.

Whoever writes states the role and the promise. Decides which references depend on which, and how they are stored.
No I/O. Source: docs/spec/catalog.md, "References".
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from dds.wire.catalog import Promises, Several

CATALOG_PREFIX: Final = "catalog/"  # a file's name has no slash, so it never begins like these
SITE_PREFIX: Final = "site/"
ADDRESS_PREFIX: Final = "/ipns/"  # another publisher's site that this one renews
STORE_PREFIX: Final = "bucket/"
SHARE_PREFIX: Final = "share/"  # then the NAME/PATH that it was made from
SHARED_PREFIX: Final = "shared/"  # several references, none of them a put
INDEX_MARK: Final = "-index/"
HEAD_ENDING: Final = ".head"
LOG_ENDING: Final = ".log"
SITE_ENDING: Final = ".site" + HEAD_ENDING
STORE_ENDING: Final = ".buckets" + LOG_ENDING
POSTS_NAME: Final = "posts" + LOG_ENDING
ROUNDING_MS: Final = 86_400_000  # an end that is later than a promise by less than this is not a renewal
_UPLOAD: Final = re.compile(r"upload\.[0-9a-f]{16}\.\w+")


class Role(StrEnum):
    """The comments name the owner."""

    PUT = "put"  # none: each name is a reference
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

    @property
    def is_of_buckets(self) -> bool:
        return self in (Role.PACK, Role.INDEX, Role.STORE_LOG)


Owner = tuple[Role, str]


class Reference(NamedTuple):
    role: Role
    owner: str
    name: str  # in a listing
    put_ms: int = 0  # when a name was last put; 0: with the object, or another role
    until_ms: int = 0  # its promise; 0: the object's

    @property
    def key(self) -> Owner:
        return self.role, self.name if self.role == Role.PUT else self.owner


class Encoded(NamedTuple):
    """References as a catalog stores them (wire/catalog.py)."""

    name: str
    several: Several = ()
    promises: Promises = ()


def stated(role: Role, name: str, owner: str = "") -> Reference:
    """An upload is its own owner."""
    return Reference(role, name if role == Role.UPLOAD else owner, name)


def version_of(site: str) -> Reference:
    """`site`: its name, or ADDRESS_PREFIX and its address."""
    return Reference(Role.VERSION, site, site if site.startswith(ADDRESS_PREFIX) else SITE_PREFIX + site)


def address_of(site: str) -> Reference:
    return Reference(Role.ADDRESS, site, site + (HEAD_ENDING if site.startswith(ADDRESS_PREFIX) else SITE_ENDING))


def anchor_reference(name: str) -> Reference:
    """For what is known to be an anchor. Its key derives from the label in `name`, so the label says whose it is."""
    return Reference(*_owner_of(name, is_anchor=True), name)


def reference_of(name: str, size_bytes: int | None = None) -> Reference:
    """Decode a name that was recorded without a role."""
    is_anchor = name.endswith((HEAD_ENDING, LOG_ENDING)) and (size_bytes is None or _fits_anchor(name, size_bytes))
    return Reference(*_owner_of(name, is_anchor), name)


def _fits_anchor(name: str, size_bytes: int) -> bool:
    from dds.protocol.log_anchor import is_anchor_size  # a read does not need these modules
    from dds.wire.heads import ANCHOR_BYTES

    return size_bytes == ANCHOR_BYTES if name.endswith(HEAD_ENDING) else is_anchor_size(size_bytes)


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
    """A reference that is stated twice keeps the stronger promise. The last exclusive one replaces all."""
    found: dict[Owner, Reference] = {}
    for each in references:
        earlier = found.pop(each.key, each)
        found[each.key] = each._replace(put_ms=max(each.put_ms, earlier.put_ms), until_ms=max(each.until_ms, earlier.until_ms))
    return tuple([each for each in found.values() if each.role.is_exclusive][-1:] or sorted(found.values()))


def puts(references: Iterable[Reference]) -> list[Reference]:
    """The names that users have given."""
    return [each for each in references if each.role == Role.PUT]


def foremost(references: Sequence[Reference], name: str = "") -> Reference:
    """The one that an object is listed by: its latest put, and of simultaneous ones that with this name."""
    return max(puts(references), key=lambda each: (each.put_ms, each.name == name), default=references[-1])


def promising(references: Iterable[Reference], until_ms: int | None) -> list[Reference]:
    """Give those without a promise this one."""
    return [each._replace(until_ms=each.until_ms or until_ms or 0) for each in references]


def with_promises(references: Sequence[Reference], promised_ms: int) -> tuple[Reference, ...]:
    """Give each its date, in an object that is promised until `promised_ms`. Renewing or shortening that applies to all."""
    if not promised_ms:
        return tuple(references)
    dates = [min(each.until_ms or promised_ms, promised_ms) for each in references]
    if max(dates) + ROUNDING_MS < promised_ms:
        dates = [promised_ms] * len(dates)
    return tuple(each._replace(until_ms=date) for each, date in zip(references, dates, strict=True))


def decode_references(
    name: str, size_bytes: int, several: Several = (), promises: Promises = (), put_ms: int = 0
) -> tuple[Reference, ...]:
    """`put_ms`: the object's. An older release adds a reference by changing only `name`."""
    if not several:
        return (_dated(reference_of(name, size_bytes), put_ms, 0),)
    known = [Reference(Role(role), "" if role == Role.PUT else owner, text) for role, owner, text in several]
    if not name.startswith(SHARED_PREFIX) and all(each.name != name for each in known):
        known.append(reference_of(name, size_bytes))
    dates = {each[0]: each[1:] for each in promises}
    return united(_dated(each, *dates.get(each.name, (put_ms, 0))) for each in known)


def _dated(reference: Reference, put_ms: int, until_ms: int) -> Reference:
    return Reference(reference.role, reference.owner, reference.name, put_ms if reference.role == Role.PUT else 0, until_ms)


def encode_references(references: Sequence[Reference], size_bytes: int, put_ms: int, name: str = "") -> Encoded:
    """The inverse of `decode_references`. The lists are left out only if decoding gives the same without them."""
    first = foremost(references, name)
    is_alone = len(references) == 1
    has_own_time = first.role == Role.PUT and first.put_ms not in (0, put_ms)
    if is_alone and not has_own_time and reference_of(first.name, size_bytes).key == first.key:
        return Encoded(first.name)
    has_names = len(puts(references)) > 1
    return Encoded(
        first.name if is_alone or first.role == Role.PUT else SHARED_PREFIX + first.name,
        tuple((each.role.value, each.key[1] if has_names else each.owner, each.name) for each in references),
        tuple((each.name, (each.put_ms or put_ms) if each.role == Role.PUT else 0, each.until_ms) for each in references),
    )
