"""What the catalog says about shares, and about what a private link opens. sharing.py makes shares. All functions block.

A share is an ordinary private object, put under the name `share/NAME/PATH`. No file has a slash in its name, so no put, history
or retention ever takes a share for a version. Source: docs/spec/private.md, "Shares".
"""

from __future__ import annotations

import shlex
from collections.abc import Collection
from typing import Final

from dds.client.own_names import split_name
from dds.primitives.cid import CID, cid_text
from dds.primitives.text import and_more, printable
from dds.protocol.histories import LABEL_MARK
from dds.protocol.references import SHARE_PREFIX, foremost
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.term_records import RenewalState

LINKS_NOTE: Final = (
    "a private link opens the whole object, and its key opens every version with the same key, later ones too; "
    "to share only a file or folder, run: dds share NAME/PATH"
)


def origin_of(name: str) -> str:
    """The NAME/PATH that a share was made from; empty if `name` is not a share's."""
    return name.removeprefix(SHARE_PREFIX) if name.startswith(SHARE_PREFIX) else ""


def name_of(catalog: Catalog, content: CID, given: str = "") -> str:
    """What an object is called in the names of its shares. `given`: the user's words, which may choose one of its names."""
    references = catalog.references(content)
    typed = split_name(given)[0]
    chosen = [each for each in references if each.name in (typed, typed.rpartition(LABEL_MARK)[0])] or references
    name = foremost(chosen).name if chosen else ""
    return origin_of(name) or (name if name not in ("", "-") else cid_text(content))


def is_share(catalog: Catalog, content: CID) -> bool:
    """Also if it has been removed."""
    return any(map(origin_of, _names(catalog, content)))


def _names(catalog: Catalog, content: CID) -> list[str]:
    return [*(each.name for each in catalog.references(content)), *(each.entry.name for each in catalog.deleted.of(content))]


def shares_of(catalog: Catalog, origins: Collection[str] | None = None) -> list[ContentNote]:
    """The listed shares, newest first. `origins`: only those made from these names or paths, or from below them."""
    notes = catalog.named(f"{SHARE_PREFIX}*")
    if origins is None:
        return notes
    starts = tuple(f"{SHARE_PREFIX}{each.rstrip('/')}/" for each in origins)
    return [note for note in notes if f"{note.name}/".startswith(starts)]


def due_shares(catalog: Catalog, now_ms: int) -> list[ContentNote]:
    """The shares whose term is over or would be renewed, as far as the home's records show."""
    notes = [] if catalog.refusal else shares_of(catalog)
    contents = [note.cid for note in notes]
    ends, kept = catalog.terms.ends(contents), catalog.terms.kept(contents)
    due = {cid for cid, end in ends.items() if end.ends_ms <= now_ms}
    due |= {cid for cid in kept.keys() & ends if kept[cid].state != RenewalState.PAID or kept[cid].kept_ms > ends[cid].ends_ms}
    return [note for note in notes if note.cid in due]


def staying_shares(catalog: Catalog, erased: Collection[CID]) -> list[str]:
    """A warning if shares were made from these objects, or from others of their names, and are not erased with them."""
    originals = [cid for cid in erased if not is_share(catalog, cid)]
    origins = {name for cid in originals for name in (cid_text(cid), *_names(catalog, cid))}
    if not (staying := [note for note in shares_of(catalog, origins) if note.cid not in erased]):
        return []
    return [
        "shares are separate copies, and stay readable until you erase them too: "
        f"{and_more(origin_of(staying[0].name), len(staying))}; see: dds share --list"
    ]


def link_scope(catalog: Catalog, content: CID) -> str:
    """What the link of one of this home's private objects opens, as a sentence without a full stop; empty for any other."""
    private = catalog.care.private(content)
    if private is None:
        return ""
    name = name_of(catalog, content)
    if is_share(catalog, content):
        return f"its link opens only a copy of {printable(name)}"
    is_folder = private.kind == "directory"
    text = "its link opens the whole folder, even with a path added" if is_folder else "its link opens the whole file"
    is_kept = any(note.kept_salt == private.salt for note in catalog.histories.notes([content])[content])
    if is_kept or catalog.jobs.objects_of(private.salt) - {content}:
        text += ", and the key in it opens all versions with the same key, later ones too"
    elif not is_folder:
        return text
    word = name if name == printable(name) and not name.startswith("-") else cid_text(content)
    part = "one file or folder" if is_folder else "one version"
    return f"{text}; to share only {part}, run: dds share {shlex.quote(word + '/PATH' * is_folder)}"
