"""Resolves the names and ContentIDs that commands accept for this home's objects."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.links import resolved, whole_content
from dds.apps.cli.common.session import Session, command_hint, printable, with_client
from dds.apps.cli.content.catalog import refresh_catalog
from dds.apps.cli.content.cid import STDIN
from dds.client.named_links import find_address
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError
from dds.primitives.text import valid_name

if TYPE_CHECKING:
    from dds.storage.client_state.catalog import ContentNote

SAME_NAME_SHOWN_MAX: Final = 5
BUCKETS_NAME: Final = "S3 buckets"  # a listing shows their packs and log as one row

ContentsArgument = Annotated[
    list[str] | None,
    typer.Argument(metavar="CONTENTID|NAME", help="Objects stored from this home, by ContentID or by the name in 'dds list'."),
]


def own_contents(session: Session, named: Sequence[str], *, everything: bool = False, with_catalog: bool = False) -> list[CID]:
    """Resolve ContentIDs and names of this home's objects, without duplicates and in order; or list all objects. `with_catalog`
    includes the objects that store the catalog on the network.

    Raises:
        InputError: an object is not this home's, or a name is ambiguous.
    """
    if named or everything:
        refresh_catalog(session)  # another home may have added an object, or given its name to a second one
    notes = [note for note in _notes(session, with_held=not everything) if with_catalog or not note.holds_catalog]
    if everything:
        return [note.cid for note in notes]
    return list(dict.fromkeys(_find(notes, valid_name(text), session) for text in named))


def with_sites(session: Session, named: Sequence[str], *, old_versions: bool = False) -> list[str]:
    """Replace each name or address of this home's sites in `named` with the ContentIDs of its live version (first) and its
    address. `old_versions` adds all other versions that this home has. An object's name takes precedence.
    """
    from dds.client.sites.sites import site_contents

    notes, found = _notes(session, with_held=True), list[str]()
    for text in (_site_at(notes, each) or each for each in named):
        parts = [note.cid for note in _site_notes(notes, text)]
        if parts and not old_versions:
            parts = with_client(replace(session, quiet=True), partial(site_contents, name=text))
        elif parts:
            parts += _adopted_versions(session, notes, text)
        found += [cid_text(each) for each in parts] or [text]
    return found


def with_buckets(session: Session, named: Sequence[str]) -> list[str]:
    """Replace BUCKETS_NAME in `named` with the ContentIDs of the buckets' packs and log."""
    if BUCKETS_NAME not in named:
        return [*named]
    from dds.client.sites.site_parts import is_of_buckets

    refresh_catalog(session)
    parts = [cid_text(note.cid) for note in _notes(session, with_held=False) if is_of_buckets(note.name)]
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
    from dds.client.replicated.heads.anchors import ANCHOR_ENDING
    from dds.client.sites.site_head import LABEL_ENDING
    from dds.primitives.ipns_names import ed25519_public
    from dds.wire.heads import anchor_of

    ending = LABEL_ENDING + ANCHOR_ENDING
    if (public := ed25519_public(find_address(text))) is None:
        return ""
    anchor = anchor_of(public).content
    return next((note.name.removesuffix(ending) for note in notes if note.cid == anchor and note.name.endswith(ending)), "")


def _site_notes(notes: Sequence[ContentNote], text: str) -> list[ContentNote]:
    from dds.client.sites.sites import catalog_names

    names = catalog_names(text)
    found = [note for note in notes if note.name in names]
    return [] if found and any(note.name == text for note in notes) else found


def _notes(session: Session, *, with_held: bool) -> list[ContentNote]:
    """`with_held` includes the objects that are still queued in the home's daemon."""
    from dds.client.objects.home_terms import all_contents
    from dds.client.stores.posts.listing import notes_of_posts
    from dds.client.write.local_puts import held_here, notes_of
    from dds.storage.client_state.catalog import Catalog

    home = session.open_home()
    home.client_config()  # fails with a hint if the home has no network
    with Catalog(home.catalog_file) as catalog:
        notes = [*notes_of_posts(catalog.posts.unpacked()), *all_contents(catalog)]
    known = {note.cid for note in notes}
    return notes + [note for note in notes_of(held_here(home) if with_held else []) if note.cid not in known]


def private_contents(session: Session) -> list[tuple[ContentNote, bytes]]:
    """List this home's private objects, each with its salt."""
    from dds.storage.client_state.catalog import Catalog

    home = session.open_home()
    home.client_config()
    with Catalog(home.catalog_file) as catalog:
        privates = catalog.care.privates()
    notes = _notes(session, with_held=True) if privates else []
    return [(note, privates[note.cid].salt) for note in notes if note.cid in privates]


def newest_private(session: Session, text: str) -> CID:
    """Resolve a name to this home's newest private object with that name, or fall back to `any_contents`."""
    named = [note for note, _ in private_contents(session) if note.name == valid_name(text).rstrip("/")]
    return max(named, key=lambda note: note.put_ms).cid if named else any_contents(session, [text])[0]


def older_versions(session: Session, content: CID) -> list[str]:
    """Describe the other objects that this home has put under the same name, for the summary of a put."""
    from dds.storage.client_state.catalog import Catalog

    with Catalog(session.open_home().catalog_file) as catalog:
        older = catalog.namesakes(content)
    if not older or older[0].name == STDIN:
        return []
    count = "an older version" if len(older) == 1 else f"{len(older):,} older versions"
    end_one = command_hint(f"rm {cid_text(older[0].cid)}", session)
    what = f"{count} of {printable(older[0].name)} {'is' if len(older) == 1 else 'are'}"
    return [f"note: {what} still stored, and still billed on a paid network; to remove one, run: {end_one}"]


def any_contents(session: Session, texts: Sequence[str]) -> list[CID]:
    """Resolve any ContentID, or a name of this home's, without duplicates and in order.

    Raises:
        InputError: neither.
    """
    found: list[CID] = []
    for text in texts:
        try:
            found.append(whole_content(resolved(session, text)))
        except InputError:
            found += own_contents(session, [text])
    return list(dict.fromkeys(found))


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


def _find(notes: Sequence[ContentNote], text: str, session: Session) -> CID:
    from dds.runtime.dates import date_text

    wanted, not_a_link = None, None
    try:
        wanted = whole_content(resolved(session, text))
    except InputError as error:
        not_a_link = error
    found = [note for note in notes if note.cid == wanted] or [note for note in notes if note.name == text.rstrip("/")]
    if not found and not_a_link is not None and "/" in text.rstrip("/"):  # no object has this name, so it was meant as a link
        raise not_a_link
    if not found and _site_notes(notes, text):
        raise InputError(
            f"{text} is a site, and this command takes one object",
            hint=f"its versions and their ContentIDs: {command_hint(f'site history {text}', session)}",
        )
    if not found:
        raise InputError(
            f"{printable(text[:80])} was not stored from this home",
            hint=f"list your objects with: {command_hint('list', session)}",
        )
    if len(found) > 1:
        found.sort(key=lambda note: -note.put_ms)
        some = ", ".join(f"{cid_text(note.cid)} (put {date_text(note.put_ms)})" for note in found[:SAME_NAME_SHOWN_MAX])
        more = f" and {len(found) - SAME_NAME_SHOWN_MAX} more" if len(found) > SAME_NAME_SHOWN_MAX else ""
        raise InputError(
            f"{len(found)} objects are named {printable(text[:80])}", hint=f"select one by its ContentID: {some}{more}"
        )
    return found[0].cid
