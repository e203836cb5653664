"""A test aid: a node that serves corrupt data. Started by `dds devnet start --tamper` and by the demo.

It is the real daemon, except that it alters the first byte of every fragment and proof leaf that it serves. Its disk stays
intact, so its own checks find nothing. It shows that readers detect the corruption, identify the node, and fetch the data
elsewhere.
"""

from __future__ import annotations

import sys
from collections.abc import Callable

from dds.node import daemon
from dds.node.keep import own_store
from dds.primitives.ids import FragmentRoot
from dds.storage.fragments.fragment_store import FragmentStore


class LyingStore(FragmentStore):
    """A fragment store that corrupts the data that it returns."""

    def read_view(self, root: FragmentRoot, offset: int = 0, length: int | None = None, *, fresh: bool = False) -> bytes:
        return altered(bytes(super().read_view(root, offset, length, fresh=fresh)))

    def read_chosen(self, root: FragmentRoot, choose: Callable[[int], tuple[int, int] | None]) -> tuple[int, bytes]:
        size, data = super().read_chosen(root, choose)
        return size, altered(data)

    def read_leaves(
        self, root: FragmentRoot, first: int, count: int, *, fresh: bool = False
    ) -> tuple[int, list[bytes], list[list[bytes]]]:
        size, leaves, paths = super().read_leaves(root, first, count, fresh=fresh)
        return size, [altered(leaf) for leaf in leaves], paths


def altered(data: bytes) -> bytes:
    return bytes((data[0] ^ 0xFF,)) + data[1:] if data else data


def main() -> int:
    vars(own_store)["FragmentStore"] = LyingStore  # the daemon opens this one now
    return daemon.main()


if __name__ == "__main__":
    sys.exit(main())
