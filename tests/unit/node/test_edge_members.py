"""An edge tells the cached blocks of a content from those of others."""

from __future__ import annotations

import json

from dds.node.edge.members import EXPANDED_MAX, Members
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
    assert members.among(root, [root, inner, absent]) == {root, inner}
    assert not members.among(root, [leaf]), "the block that links to it is not cached"
    cache[inner] = inner_block
    assert members.among(root, [leaf, foreign]) == {leaf}
    assert members.among(leaf, [leaf, foreign]) == {leaf}


def test_a_reader_that_descends_into_a_wide_object_finds_its_blocks_at_once() -> None:
    leaves = [cid_of(str(number).encode()) for number in range(5 * EXPANDED_MAX)]
    inner = [cid_of(linking_to(leaf), DAG_CBOR) for leaf in leaves]
    root_block = json.dumps([{"/": cid_text(each)} for each in inner]).encode()
    root = cid_of(root_block, DAG_CBOR)
    members = Members({root: root_block, inner[-1]: linking_to(leaves[-1])}.get)
    for cid in inner[-1], leaves[-1]:
        assert members.among(root, [cid]) == {cid}
