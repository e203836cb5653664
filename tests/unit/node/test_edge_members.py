"""An edge tells the cached blocks of a content from those of others."""

from __future__ import annotations

import json

from dds.node.edge.members import Members
from dds.primitives.cid import CID, DAG_CBOR, cid_of, cid_text


def linking_to(cid: CID) -> bytes:
    return json.dumps({"link": {"/": cid_text(cid)}}).encode()


def test_only_blocks_that_the_root_leads_to_belong_to_it() -> None:
    leaf, foreign, absent = (cid_of(data) for data in (b"leaf", b"foreign", b"absent"))
    inner_block = linking_to(leaf)
    root_block = linking_to(inner := cid_of(inner_block, DAG_CBOR))
    root = cid_of(root_block, DAG_CBOR)
    cache = {root: root_block, leaf: b"leaf", foreign: b"foreign"}
    members = Members(cache.get)
    assert members.belong(root, [root, inner, absent])
    assert not members.belong(root, [leaf]), "the block that links to it is not cached"
    cache[inner] = inner_block
    assert members.belong(root, [leaf])
    assert not members.belong(root, [leaf, foreign])
