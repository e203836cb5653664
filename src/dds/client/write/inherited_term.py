"""Tells a preview that its content is stored for longer already. earlier_copy.py decides what the put then does."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import BinaryIO

from dds.client.payment.put_terms import PutTerms
from dds.client.results import PutOptions
from dds.client.write.class_choice import Explanation
from dds.erasure.geometry import class_geometry
from dds.primitives.money import short_tokens
from dds.protocol.quote import segments_of
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.trees.source import compute_cid
from dds.storage.trees.source_types import SourceOptions


def inherited_term_notes(
    catalog: Catalog, source: Path | BinaryIO, options: PutOptions, found: Explanation, terms: PutTerms
) -> list[str]:
    """Reads the source only if an object of its size ends later than the put would."""
    if not isinstance(source, Path) or options.private or options.key_of is not None:
        return []
    longer = catalog.terms.ending_after(terms.until_ms + terms.params.epoch_ms, found.content_bytes)
    if not longer or not (ends_ms := longer.get(compute_cid(source, SourceOptions.of(options)))):
        return []
    segments = list(segments_of(class_geometry(options.class_name, options.k, options.m), found.packed_bytes))
    inherited = replace(terms, epochs=terms.params.epoch_of(ends_ms) - terms.epoch)
    cost = inherited.cost(segments, terms.price, sealed=options.sealed).total
    return [
        f"it is already stored until {date_text(ends_ms)}, and keeps that date; if the put stores a new copy, a second quote "
        f"asks for about {short_tokens(cost, up=True)}"
    ]
