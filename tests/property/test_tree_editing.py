"""An edited tree is the tree that the builder makes of the same files."""

import asyncio
import random
from itertools import pairwise

import pytest

from dds.content.block import Block, Built, Ref
from dds.content.builder import PostOrder, build_directory
from dds.content.nodes import ShardNode, parse_node
from dds.content.tree_editing import Folder, Subtree
from dds.primitives.cid import RAW, cid_of


class Blocks(dict):
    fetched = 0

    async def fetch(self, refs):
        self.fetched += len(refs)
        return [self[each.cid] for each in refs]

    def build(self, files):
        """`files`: bytes by path."""
        out, entries = PostOrder(lambda block, _: self.update({block.cid: block.data})), {}
        for name in {path[0] for path in files}:
            if (name,) in files:
                entries[name] = Built(out.emit(files[name,], RAW), len(files[name,]), 0)
            else:
                entries[name] = self.build({path[1:]: data for path, data in files.items() if path[0] == name})
        return build_directory(out, entries)


async def edited(blocks, root, put, remove):
    folder = await Folder.of(Subtree(blocks, Ref(root.cid, 0, root.tsize)))
    for path in remove:
        assert await folder.find(path) is not None
        await folder.remove(path)
    for path, data in put.items():
        await folder.put(path, Subtree(blocks, Ref(cid_of(data), 0, len(data))))
    built, pieces = await folder.build()
    assert sum(each.size_bytes if isinstance(each, Block) else each.ref.tsize for each in pieces) == built.tsize
    blocks.update({each.cid: each.data for each in pieces if isinstance(each, Block)})
    return built


def path_of(number):
    return b"posts", b"%0900d" % number  # 276 such names fit a basic directory


@pytest.mark.parametrize("seed", range(3))
def test_a_directory_is_sharded_and_unsharded_at_the_builders_size(seed):
    chosen, blocks = random.Random(seed), Blocks()
    files = {path_of(number): b"x" for number in range(274)}
    root, kinds = blocks.build(files), []
    for step in range(60):
        is_growing = len(files) < 277 if step % 10 else chosen.random() < 0.5
        remove = chosen.sample(sorted(files), chosen.randrange(1 if is_growing else 6))
        put = {path_of(chosen.randrange(10**6)): bytes(chosen.choice([0, 1, 200])) for _ in range(chosen.randrange(5))}
        put[chosen.choice([(b"a", b"b", b"c"), chosen.choice(sorted(files))])] = bytes(chosen.choice([1, 200]))
        files = {path: data for path, data in files.items() if path not in remove} | put
        root = asyncio.run(edited(blocks, root, put, remove))
        assert root == Blocks().build(files)
        posts = parse_node(root.cid, blocks[root.cid]).links[-1].cid
        kinds.append(isinstance(parse_node(posts, blocks[posts]), ShardNode))
    assert {(False, True), (True, False)} <= set(pairwise(kinds))


def test_only_the_way_to_a_change_is_read():
    blocks = Blocks()
    files = {(b"posts", b"%d" % number): b"x" for number in range(20_000)}
    added, gone = {(b"posts", b"new"): b"y"}, (b"posts", b"7")
    root = asyncio.run(edited(blocks, blocks.build(files), added, []))
    assert blocks.fetched <= 4
    del files[gone]
    assert asyncio.run(edited(blocks, root, {}, [gone])) == Blocks().build(files | added)
    assert blocks.fetched < 100  # of about 2,800 shards: enough to know that it stays sharded
