"""What the commands about this home's own contents share: naming them, and the one line that warns before a term ends."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.cid import STDIN
from dds.apps.cli.links import whole_content
from dds.apps.cli.session import Session, command_hint, printable
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError

if TYPE_CHECKING:
    from dds.storage.catalog import ContentNote

SAME_NAME_SHOWN_MAX: Final = 5

ContentsArgument = Annotated[
    list[str] | None,
    typer.Argument(metavar="CONTENTID|NAME", help="What this home has put, as 'dds list' names it."),
]


def own_contents(session: Session, named: Sequence[str], *, everything: bool = False) -> list[CID]:
    """The ContentIDs of contents that are named by it or by their name, each once, in the order given; or of everything.

    Raises:
        InputError: nothing of this home, or a name that several have.
    """
    notes = _notes(session, with_held=not everything)
    if everything:
        return [note.cid for note in notes]
    return list(dict.fromkeys(_find(notes, text, session) for text in named))


def _notes(session: Session, *, with_held: bool) -> list[ContentNote]:
    """`with_held`: also what only the home's daemon has so far."""
    from dds.client.pay.home_terms import all_contents
    from dds.client.write.held import held_here, notes_of
    from dds.storage.catalog import Catalog

    home = session.open_home()
    home.client_config()  # fails with its hint where there is no network
    with Catalog(home.catalog_file) as catalog:
        notes = all_contents(catalog)
    known = {note.cid for note in notes}
    return notes + [note for note in notes_of(held_here(home) if with_held else []) if note.cid not in known]


def private_contents(session: Session) -> list[tuple[ContentNote, bytes]]:
    """Those of this home, each with its salt."""
    from dds.storage.catalog import Catalog

    home = session.open_home()
    home.client_config()
    with Catalog(home.catalog_file) as catalog:
        privates = catalog.care.privates()
    notes = _notes(session, with_held=True) if privates else []
    return [(note, privates[note.cid].salt) for note in notes if note.cid in privates]


def newest_private(session: Session, text: str) -> CID:
    """By its name the newest private content of this home; else as `any_contents`."""
    named = [note for note, _ in private_contents(session) if note.name == text.rstrip("/")]
    return max(named, key=lambda note: note.put_ms).cid if named else any_contents(session, [text])[0]


def older_versions(session: Session, content: CID) -> list[str]:
    """What whoever has just put a content should know of others that this home has put under the same name."""
    from dds.storage.catalog import Catalog

    with Catalog(session.open_home().catalog_file) as catalog:
        older = catalog.namesakes(content)
    if not older or older[0].name == STDIN:
        return []
    count = "an older version" if len(older) == 1 else f"{len(older):,} older versions"
    end_one = command_hint(f"rm {cid_text(older[0].cid)}", session)
    what = f"{count} of {printable(older[0].name)} {'stays' if len(older) == 1 else 'stay'}"
    return [f"note: {what} stored, and paid for where that costs; to end one: {end_one}"]


def any_contents(session: Session, texts: Sequence[str]) -> list[CID]:
    """By ContentID anybody's, by name this home's; each once, in the order given.

    Raises:
        InputError: neither.
    """
    found: list[CID] = []
    for text in texts:
        try:
            found.append(whole_content(text))
        except InputError:
            found += own_contents(session, [text])
    return list(dict.fromkeys(found))


def foreign_contents(session: Session, named: Sequence[str]) -> dict[str, CID]:
    """By what was given, the ContentIDs among them of what was not put from this home."""
    from dds.storage.catalog import Catalog

    home, found = session.open_home(), {}
    home.client_config()
    for text in named:
        with suppress(InputError):
            found[text] = whole_content(text)
    if not found:
        return {}
    with Catalog(home.catalog_file) as catalog:
        return {text: cid for text, cid in found.items() if catalog.content(cid) is None}


def _find(notes: Sequence[ContentNote], text: str, session: Session) -> CID:
    from dds.runtime.dates import date_text

    wanted, not_a_link = None, None
    try:
        wanted = whole_content(text)
    except InputError as error:
        not_a_link = error
    found = [note for note in notes if note.cid == wanted] or [note for note in notes if note.name == text.rstrip("/")]
    if not found and not_a_link is not None and "/" in text.rstrip("/"):  # no content is called so: it was meant as a link
        raise not_a_link
    if not found:
        raise InputError(
            f"{printable(text[:80])} was not put from this home", hint=f"see what was: {command_hint('list', session)}"
        )
    if len(found) > 1:
        found.sort(key=lambda note: -note.put_ms)
        some = ", ".join(f"{cid_text(note.cid)} (put {date_text(note.put_ms)})" for note in found[:SAME_NAME_SHOWN_MAX])
        more = f" and {len(found) - SAME_NAME_SHOWN_MAX} more" if len(found) > SAME_NAME_SHOWN_MAX else ""
        raise InputError(
            f"{len(found)} contents are called {printable(text[:80])}", hint=f"name one by its ContentID: {some}{more}"
        )
    return found[0].cid
