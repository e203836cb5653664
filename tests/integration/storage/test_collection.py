"""Whatever their names, the items of `dds get --all` stay in its directory, and none replaces another."""

import json
import os
import tempfile
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dds.content.names import check_name, check_windows_name
from dds.primitives.errors import InputError
from dds.storage.trees.collection import Collection, signature_of
from dds.storage.trees.portable_names import NAME_BYTES_MAX, folded, safe_name

AWKWARD = ["", ".", "..", "%", "%2E", "a", "A", "a~2", "a/b", "é", "e\u0301", "\0", "\udc80", "nul.txt", "c:", "ü" * 300]
NAMES = st.lists(st.sampled_from(AWKWARD), min_size=1, max_size=3)


def run(root, items, *, ignores_case=False, make=lambda part, data: part.write_bytes(data)):
    """`items`: names and bytes. Returns their paths."""
    paths = []
    with closing(Collection(root)) as collection:
        collection._ignores_case = ignores_case
        for names, data in items:
            paths.append(path := collection.place(["items", *names]))
            if (part := collection.begin(path, data.hex(), {"data": data.hex()})) is not None:
                make(part, data)
                collection.end(path, data.hex(), {"data": data.hex()}, part, signature_of(part), is_whole=True)
        collection.set_aside_the_rest()
        collection.write_index({"version": 1})
    return paths


@settings(max_examples=40, deadline=None)
@given(st.lists(st.lists(NAMES, max_size=8), min_size=2, max_size=2), st.booleans())
def test_two_runs_lose_nothing_and_list_everything(runs, ignores_case):
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory, "out")
        everything = set()
        for number, wanted in enumerate(runs):
            items = [(names, bytes([number, at])) for at, names in enumerate(wanted)]
            paths = run(root, items, ignores_case=ignores_case)
            assert [(root / path).read_bytes() for path in paths] == [data for _, data in items]
            assert not ignores_case or len({*map(folded, paths)}) == len(paths)
            everything |= {data for _, data in items}
        rows = json.loads((root / "index.json").read_text())["files"]
        assert all((root / each["path"]).read_bytes().hex() == each["data"] for each in rows)
        assert {bytes.fromhex(each["data"]) for each in rows} == everything
        assert {each["path"] for each in rows if "state" not in each} == set(paths)
        assert os.listdir(directory) == ["out"]


@given(st.one_of(st.text(), st.sampled_from(AWKWARD)), st.integers(1, 3))
def test_a_name_is_valid_on_every_system(text, number):
    name = safe_name(text, number, for_windows=True).encode()
    check_name(name)
    check_windows_name(name)
    assert len(name) <= NAME_BYTES_MAX


def test_a_link_of_an_earlier_run_is_never_followed(tmp_path):
    (outside := tmp_path / "outside").mkdir()
    run(root := tmp_path / "out", [(["a"], b"link")], make=lambda part, _: part.symlink_to(outside))
    assert run(root, [(["a", "b"], b"file")]) == ["items/a/b"]
    assert not os.listdir(outside) and (root / "earlier/2/items/a").is_symlink()


def test_one_run_at_a_time(tmp_path):
    with closing(Collection(tmp_path)), pytest.raises(InputError, match="another"):
        Collection(tmp_path)
