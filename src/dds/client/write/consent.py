"""What a put needs from its user besides the price.

Source: docs/manual/private.md, "Who can read it"; docs/manual/classes.md, "Usable space".
"""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from dds.client.payment.offers import Confirm, Offer, accept
from dds.client.results import PutOptions
from dds.primitives.errors import InputError
from dds.primitives.text import printable, valid_name
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sources import source_of
from dds.storage.trees.stopping import check_stopped


def check_readers(catalog: Catalog, path: Path, options: PutOptions) -> None:
    """Raises InputError if the put would be public only by default, and it or a link that it follows overlaps a private
    source. Blocks.
    """
    if options.private is not None or options.is_private:
        return
    _check_overlap(catalog, path, options)
    for link in _followed_links(path, options):
        check_stopped()
        _check_overlap(catalog, link, options)


def check_unknown_origin(catalog: Catalog, options: PutOptions) -> None:
    """For a stream that may come from any file. Raises as `check_readers` if this machine has a private source. Blocks."""
    if options.private is not None or options.is_private:
        return
    if (source := next(filter(os.path.lexists, catalog.histories.private_paths()), None)) is not None:
        example = printable(valid_name(source))
        raise _refusal(f"the stream does not show whether it comes from something private, such as {example}", options)


def note_private_links(catalog: Catalog, path: Path, options: PutOptions) -> None:
    """Record what a private put reaches outside of its path, for `check_readers`. Blocks."""
    if options.is_private and (links := _followed_links(path, options)):
        catalog.histories.note_link_targets(source_of(path), map(source_of, links))


def _followed_links(path: Path, options: PutOptions) -> list[Path]:
    if not (options.follow_symlinks and os.path.isdir(path)):
        return []
    from dds.storage.trees.source import list_tree
    from dds.storage.trees.source_types import SourceOptions

    return [path / os.fsdecode(each) for each in sorted(list_tree(path, SourceOptions.of(options), None).followed_links)]


def _check_overlap(catalog: Catalog, path: Path, options: PutOptions) -> None:
    own = source_of(path)
    for source in catalog.histories.private_paths_around(own):
        is_inside = len(source) < len(own)
        if is_inside or os.path.lexists(source):
            what = printable(valid_name(str(path)))
            if source != own:
                what += f" {'is in' if is_inside else 'contains'} {printable(valid_name(source))}, which"
            raise _refusal(f"{what} was private when it was last stored", options)


def _refusal(message: str, options: PutOptions) -> InputError:
    hint = "to let anyone read it, pass --public (in Python: private=False)"
    return InputError(message, hint=hint + ("" if options.version_name else "; to encrypt it, --private (private=True)"))


def informed(confirm: Confirm, options: PutOptions, *, is_put: bool = True) -> Confirm:
    """Wrap a user's `confirm`, so that each quote says who can read the content, and it decides only about the price.
    A backup goes on, since a weak copy is better than none, and fails afterwards (`PutResult.degraded`).
    Without `is_put`, the readers stay as they are.
    """

    def ask(offer: Offer) -> bool:
        is_new = bool(offer.total or offer.per_gib)
        if is_new and offer.degrades and not (options.allow_degraded or options.retention is not None):
            raise InputError(
                offer.narrowed,
                hint="add space or remove content; to store it anyway, pass --allow-degraded (in Python: allow_degraded=True)",
                warning=offer.narrowed,
            )
        return confirm(replace(offer, private=options.is_private) if is_put else offer)

    return confirm if confirm is accept else ask
