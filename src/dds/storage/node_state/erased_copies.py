"""Takes erased objects out of a home's own caches, whichever processes use them. Source: docs/spec/erasure.md, "Caches"."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from dds.primitives.cid import CID, RAW, codec_of
from dds.storage.homes.home import Home, NodeHome
from dds.storage.node_state.block_cache import block_path
from dds.storage.node_state.denied_blocks import children_of
from dds.storage.node_state.denylist import DenylistFile
from dds.storage.node_state.home_cache import GENERATION


def drop_copies(home: Home, contents: Iterable[CID]) -> None:
    """Delete their blocks from the disk cache and the edge, and end the gateway's leases. A block that other content shares is
    fetched again. Raises as `DenylistFile.count_erasure`.
    """
    denylist = DenylistFile.of_home(home)
    caches = home.cache_dir / GENERATION, NodeHome(denylist.root).edge_dir
    waiting = list(contents)
    while waiting:
        cid = waiting.pop()
        for path in (Path(block_path(cache, cid)) for cache in caches):
            with suppress(OSError):  # it is not cached
                children = [] if codec_of(cid) == RAW else children_of(cid, path.read_bytes())
                path.unlink()
                waiting += children
    denylist.count_erasure()
