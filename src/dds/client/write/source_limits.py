"""Refuses a source that cannot be stored, from its sizes and before any of it is read.

Only the quote knows exactly what is new. So the check of space counts all that may be stored already as if it were, and leaves
the doubtful cases to the quote. Source: docs/manual/limits.md, "Large sources".
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dds.client.payment.space import SpaceCheck
from dds.client.results import PutOptions
from dds.client.write.dedup import OFF
from dds.client.write.preview import SMALL_PUT_BYTES_MAX
from dds.content.private import BLOCKS_MAX
from dds.content.reader import ENTRIES_MAX
from dds.primitives.errors import LimitError
from dds.primitives.text import printable
from dds.primitives.units import CHUNK_BYTES, GIB, human_bytes
from dds.runtime.tasks import in_stoppable_thread
from dds.storage.client_state.catalog import Catalog
from dds.storage.trees.redundancy import measure_redundancy
from dds.storage.trees.source_types import BuiltTree, SourceOptions

PRIVATE_BYTES_MAX: Final = BLOCKS_MAX * CHUNK_BYTES  # its directories and inner nodes need blocks too
HOLE_BYTES_MAX: Final = 64 * GIB  # a hole takes no space, but as long to read as data
SPLIT_HINT: Final = "store its folders separately, or leave the largest out with --exclude (in Python: exclude)"


def check_limits(path: Path, tree: BuiltTree, options: PutOptions) -> None:
    """Raises LimitError if the measured source is beyond what an object can hold."""
    entries = tree.files + tree.directories + tree.symlinks
    is_private = options.private or options.key_of is not None
    what, entries_max = ("a backup or private object", BLOCKS_MAX) if is_private else ("an object", ENTRIES_MAX)
    name = printable(str(path))
    if entries > entries_max:
        raise LimitError(f"{name} has {entries:,} entries, and {what} may have at most {entries_max:,}", hint=SPLIT_HINT)
    if is_private and tree.content_bytes >= PRIVATE_BYTES_MAX:
        size, limit = human_bytes(tree.content_bytes), human_bytes(PRIVATE_BYTES_MAX)
        raise LimitError(
            f"{name} has {size}, and {what} must be smaller than {limit}",
            hint=f"{SPLIT_HINT}; a sparse file counts with its full size",
        )


async def check_space(path: Path, size_bytes: int, options: PutOptions, catalog: Catalog, space: SpaceCheck) -> None:
    """Raises NoSpace if the network cannot hold even the least that the put may have to store."""
    if size_bytes <= SMALL_PUT_BYTES_MAX or await space.refusal(size_bytes) is None:
        return
    new_bytes = size_bytes
    if options.dedup != OFF and not options.sealed and options.ack == "all":  # any other quote counts all of the source
        new_bytes -= await in_stoppable_thread(_reusable_bytes_max, path, options, catalog)
    if new_bytes > 0 and (refusal := await space.refusal(new_bytes)) is not None:
        raise refusal


def _reusable_bytes_max(path: Path, options: PutOptions, catalog: Catalog) -> int:
    """A new home lists objects whose blocks it does not know yet, and an unfinished or removed one has only blocks."""
    stored_bytes = max(catalog.listed_bytes(), catalog.known_bytes())
    if not stored_bytes or (options.previous or options.follows) is None:
        return stored_bytes
    found = measure_redundancy(path, SourceOptions.of(options))
    return stored_bytes + found.copy_bytes + min(found.hole_bytes, HOLE_BYTES_MAX)
