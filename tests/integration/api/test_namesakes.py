"""Folders that only share a name are not versions of each other, and the name never picks between their keys."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from dds import InputError
from dds.apps.cli.main import run
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import Home


@pytest.fixture
def dds(world, tmp_path, capsys, monkeypatch):
    def command(*words, status=0):
        words += ("--class", "custom", "-k", "1", "-m", "2") if words[0] in ("put", "publish") else ()
        assert run(["--home", str(world.reader.parent / "owner"), *words]) == status
        return [text.strip() for text in capsys.readouterr()]

    monkeypatch.chdir(tmp_path)
    return command


def folder(path, text):
    Path(path).mkdir(parents=True, exist_ok=True)
    Path(path, "file").write_text(text)
    return path


def key(link):
    return link.split("#")[1]


def test_each_folder_keeps_its_own_key_and_versions(world, dds):
    smith = world.put(folder("smith/export", "1"), private=True)
    jones, said = dds("put", "--private", folder("jones/export", "2"))
    assert "still stored" not in said
    updated, said = dds("put", folder("jones/../smith/export/", "3"), "--key-of", "export")
    assert key(updated) == key(smith) != key(jones)
    assert "an older version" in said and f"rm {smith.split('#')[0]}" in said
    for words in (("put", folder("new/export", "4"), "--key-of"), ("key", "link"), ("rm", "--yes")):
        said = dds(*words, "export", status=2)[1]
        assert "smith/export" in said and "jones/export" in said
    dds("put", "smith/export", "jones/export", "--key-of", "export", status=2)
    assert dds("key", "link", "jones/export")[0] == jones
    assert key(dds("put", "new/export", "--key-of", "jones/export")[0]) == key(jones)
    for call in (lambda: world.put("smith/export", key_of="export"), lambda: world.owner.remove("export")):
        with pytest.raises(InputError):
            call()


def test_a_name_means_the_newest_key_of_its_only_folder_also_after_a_move(dds):
    _, newest = (dds("put", "--private", folder("album", text))[0] for text in "12")
    assert dds("key", "link", "album")[0] == newest
    moved, said = dds("put", folder("moved/album", "3"), "--key-of", "album")
    assert key(moved) == key(newest) and "using the key of" in said


def test_a_version_that_is_another_folders_only_copy_is_not_offered_for_removal(dds):
    dds("put", folder("a/notes", "the same"), folder("b/notes", "the same"))
    assert "dds rm" not in dds("put", folder("a/notes", "changed"))[1]


def test_objects_without_a_recorded_source_give_their_key_only_if_they_agree(world, dds):
    def put_as_an_earlier_release(text, *words):
        link = dds("put", folder("diary", text), *words)[0]
        with Catalog(Home.open(world.reader.parent / "owner").catalog_file) as catalog:
            catalog.database.execute("DELETE FROM versions WHERE cid = ?", (catalog.newest_named("diary").cid,))
        return link

    first = put_as_an_earlier_release("1", "--private")
    put_as_an_earlier_release("2", "--key-of", "diary")
    third, said = dds("put", folder("diary", "3"), "--key-of", "diary")
    assert key(third) == key(first) and "2 other objects named diary" in said and "dds rm" not in said
    put_as_an_earlier_release("4", "--private")
    assert "4 objects are named diary" in dds("put", "diary", "--key-of", "diary", status=2)[1]


def test_a_removal_tells_a_site_from_an_object_of_its_name(world, dds):
    address = dds("publish", folder("public", "page"), "--name", "blog")[0]
    drafts = dds("put", folder("blog", "drafts"))[0]
    assert "a site and of an object" in dds("rm", "blog", "--yes", "--force", status=2)[1]
    dds("rm", address, "--yes", "--force")
    assert [row.content for row in world.owner.list() if "blog" in row.name] == [drafts]


@pytest.mark.parametrize("how", ["--private", "--public"])
def test_get_takes_a_name_for_the_newest_version_of_one_folder(dds, how):
    for text in "12":
        dds("put", how, folder(name := f"photos{how}", text + how))
    assert "using the newest" in dds("get", f"{name}/file")[1] and Path("file").read_text() == "2" + how
    assert "file" in dds("ls", name)[0]
    dds("put", how, folder(f"other/{name}", "3" + how))
    assert "3 objects are named" in dds("get", f"{name}/file", "-o", "out", status=2)[1]


def test_get_works_on_a_drive_without_inodes_or_hard_links(dds, monkeypatch):
    def link(*_, **__):
        raise OSError(errno.ENOTSUP, "not supported")

    content, real = dds("put", folder("drive", "exFAT"))[0], os.statvfs(".")
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((*real[:5], 1, 0, 0, *real[8:])))
    monkeypatch.setattr(os, "link", link)
    dds("get", f"{content}/file")
    assert Path("file").read_text() == "exFAT"


def test_a_second_private_put_of_a_folder_names_the_cheaper_way(dds):
    said = [dds("put", "--private", folder(*each))[1] for each in (("mail", "m1"), ("mail", "m2"), ("x/mail", "m3"))]
    assert ["add --key-of" in each for each in said] == [False, True, False]


@pytest.mark.parametrize("how", ["--private", "--public"])
def test_a_folder_is_put_and_read_from_inside(dds, monkeypatch, how):
    monkeypatch.chdir(folder(name := f"inside{how}", "first" + how))
    dds("put", ".", how)
    dds("put", folder(".", "second" + how), how)
    assert f"using the newest version of {name}," in dds("get", "file", "-o", "../out")[1]
    assert Path("../out").read_text() == "second" + how
    assert "not a ContentID" in dds("get", "bafymistyped", status=2)[1]
