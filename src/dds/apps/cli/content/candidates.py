"""Looks up the objects that a command's arguments may name, so that own_contents.py does not read the whole catalog."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from dds.apps.cli.common.links import whole_content
from dds.client.named_links import find_name
from dds.client.objects.home_terms import all_contents
from dds.primitives.errors import InputError
from dds.primitives.text import valid_name
from dds.protocol.references import SITE_ENDING, Role
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.selection import PATTERN_CHARS_MAX


def candidates(catalog: Catalog, texts: Sequence[str] | None) -> list[ContentNote]:
    """Return at least the objects and sites that these ContentIDs and names mean. A site's address may lead to any object.
    An object may occur several times.
    """
    if texts is None or any(len(text) > PATTERN_CHARS_MAX or find_name(text) for text in texts):
        return [*all_contents(catalog), *catalog.other_names()]
    found: list[ContentNote] = []
    for text in map(valid_name, texts):
        with suppress(InputError):
            found += catalog.contents_of([whole_content(text)])
        found += catalog.referred(Role.VERSION, text)
        for name in (text.rstrip("/"), text + SITE_ENDING):
            found += catalog.called(name)
    return found
