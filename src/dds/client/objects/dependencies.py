"""The other objects that an object depends on to be found and read.

    any object              the catalog, which lists it for the owner's other homes
    a version of a site     the site's address: one head, or two with a build key
    a pack of a bucket      the store's log, and the layers of its index

Renewal, revival, recovery, endowment and the "stored until" date all use this. Dependencies follow from the names in the
catalog, so all homes of an identity agree on them. Source: docs/spec/lifetime.md, "Dependencies".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from dds.primitives.cid import CID
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.term_records import OWN_PREFIX
from dds.wire import buckets

if TYPE_CHECKING:
    from dds.client.objects.home_terms import Term

SITE_PREFIX: Final = "site/"  # names a site version; a file's name never starts with it
ADDRESS_PREFIX: Final = "/ipns/"  # names the parts of another publisher's site that this home renews
INDEX_MARK: Final = "-index/"  # appears in the name of an index layer
CATALOG_HEAD: Final = OWN_PREFIX + "head"
HEAD_ENDING: Final = ".head"
LOG_ENDING: Final = ".log"
SITE_ENDING: Final = ".site" + HEAD_ENDING
STORE_ENDING: Final = buckets.LABEL_ENDING + LOG_ENDING


class Dependencies:
    def __init__(self, notes: Iterable[ContentNote]) -> None:
        """`notes` must include every object that others may depend on."""
        self._groups: dict[str, list[ContentNote]] = {}
        for note in notes:
            if group := _group_of(note.name):
                self._groups.setdefault(group, []).append(note)

    @classmethod
    def read(cls, catalog: Catalog) -> Dependencies:
        patterns = f"{OWN_PREFIX}*", f"*{HEAD_ENDING}", f"*{STORE_ENDING}", f"{buckets.CATALOG_PREFIX}*/*{INDEX_MARK}*"
        return cls({note.cid: note for pattern in patterns for note in catalog.named(pattern)}.values())

    def of(self, note: ContentNote) -> list[ContentNote]:
        return [each for group in _groups_needed(note.name) for each in self._groups.get(group, ())]

    @classmethod
    def needed_by(cls, catalog: Catalog, contents: Collection[CID]) -> list[ContentNote]:
        """Return the dependencies of those `contents` that the catalog lists, excluding `contents` themselves."""
        wanted = set(contents)
        needed = cls.read(catalog).dependents(filter(None, map(catalog.content, contents)))
        return [note for note in needed if note.cid not in wanted]

    def indexes(self) -> dict[CID, list[CID]]:
        """Map the anchor of each store's log to the layers of its index."""
        return {
            log.cid: [each.cid for each in self._groups.get(name.removesuffix(STORE_ENDING) + INDEX_MARK, ())]
            for name, logs in self._groups.items()
            if name.endswith(STORE_ENDING)
            for log in logs
        }

    def dependents(self, notes: Iterable[ContentNote]) -> dict[ContentNote, list[CID]]:
        """Map each dependency of these objects to the objects that need it."""
        found: dict[ContentNote, list[CID]] = {}
        for note in notes:
            for each in self.of(note):
                found.setdefault(each, []).append(note.cid)
        return found


def is_replaceable(note: ContentNote) -> bool:
    """Whether a dependency is replaced during normal use. Those are prepaid, which is refundable, and never endowed."""
    return note.name != CATALOG_HEAD and (note.name.startswith(OWN_PREFIX) or _is_layer(note.name))


def _is_layer(name: str) -> bool:
    return name.startswith(buckets.CATALOG_PREFIX) and INDEX_MARK in name.split("/", 2)[-1]


def _group_of(name: str) -> str:
    """Return the dependency group of this name, or empty if nothing depends on it."""
    if name.startswith(OWN_PREFIX):
        return OWN_PREFIX
    if _is_layer(name):
        return name.split("/")[1] + INDEX_MARK
    return name if name.endswith((HEAD_ENDING, STORE_ENDING)) else ""


def _groups_needed(name: str) -> Sequence[str]:
    """Logs need no catalog, because they are found from the key alone."""
    if name.startswith(OWN_PREFIX) or name.endswith(STORE_ENDING) or name == "posts" + LOG_ENDING:
        return ()
    if name.startswith(buckets.CATALOG_PREFIX):
        store = name.split("/")[1]
        return (store + STORE_ENDING,) if _is_layer(name) else (store + STORE_ENDING, store + INDEX_MARK)
    if name.startswith(ADDRESS_PREFIX) and not name.endswith(HEAD_ENDING):
        return name + HEAD_ENDING, OWN_PREFIX
    if name.startswith(SITE_PREFIX):
        return name.removeprefix(SITE_PREFIX) + SITE_ENDING, OWN_PREFIX
    return (OWN_PREFIX,)


def stored_until(notes: Sequence[ContentNote], terms: Mapping[CID, Term], now_ms: int) -> dict[CID, int]:
    """Return until when each object and all its dependencies are paid for or will be renewed.

    A dependency that has already ended is ignored here and reported separately.
    """
    last = {cid: end for cid, term in terms.items() if (end := term.last_ms) is not None and not term.is_over}
    dependencies = Dependencies(note for note in notes if last.get(note.cid, 0) > now_ms)
    return {
        note.cid: min([last[note.cid], *(last[each.cid] for each in dependencies.of(note))])
        for note in notes
        if note.cid in last
    }
