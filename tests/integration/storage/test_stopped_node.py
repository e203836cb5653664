"""A stopped node's files are read as they are, wherever they were copied to, and nothing is written to them."""

import shutil
from contextlib import closing
from itertools import count

import pytest

from dds.primitives.errors import InputError
from dds.storage.fragments.image import build_image
from dds.storage.node_state.head_store import HeadStore
from dds.storage.node_state.stopped_node import StoppedNode, find_nodes
from tests.e2e.test_way_out import checksums
from tests.integration.storage.test_store_disks import LATER, ON_FIRST, ON_SECOND, PACKED, keep, move, two_disks
from tests.support.storage.store_kit import open_store, raw_of, segment_of

ALL = [PACKED, ON_FIRST, ON_SECOND]


@pytest.fixture
def read(tmp_path):
    """Returns those of `wanted` that the node at these paths has, and its warnings."""
    numbers = count()

    def read(*paths, wanted=ALL):
        before = checksums([*paths])
        (files,) = find_nodes(paths)
        with closing(StoppedNode(files, tmp_path / f"scratch-{next(numbers)}")) as node:
            roots = {data: build_image(data).root for data in wanted if node.store is not None}
            found = [node.store.read(root) for data, root in roots.items() if node.store.has_intact(root, len(data))]
        assert checksums([*paths]) == before
        return found, " ".join(node.warnings)

    return read


def test_disks_are_found_by_their_links_or_where_the_user_names_them(tmp_path, read):
    files = two_disks(old := tmp_path / "old")
    assert read(old) == read(files.root) == read(files.store_dir) == (ALL, "")
    move(files, old / "new")
    copy = old.rename(tmp_path / "copy")  # its links now lead nowhere
    assert read(copy / "node", copy / "new", copy / "second") == (ALL, "")
    found, warnings = read(copy / "node", copy / "new")
    assert found == [PACKED, ON_FIRST] and "a disk of" in warnings
    found, warnings = read(copy / "new", copy / "second")
    assert found == ALL and "no heads or logs" in warnings
    assert read(copy / "node", copy / "second")[0] == [PACKED, ON_SECOND]  # through the journal's copy
    assert read(copy / "node")[0] == []


@pytest.mark.parametrize("index", ["behind", "ahead", "missing", "damaged"])
def test_the_journal_decides_whatever_the_index_is(tmp_path, read, index):
    files = two_disks(tmp_path)
    early = shutil.copytree(files.store_dir, tmp_path / "early", symlinks=True)
    with open_store(files.store_dir) as store:
        keep(store, LATER[:500])
    with max((files.store_dir / "packs").iterdir()).open("ab") as pack:
        pack.write(b"a torn tail")
    file = files.store_dir / "index.db"
    if index == "ahead":
        shutil.rmtree(files.store_dir / "packs")
        shutil.copytree(early / "packs", files.store_dir / "packs")
    elif index == "missing":
        file.unlink()
    else:
        raw = (early / "index.db").read_bytes()
        file.write_bytes(raw if index == "behind" else raw[:4096] + b"\xff" * (len(raw) - 4096))
    assert read(files.root, wanted=[*ALL, LATER[:500]]) == (ALL + [LATER[:500]] * (index != "ahead"), "")


def test_a_damaged_file_of_heads_hides_no_fragment(tmp_path, read):
    files = two_disks(tmp_path)
    with closing(HeadStore(files.root)) as heads:
        heads.schedule(bytes(32), 0)
    file = files.root / "heads.sqlite"
    file.write_bytes(file.read_bytes().replace(b"CREATE TABLE heads", b"CREATE \xb3ABLE heads"))
    found, warnings = read(files.root)
    assert found == ALL and "heads.sqlite is left out" in warnings


def test_a_share_in_the_trash_is_served_while_the_node_has_the_lock(tmp_path):
    files = two_disks(tmp_path)
    encoding = segment_of([ON_FIRST])
    with open_store(files.store_dir) as store:
        store.release(encoding.segment_id, 0)
        with closing(StoppedNode(*find_nodes([files.root]), tmp_path / "scratch")) as node:
            assert node.store.encodings(encoding.segment_id) == [(raw_of(encoding), [0])]
            assert node.store.read(build_image(ON_FIRST).root) == ON_FIRST


def test_a_store_of_a_newer_release_is_left_out_and_other_directories_are_refused(tmp_path, read):
    files = two_disks(tmp_path)
    (files.store_dir / "FORMAT").write_text("dds fragment store, format 9\n")
    found, warnings = read(files.root)
    assert not found and "is left out" in warnings
    for path in tmp_path / "new", tmp_path / "absent", files.key_file:
        with pytest.raises(InputError, match=path.name):
            find_nodes([files.root, path])
