"""The other objects that an object depends on to be found and read.

    any object              the catalog, which lists it for the owner's other homes
    a version of a site     the site's address: one head, or two with a build key
    a pack of a bucket      the store's log, and the layers of its index

Renewal, revival, recovery, endowment and the "stored until" date all use this. They follow from the references
(protocol/references.py), so all homes of an identity agree on them. Source: docs/spec/lifetime.md, "Dependencies".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from dds.primitives.cid import CID
from dds.protocol import references
from dds.protocol.references import (
    Owner,
    Role,
)
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.term_records import OWN_PREFIX

if TYPE_CHECKING:
    from dds.client.objects.home_terms import Term

CATALOG_HEAD: Final = OWN_PREFIX + "head"


class Dependencies:
    def __init__(self, notes: Iterable[ContentNote]) -> None:
        """`notes` must include every object that others may depend on."""
        self._groups: dict[Owner, list[ContentNote]] = {}
        for note in notes:
            if (first := note.references[0]).role.is_exclusive:
                self._groups.setdefault(first.key, []).append(note)

    @classmethod
    def read(cls, catalog: Catalog) -> Dependencies:
        roles = Role.CATALOG, Role.ADDRESS, Role.STORE_LOG, Role.INDEX
        return cls(note for role in roles for note in catalog.referred(role))

    def by_reference(self, note: ContentNote) -> list[list[ContentNote]]:
        return [
            [each for group in references.needed_by(one) for each in self._groups.get(group, ())] for one in note.references
        ]

    def of(self, note: ContentNote) -> list[ContentNote]:
        return list({each.cid: each for needed in self.by_reference(note) for each in needed}.values())

    @classmethod
    def needed_by(cls, catalog: Catalog, contents: Collection[CID]) -> list[ContentNote]:
        """Return the dependencies of those `contents` that the catalog lists, excluding `contents` themselves."""
        wanted = set(contents)
        needed = cls.read(catalog).dependents(filter(None, map(catalog.content, contents)))
        return [note for note in needed if note.cid not in wanted]

    def indexes(self) -> dict[CID, list[CID]]:
        """Map the anchor of each store's log to the layers of its index."""
        return {
            log.cid: [each.cid for each in self._groups.get((Role.INDEX, store), ())]
            for (role, store), logs in self._groups.items()
            if role == Role.STORE_LOG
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
    return note.name != CATALOG_HEAD and note.role in (Role.CATALOG, Role.INDEX)


def stored_until(notes: Sequence[ContentNote], terms: Mapping[CID, Term], now_ms: int) -> dict[CID, int]:
    """Return until when each object and all dependencies of one of its references are paid for or will be renewed.

    A dependency that has already ended is ignored here and reported separately.
    """
    last = {cid: end for cid, term in terms.items() if (end := term.last_ms) is not None and not term.is_over}
    dependencies = Dependencies(note for note in notes if last.get(note.cid, 0) > now_ms)
    return {
        note.cid: max(min(last[each.cid] for each in (note, *needed)) for needed in dependencies.by_reference(note))
        for note in notes
        if note.cid in last
    }
