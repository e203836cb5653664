"""Lists of owners as servers, databases and spreadsheets export them."""

import json

import pytest

from dds.gateway.importing import survey
from dds.gateway.owner_lists import read_owner_list
from dds.primitives.errors import InputError
from dds.primitives.hashing import sha256
from tests.support.network.blossom_kit import Person

BLOB = sha256(b"blob").hex()
THUMB = sha256(b"thumb").hex()
KEY = Person("owner").key
ID = Person("an ID that is a valid key too").key
EVENT = {"id": ID, "pubkey": KEY, "kind": 24242, "tags": [["x", BLOB], ["p", ID], ["thumb", THUMB]], "content": ID}


@pytest.mark.parametrize(
    "text",
    [
        f"{KEY} {BLOB}.jpg\n\n{BLOB},{KEY}",
        f"Blob owners\n\nid;SHA-256;Owner Pubkey;thumb\n{ID};{BLOB};{KEY};{THUMB}",
        f'name,event_id,pubkey,hash\n"a, b",{ID},{KEY},{BLOB}',
        f" id | file | pubkey\n----+----\n \\x{ID} | \\x{BLOB} | \\x{KEY}\n(1 row)",
        f"{json.dumps(EVENT)}\n{json.dumps(['EVENT', 'all', EVENT])}",
        json.dumps([EVENT | {"kind": 1063}], indent=2),
        json.dumps([{"id": ID, "sha256": BLOB, "owners": [KEY]}, {"sha256": THUMB, "owners": []}]),
        json.dumps({BLOB: [KEY], THUMB: []}),
        json.dumps({"pubkey": KEY, "blobs": [{"id": ID, "sha256": BLOB}]}),
    ],
)
def test_only_the_owner_owns_the_blob(text):
    found = read_owner_list(text, {BLOB, THUMB})
    assert found.owners == {BLOB: [KEY]}
    assert f"{BLOB} belongs to the key {KEY}" in found.describe()[-1]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (f"\n{ID},{BLOB},{KEY}", "2 values"),
        (f"sha256,owner,uploader\n{BLOB},{KEY},{ID}", "2 values"),
        (f"name,id,pubkey,hash\na,b,{ID},{KEY},{BLOB}", "2 values"),
        (f"\n{BLOB},{THUMB},{KEY}", "several blobs"),
        (f"\n{BLOB},{'f' * 64}", "no Nostr key"),
        (f"\n{BLOB},npub1{'q' * 58}", "damaged"),
        ("{}\n" + json.dumps(EVENT)[:-9], "JSON"),
        ("{}\n" + json.dumps(EVENT | {"kind": 1984}), "no upload"),
        ("{}\n" + json.dumps(EVENT | {"tags": [["t", "delete"], ["x", BLOB]]}), "no upload"),
    ],
)
def test_a_doubtful_row_stops_the_import(text, problem):
    with pytest.raises(InputError, match=f"line 2 .*{problem}"):
        read_owner_list(text, {BLOB, THUMB})


@pytest.mark.parametrize("own", ["a", "b"])
def test_a_blob_is_told_from_the_metadata_beside_it(tmp_path, own):
    for ending in "ab":
        (tmp_path / f"{BLOB}.{ending}").write_bytes(b"blob" if ending == own else b"{}")
    (tmp_path / "owners").write_text(f"{BLOB},{KEY}")
    assert survey(tmp_path, tmp_path / "owners").blobs[BLOB].path.suffix == f".{own}"
