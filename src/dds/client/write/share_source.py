"""The source of a share: one subtree of private content, read from the network and encrypted with another key.

Its blocks are copied as they are, so names, modes and dates stay, and only what the subtree's root links to can get into the
copy. Source: docs/spec/private.md, "Shares".
"""

from __future__ import annotations

from dds.client.read.dag_host import Fetch
from dds.client.write.ciphertext import Ciphertext
from dds.client.write.loop_reads import Counts, LoopReads
from dds.content.block import Ref
from dds.content.builder import PostOrder, Sink, build_directory
from dds.content.private import Encrypting, entry_name
from dds.storage.trees.file_cache import FileCache
from dds.storage.trees.source_types import BuiltTree


class ShareSource(LoopReads):
    """The blocks of a put. `name`: of the subtree's root."""

    def __init__(self, root: Ref, fetch: Fetch, name: bytes, salt: bytes, key: bytes) -> None:
        super().__init__()
        self.counts = Counts()  # of the plaintext, in the last complete reading
        self._root, self._fetch, self._name, self._salt, self._key = root, fetch, name, salt, key

    def replay(self, sink: Sink) -> BuiltTree:
        out = PostOrder(sink)
        with FileCache(None) as cache:
            file = Ciphertext(self._key, cache, out)
            encrypting = Encrypting(self._key, file.write, file.defer)
            self.counts = self.subtree(self._root, self._fetch, PostOrder(encrypting.add).take)
            encrypting.finish(self._root.cid, self._name)
            built = file.finish()
        return BuiltTree(build_directory(out, {entry_name(self._salt): built}), 1, 1, 0, built.filesize)
