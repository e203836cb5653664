"""Backups from Python and the command line, on real nodes without a ledger."""

import json
import os
import shlex
import subprocess

import pytest

from dds import InputError
from dds.apps.cli.main import run
from tests.support.network.node_sites import UNPAID_DDS

SMALL = "--class", "custom", "-k", "1", "-m", "2"
WITHOUT_ROOTS_POWER = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.geteuid() == 0 else []

pytestmark = pytest.mark.usefixtures("key_backup")


@pytest.fixture
def home(world):
    return str(world.reader.parent / "owner")


def folder(path):
    (path / "sub").mkdir(parents=True)
    for name in ("a", "b", "sub/c"):
        (path / name).write_text(f"{path.name} {name}")
    return path


def test_what_cannot_be_read_is_named_and_holds_the_last_complete_version(world, home, tmp_path, capsys):
    source = folder(tmp_path / "guarded")

    def backup(*words):
        command = [
            *WITHOUT_ROOTS_POWER,
            *UNPAID_DDS,
            "backup",
            source,
            "--home",
            home,
            "--json",
            *words,
        ]
        done = subprocess.run(command, capture_output=True, check=False)
        assert done.stdout, done.stderr
        return done.returncode, json.loads(done.stdout)

    world.owner.put(b"first", name="first", class_name="custom", k=1, m=2)
    assert run(["catalog", "sync", "--home", home]) == 0  # without a ledger, only this process can store the catalog's anchor
    os.mkfifo(source / "pipe")
    status, complete = backup("--keep-last", "1", *SMALL)
    assert status == 0 and "1 special file" in str(complete["notes"]) and complete["files"] == 3
    (source / "closed").mkdir(mode=0)
    (source / "b").chmod(0)
    (source / "sub").chmod(0o400)
    status, partial = backup()
    assert status == 1 and sorted(partial["unreadable"]) == ["b", "closed", "sub"]
    assert partial["versions"] == 2 and [each["code"] for each in partial["alerts"]] == ["backup-suspicious"]
    assert world.owner.read(f"{partial['link']}/a") == b"guarded a"
    assert run(["backup", str(source), "--accept", "--home", home]) == 0
    (alert,) = backup("--exclude", "*.tmp")[1]["alerts"]
    assert alert["code"] == "backup-partial" and "b, closed, sub" in alert["found"]
    assert "b, closed, sub" in next(iter(world.owner.versions("guarded"))).partial
    capsys.readouterr()
    assert run(["get", "guarded", "-o", str(tmp_path / "out"), "--home", home]) == 0
    assert "is partial: 3 entries could not be stored: b, closed, sub" in capsys.readouterr().err
    _, *words = shlex.split(alert["todo"].partition("dds backup ")[2])
    status, excluded = backup(*words)
    assert "*.tmp" in words and status == 0 and not excluded["alerts"] and not excluded["partial"]


def test_python_repeats_the_options_and_holds_the_version_before_a_loss(world, tmp_path):
    source, client = folder(tmp_path / "notes"), world.owner
    (tmp_path / "excludes").write_text("*.log")
    options = {"exclude": ["*.tmp"], "exclude_file": tmp_path / "excludes", "exclude_caches": True, "one_file_system": True}
    first = client.backup(source, keep_last=1, **options, class_name="custom", k=1, m=2)
    for name in ("draft.tmp", "build.log"):
        (source / name).write_text("left out")
    second = client.backup(source)
    assert (second.name, second.removed, second.doubt) == ("notes", [first.stored.content], None)
    assert [each.name for each in client.ls(second.stored.link)] == ["a", "b", "sub"]
    for name in ("a", "b", "sub/c"):
        (source / name).unlink()
    for wrong in ({}, {"keep": 1}, {"keep_daily": "x", "allow_empty": True}, {"term": 5, "allow_empty": True}):
        with pytest.raises(InputError):
            client.backup(source, **wrong)
    with pytest.raises(InputError, match="exclude_file must be a path"):
        client.backup(source, exclude_file=5)
    empty = client.backup(source, allow_empty=True)
    assert "shrunk" in empty.doubt and empty.versions == 2 and "--accept" in empty.warnings[-1]
    assert client.accept_backup(source) == 1
    client.end_backup("notes")
    last = client.backup(source)
    assert not last.is_new and last.removed == [second.stored.content]


def test_a_folder_that_fails_does_not_stop_the_others(home, tmp_path, capsys):
    words = [str(tmp_path / "missing"), str(folder(tmp_path / "present")), *SMALL, "--home", home]
    assert run(["backup", *words]) == 2
    stored, said = capsys.readouterr()
    assert stored.startswith("baf") and "#" not in stored + said
    assert "missing was not backed up" in said
    for wrong in (("--keep-last", "0"), ("--keep-within", "2w"), ("--name", "both"), ("--accept", "--dry-run")):
        assert run(["backup", *words, *wrong]) == 2
        assert not capsys.readouterr().out
    assert run(["backup", "unknown", "--ended", "--home", home]) == 3
