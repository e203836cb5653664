"""Names the log of posts, and decides from the home alone whether a put should consider it. Most puts need no more of this
package, so it imports little. Source: docs/spec/log.md, "Posts".
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from stat import S_ISREG
from typing import Final

from dds.client.results import PutOptions
from dds.content.anchors import anchor_bytes
from dds.primitives.cid import CID
from dds.primitives.units import MIB
from dds.protocol.references import Role
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import Home
from dds.wire.log import POST_BYTES_MAX

LABEL: Final = "posts"
ANCHOR_NAME: Final = "posts.log"
ROOM_BYTES: Final = MIB  # about 300 posts of 2 KB, which then share one segment
GROUPED_BYTES_MAX: Final = MIB
GROUP_BYTES: Final = 8 * MIB  # a group closes with the file that reaches this, so it fits one stripe of 10+6
OTHER_PUTS: Final = 2  # this many small puts within BUSY_MS make the anchor worth its price
BUSY_MS: Final = 3_600_000
LOOKED_AT_MAX: Final = 16  # the newest objects that are considered
ABANDONED: Final = "another home removed it from the append log, its holders refuse it, or its put never finished"


def noted_anchor(catalog: Catalog) -> CID | None:
    anchors = catalog.referred(Role.ANCHOR, ANCHOR_NAME)
    return next((note.cid for note in anchors if note.size_bytes == anchor_bytes(ROOM_BYTES)), None)


def cut_short(catalog: Catalog) -> set[CID]:
    """The posts whose bytes were also put in segments, for a shorter term. Packing gives those the post's date."""
    ends = ((row, catalog.terms.end(row.cid)) for row in catalog.posts.in_segments())
    return {row.cid for row, end in ends if end is not None and end.ends_ms < row.ends_ms}


def may_share(options: PutOptions) -> bool:
    """Whether the put can share a segment with any other post."""
    has_own_terms = options.term or options.sealed or options.until_ms_min or options.dedup == "off"
    has_own_terms = has_own_terms or options.price_max is not None  # it would hold up the packing of all
    return options.log is not False and options.class_name == "auto" and not has_own_terms


def groupable_bytes(source: object, options: PutOptions) -> int:
    """The size of a file that is too large for the log, but may share a pack with concurrent puts; otherwise 0."""
    is_plain = options.ack == "all" and not (options.avoid or options.previous or options.version_name)
    with suppress(OSError, ValueError):  # reading it will report the error
        if isinstance(source, Path) and is_plain and may_share(options) and S_ISREG((found := source.stat()).st_mode):
            return found.st_size if POST_BYTES_MAX < found.st_size <= GROUPED_BYTES_MAX else 0
    return 0


def wants_anchor(catalog: Catalog, home: Home, options: PutOptions, now_ms: int) -> bool:
    """Whether the put would store or extend the anchor."""
    if options.log or options.more_small >= OTHER_PUTS:
        return True
    wanted = OTHER_PUTS - options.more_small
    small = (size for size, put_ms in _newest(catalog, home, options) if size <= POST_BYTES_MAX and put_ms > now_ms - BUSY_MS)
    return len(list(islice(small, wanted))) == wanted


def _newest(catalog: Catalog, home: Home, options: PutOptions) -> Iterator[tuple[int, int]]:
    """The sizes and times of the latest puts. In a busy home the first query suffices."""
    yield from ((each.size_bytes, each.put_ms) for each in catalog.posts.unpacked(LOOKED_AT_MAX))
    listed = catalog.contents(limit=LOOKED_AT_MAX)
    yield from ((each.size_bytes, each.put_ms) for each in listed if each.role in (Role.PUT, Role.UPLOAD))
    if options.ack == "local":  # the catalog has the daemon's puts only once they are sent
        from dds.storage.node_state.origin_jobs import held_puts

        yield from ((each.size_bytes, each.created_ms) for each in held_puts(home.node.origin_dir, LOOKED_AT_MAX))
