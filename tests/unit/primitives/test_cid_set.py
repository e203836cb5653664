from dds.primitives import cid_set
from dds.primitives.cid import cid_of


def test_packed_members_are_found_and_nothing_else(monkeypatch):
    monkeypatch.setattr(cid_set, "PLAIN_MAX", 10)
    cids = [cid_of(b"%d" % number) for number in range(4000)]
    found = cid_set.CIDSet()
    for each in [*cids[::2], b"a" * 36, b"b" * 34 + b"aa"]:
        found.add(each)
    assert [each for each in cids if each in found] == cids[::2]
    found.add(b"c" * 16 + b"aa" + b"c" * 16 + b"aa")
    assert b"b" * 16 + b"aa" + b"c" * 16 + b"aa" not in found  # it straddles two members
