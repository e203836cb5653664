"""Resolves the names and ContentIDs that commands accept for this home's objects."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.links import (
    chosen_version,
    find_link,
    followed,
    is_link,
    local_named,
    refresh_catalog,
    resolved,
    split_content,
    whole_content,
)
from dds.apps.cli.common.session import Session, command_hint, with_client
from dds.apps.cli.content.cid import STDIN
from dds.client.named_links import find_address
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError
from dds.primitives.text import counted, printable, valid_name

if TYPE_CHECKING:
    from dds.client.own_names import Named
    from dds.storage.client_state.catalog import Catalog, ContentNote

BUCKETS_NAME: Final = "S3 buckets"  # a listing shows their packs and log as one row

ContentsArgument = Annotated[
    list[str] | None,
    typer.Argument(metavar="CONTENTID|NAME", help="Objects stored from this home, by ContentID or by the name in 'dds list'."),
]


def own_contents(
    session: Session, named: Sequence[str], *, everything: bool = False, with_catalog: bool = False, refresh: bool = True
) -> list[CID]:
    """Resolve ContentIDs and names of this home's objects, without duplicates and in order; or list all objects. `with_catalog`
    includes the objects that store the catalog on the network. A name stands for all its versions, the newest first.

    Raises:
        InputError: an object is not this home's, or a name is ambiguous.
    """
    if refresh and (named or everything):
        refresh_catalog(session)  # another home may have added an object, or given its name to a second one
    found = _notes(session, with_held=not everything, among=None if everything else named)
    notes = [note for note in found if with_catalog or not note.holds_catalog]
    if everything:
        return list(dict.fromkeys(note.cid for note in notes))
    return _find_all(session, notes, named)


def with_sites(session: Session, named: Sequence[str], *, old_versions: bool = False) -> list[str]:
    """Replace each name or address of this home's sites in `named` with the ContentIDs of its live version (first) and its
    address. `old_versions` adds all other versions that this home has, for a removal. Otherwise an object's name takes
    precedence.

    Raises:
        InputError: with `old_versions`, a name is both an object's and a site's.
    """
    from dds.client.sites.sites import site_contents

    notes, found = _notes(session, with_held=True, among=named), list[str]()
    for given in named:
        text = _site_at(notes, given) or given
        parts = [note.cid for note in _site_notes(notes, text)]
        if parts and (namesake := next((note for note in notes if note.name == given), None)):
            if old_versions:
                raise InputError(
                    f"{text} is the name of a site and of an object",
                    hint=f"give the object's ContentID, {cid_text(namesake.cid)}, or the site's address from: "
                    + command_hint("site list", session),
                )
            parts = []
        if parts and not old_versions:
            parts = with_client(replace(session, quiet=True), partial(site_contents, name=text))
        elif parts:
            parts += _adopted_versions(session, _notes(session, with_held=True), text)
        found += [cid_text(each) for each in parts] or [text]
    return found


def named_sites(session: Session, named: Sequence[str]) -> list[str]:
    """Return the sites that `with_sites` finds in `named`."""
    notes = _notes(session, with_held=True, among=named)
    return [text for text in (_site_at(notes, each) or each for each in named) if _site_notes(notes, text)]


def with_buckets(session: Session, named: Sequence[str]) -> list[str]:
    """Replace BUCKETS_NAME in `named` with the ContentIDs of the buckets' packs and log."""
    if BUCKETS_NAME not in named:
        return [*named]
    refresh_catalog(session)
    parts = [cid_text(note.cid) for note in _notes(session, with_held=False) if note.role.is_of_buckets]
    return [each for text in named for each in (parts if parts and text == BUCKETS_NAME else [text])]


def _adopted_versions(session: Session, notes: Sequence[ContentNote], name: str) -> list[CID]:
    """List a build server's versions that this home has renewed. The catalog knows them only by ContentID."""
    from dds.client.sites.sites import show_site

    if not (unnamed := {note.cid for note in notes if note.name == cid_text(note.cid)}):
        return []
    try:
        site = with_client(replace(session, quiet=True), partial(show_site, name=name))
    except DDSError as error:
        session.say(f"note: versions of {name} from a build server may stay in your list: {error.message}")
        return []
    return [CID(each.content) for each in site.versions if each.content in unnamed]


def _site_at(notes: Sequence[ContentNote], text: str) -> str:
    """Return the name of this home's site with that address; empty if there is none."""
    from dds.primitives.ipns_names import ed25519_public
    from dds.protocol.references import ADDRESS_PREFIX, Role
    from dds.wire.heads import anchor_of

    if (public := ed25519_public(find_address(text))) is None:
        return ""
    anchor = anchor_of(public).content
    site = next((note.references[0].owner for note in notes if note.cid == anchor and note.role == Role.ADDRESS), "")
    return "" if site.startswith(ADDRESS_PREFIX) else site


def _site_notes(notes: Sequence[ContentNote], text: str) -> list[ContentNote]:
    from dds.protocol.references import ADDRESS_PREFIX, Role

    keys = () if text.startswith(ADDRESS_PREFIX) else ((Role.VERSION, text), (Role.ADDRESS, text))
    return [note for note in notes if any(each.key in keys for each in note.references)]


def _notes(session: Session, *, with_held: bool, among: Sequence[str] | None = None) -> list[ContentNote]:
    """One for each name of an object. `with_held` includes those still queued in the daemon. `among`: see `candidates`."""
    from dds.apps.cli.content.candidates import candidates
    from dds.client.stores.posts.listing import notes_of_posts
    from dds.client.write.local_puts import held_here, notes_of
    from dds.storage.client_state.catalog import Catalog

    home = session.open_home()
    home.client_config()  # fails with a hint if the home has no network
    with Catalog(home.catalog_file) as catalog:
        notes = [*notes_of_posts(catalog.posts.unpacked()), *candidates(catalog, among)]
    found: dict[tuple[CID, str], ContentNote] = {}
    for note in [*notes, *notes_of(held_here(home) if with_held else [])]:
        for each in note.by_name():
            found.setdefault((each.cid, each.name), each)
    return list(found.values())


def given_names(session: Session, named: Sequence[str]) -> dict[CID, set[str]]:
    """Return the objects that `named` means only by name, with those names."""
    from dds.protocol.histories import LABEL_MARK

    whole = set[CID]()
    texts = set[str]()
    for text in map(valid_name, named):
        try:
            whole.add(whole_content(text))
        except InputError:
            texts.add(text.rstrip("/"))
    found: dict[CID, set[str]] = {}
    for note in _notes(session, with_held=True, among=sorted(texts)):
        if note.name in texts and note.cid not in whole:
            found.setdefault(note.cid, set()).add(note.name)
    for history in histories_among(session, [text for text in texts if LABEL_MARK in text]).values():
        for content in set(history.contents) - whole:
            found.setdefault(content, set()).add(history.name)
    return found


def private_contents(session: Session) -> list[tuple[ContentNote, bytes]]:
    """List this home's private objects, each with its salt."""
    from dds.storage.client_state.catalog import Catalog

    home = session.open_home()
    home.client_config()
    with Catalog(home.catalog_file) as catalog:
        privates = catalog.care.privates()
    notes = _notes(session, with_held=True) if privates else []
    return [(note, privates[note.cid].salt) for note in notes if note.cid in privates]


def newest_private(session: Session, text: str, updated: Sequence[str] = ()) -> CID:
    """Resolve a name or a label to its newest private version; or fall back to `any_contents`. `updated`: the
    paths that are to get its key.

    Raises:
        InputError: objects of that name have different keys, and are not known to be versions of each other.
    """
    from dds.client.write.continuing import find_history
    from dds.storage.client_state.catalog import Catalog
    from dds.storage.client_state.sources import Keyed, newest_version

    salts = dict(sorted(private_contents(session), key=lambda each: -each[0].put_ms))
    named = [note for note in salts if note.name == valid_name(text).rstrip("/")]
    with Catalog(session.open_home().catalog_file) as catalog:
        ids = catalog.histories.of(note.cid for note in salts)
        continued = [find_history(catalog, Path(path)).history for path in updated if path != STDIN]
        own = continued[0] if len(continued) == 1 else None
        if is_label := bool(text and not named):
            own = next(iter(catalog.histories.named(text)), None)
            versions = {(content, note.name) for content, note in own.versions} if own is not None else set()
            named = [note for note in salts if (note.cid, note.name) in versions]
    if not named:
        return any_contents(session, [text])[0]
    chosen = newest_version([Keyed(note.cid, salts[note], ids[note.cid]) for note in named], b"" if own is None else own.id)
    if chosen is None:
        raise _ambiguous(session, named)
    is_own = all(each is not None and each.id in chosen.histories for each in continued)
    if not (is_label or is_own) and (
        paths := _sources(session, [note for note in named if note.cid == chosen.cid])[chosen.cid]
    ):
        session.say(f"note: using the key of {printable(min(paths))}; whoever has its link can read this too")
    return chosen.cid


def has_private_version(session: Session, path: str, name: str = "") -> bool:
    """Whether the path has one whose key its next version does not get."""
    from dds.client.write.continuing import find_history, kept_key
    from dds.storage.client_state.catalog import Catalog

    if path == STDIN or not (file := session.open_home().catalog_file).exists():
        return False
    with Catalog(file) as catalog:
        found = find_history(catalog, Path(path), name)
        salt, is_kept = kept_key(catalog, found)
        return bool(salt and found.listed) and not (is_kept or catalog.jobs.kept_salt(found.path))


def older_versions(session: Session, content: CID, path: str | None = None) -> list[str]:
    """Describe the other versions in the object's history, for the summary of a put from `path`."""
    from dds.runtime.dates import date_text
    from dds.storage.client_state.catalog import Catalog
    from dds.storage.client_state.sources import source_of
    from dds.storage.client_state.term_records import DAY_MS

    with Catalog(session.open_home().catalog_file) as catalog:
        others = [note for note in catalog.namesakes(content) if note.name != STDIN]
        sources = catalog.histories.of([content, *(note.cid for note in others)])
        own = sources[content]
        if path is not None and len(own) > 1:
            own = own & {each.id for each in catalog.histories.from_path(source_of(path))}
        ends = {cid: each.ends_ms for cid, each in catalog.terms.ends(sources).items()}
    lines = []
    is_paid = bool(others and session.open_home().client_config().ledger)
    billed = "still stored and billed (shared data only once)" if is_paid else "still stored"
    # Not those that are another path's copy too.
    if older := [note for note in others if len(own) == 1 and sources[note.cid] == own and len(note.by_name()) == 1]:
        count = "an older version" if len(older) == 1 else f"{len(older):,} older versions"
        end_one = command_hint(f"rm {cid_text(older[0].cid)}", session)
        what = f"{count} of {printable(older[0].name)} {'is' if len(older) == 1 else 'are'}"
        lines.append(f"note: {what} {billed}; to remove one, run: {end_one}")
        if content in ends and (before_ms := max(ends.get(note.cid, 0) for note in older)) > ends[content] + DAY_MS:
            extend = command_hint(f"renew {cid_text(content)} --term TERM", session)
            lines.append(
                f"note: this one is prepaid only to {date_text(ends[content])}, and an older one to {date_text(before_ms)}; "
                f"before you remove that, run: {extend}"
            )
    if unknown := [note for note in others if not sources[note.cid]]:
        what = f"{counted(len(unknown), 'other object')} named {printable(unknown[0].name)}, of unknown source,"
        lines.append(f"note: {what} {'is' if len(unknown) == 1 else 'are'} {billed}")
    return lines


def _sources(session: Session, notes: Iterable[ContentNote]) -> dict[CID, set[str]]:
    from dds.storage.client_state.catalog import Catalog

    with Catalog(session.open_home().catalog_file) as catalog:
        found = catalog.histories.notes(note.cid for note in notes)
    return {cid: {os.fsdecode(each.places[0].path) for each in own if each.places} for cid, own in found.items()}


def _ambiguous(session: Session, found: Sequence[ContentNote]) -> InputError:
    from dds.client.own_names import ambiguous
    from dds.storage.client_state.catalog import Catalog

    with Catalog(session.open_home().catalog_file) as catalog:
        histories = catalog.histories.named(found[0].name)
    versions = {each.content for history in histories for each in history.versions}
    return ambiguous(found[0].name, histories, [note for note in found if note.cid not in versions])


def any_contents(session: Session, texts: Sequence[str], *, sites: bool = False) -> list[CID]:
    """Resolve any ContentID, or a name of this home's, without duplicates and in order. `sites`: as in `with_sites`.

    Raises:
        InputError: neither.
    """
    found: list[CID] = []
    for text in texts:
        try:
            found.append(whole_content(followed(session, text)))
        except InputError:
            parts = with_sites(session, [text]) if sites else [text]
            found += own_contents(session, parts) if parts == [text] else any_contents(session, parts)
    return list(dict.fromkeys(found))


def contents_and_path(session: Session, text: str) -> tuple[list[CID], str]:
    """Resolve any link, or a name of this home's to all its versions, the newest first. A site gives its live version."""
    try:
        content, path = split_content(followed(session, text))
    except InputError:
        if "/" in text.rstrip("/") and local_named(session, text) is None:  # it was meant as a link
            raise
        return any_contents(session, with_sites(session, [text])[:1]), ""
    return [content], path


def content_and_path(session: Session, text: str, at: str | None = None) -> tuple[CID, str]:
    """As `contents_and_path`, for the newest version or the one of that time."""
    if at is not None:
        link = find_link(session, text, at=at)
        return link.cid, link.path
    contents, path = contents_and_path(session, text)
    if len(contents) > 1 and (named := local_named(session, text)):
        return chosen_version(session, named, None).content, path
    return contents[0], path


def version_at(session: Session, text: str, at: str) -> CID:
    """The version that a name had at that time. Raises InputError if the text has a path."""
    content, path = content_and_path(session, text, at)
    if path:
        raise InputError("this command takes a name without a path", hint=f"leave out /{printable(path)}")
    return content


def foreign_contents(session: Session, named: Sequence[str]) -> dict[str, CID]:
    """Map the arguments that are ContentIDs of objects not put from this home to those ContentIDs."""
    from dds.storage.client_state.catalog import Catalog

    home, found = session.open_home(), {}
    home.client_config()
    for text in named:
        with suppress(InputError):
            found[text] = whole_content(text)
    if not found:
        return {}
    with Catalog(home.catalog_file) as catalog:
        return {text: cid for text, cid in found.items() if not (catalog.content(cid) or catalog.posts.get(cid))}


def own_and_foreign(session: Session, named: Sequence[str]) -> tuple[list[CID], list[CID]]:
    """Resolve names and anybody's ContentIDs. An object that another home has just removed is foreign."""
    if set(named) - foreign_contents(session, named).keys():
        refresh_catalog(session)
    others = foreign_contents(session, named)
    own = [text for text in named if text not in others]
    notes = [note for note in _notes(session, with_held=True, among=own) if not note.holds_catalog] if own else []
    return _find_all(session, notes, own), [*others.values()]


def histories_among(session: Session, texts: Sequence[str]) -> dict[str, Named]:
    """Return the texts that name a history. Raises InputError if one is ambiguous."""
    from dds.client.own_names import look_up
    from dds.storage.client_state.catalog import Catalog

    notes = _notes(session, with_held=True, among=texts)
    with Catalog(session.open_home().catalog_file) as catalog:
        names = {text: valid_name(text).rstrip("/") for text in texts if not is_link(text)}
        found = {text: look_up(catalog, name, [note for note in notes if note.name == name]) for text, name in names.items()}
    return {text: named for text, named in found.items() if named is not None and named.history is not None}


def _find_all(session: Session, notes: Sequence[ContentNote], texts: Sequence[str]) -> list[CID]:
    from dds.storage.client_state.catalog import Catalog

    with Catalog(session.open_home().catalog_file) as catalog:
        return list(dict.fromkeys(each for text in texts for each in _find(catalog, notes, valid_name(text), session)))


def _find(catalog: Catalog, notes: Sequence[ContentNote], text: str, session: Session) -> list[CID]:
    from dds.client.own_names import look_up, require_not_removed

    wanted, not_a_link = None, None
    try:
        wanted = whole_content(resolved(session, text))
    except InputError as error:
        not_a_link = error
    if wanted is not None and any(note.cid == wanted for note in notes):
        return [wanted]
    name = text.rstrip("/")
    if named := look_up(catalog, name, [note for note in notes if note.name == name]):
        return named.contents
    if not_a_link is not None and "/" in name:  # no object has this name, so it was meant as a link
        raise not_a_link
    if _site_notes(notes, text):
        raise InputError(
            f"{text} is a site, and this command takes one object",
            hint=f"its versions and their ContentIDs: {command_hint(f'site history {text}', session)}",
        )
    require_not_removed(catalog, name, lambda words: command_hint(words, session))
    raise InputError(
        f"{printable(text[:80])} was not stored from this home", hint=f"list your objects with: {command_hint('list', session)}"
    )
