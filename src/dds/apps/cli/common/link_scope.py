"""Says on standard error what a private link opens, wherever a command shows one."""

from __future__ import annotations

from contextlib import suppress

from dds.apps.cli.common.session import Session
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError


def tell_scope(session: Session, content: CID | None = None, *, is_private: bool = False) -> None:
    """`content`: None for a list of links. One that this home does not list as private gets a note only if it `is_private`."""
    if session.json or session.quiet:
        return
    from dds.client.objects.shares import LINKS_NOTE, link_scope
    from dds.storage.client_state.catalog import Catalog

    text = ""
    with suppress(DDSError):
        if content is not None and (path := session.open_home().catalog_file).exists():
            with Catalog(path) as catalog:
                text = link_scope(catalog, content)
    if text or is_private or content is None:
        session.say(f"note: {text or LINKS_NOTE}")
