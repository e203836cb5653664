"""./x is always the local path, and a bare word with two meanings is refused, by the commands and in Python alike."""

from __future__ import annotations

import json
import os
import re
import shutil
from pathlib import Path

import pytest

from dds import InputError
from tests.integration.api.test_namesakes import dds, folder

__all__ = ["dds"]

COMMANDS = (
    "get {} -o -",
    "ls {}",
    "export {} -o -",
    "share {} --yes",
    "versions {}",
    "stat {}",
    "list {}",
    "list --removed {}",
    "rm {} --yes",
    "rm {} --erase --yes",
    "restore {} --yes",
    "renew {} --yes",
    "audit {}",
    "repair {}",
    "repair explain {}",
    "recover {}",
    "index {}",
    "endow {} 1",
    "key link {}",
    "tier move {} --to hot",
    "gateway refuse {}",
    "put . --key-of {}",
    "backup {} --accept",
    "backup {} --ended",
    "share --list {}",
)


def text_of(dds, name, *words):
    out = Path(dds("get", f"{name}/file", *words, "--force", "-o", "/".join([str(Path.home()), "out"]))[0])
    return out.read_text()


def labels(said):
    return re.findall(r"[\w-]+@[0-9a-f]{6}", said)


@pytest.fixture(autouse=True)
def user_home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))


def test_a_word_with_two_meanings_is_refused_everywhere(world, dds, tmp_path, monkeypatch):
    dds("put", "--private", folder("pics", "passport"))
    dds("put", Path(folder("club/pics", "team")).parent.name)
    monkeypatch.chdir("club")
    for command in COMMANDS:
        said = dds(*command.format("pics").split(), status=2)[1]
        assert "is stored as club/pics" in said and "./pics for the local path" in said, command
    options = {"remove": {"all_versions": True}} | {call: {"at": "now"} for call in ("get", "ls", "stat", "link")}
    for call in ("get", "ls", "share", "versions", "changes", "stat", "list", "removed", "remove", "restore", "renew", "link"):
        with pytest.raises(InputError, match="is a stored name, and also a local path"):
            list(getattr(world.owner, call)("pics", **options.get(call, {})))

    assert text_of(dds, labels(said)[0]) == text_of(dds, "pics@") == "passport"
    for spelling, text in {
        "./pics": "team",
        f"{tmp_path}/club/pics": "team",
        "../pics": "passport",
        "~/pics": "passport",
    }.items():
        assert text_of(dds, spelling) == world.owner.read(f"{spelling}/file", at="now").decode() == text
    assert world.owner.read(world.owner.share("./pics").link + "/file") == b"team"
    assert "pics" in dds("ls", ".")[0]
    assert "is a part of club" in dds("renew", "./pics", status=2)[1]
    assert "cannot be removed from a version" in dds("rm", "./pics", "--yes", status=2)[1]
    with pytest.raises(InputError):  # a visitor's text cannot leave the name that a program puts before it
        world.owner.read("pics/../../pics/file", at="now")


def test_a_visitors_text_reaches_no_name_and_shows_none(world, dds):
    def refusal(call, text):
        with pytest.raises(InputError) as refused:
            list(getattr(world.owner, call)(text))
        return f"{refused.value.message}; {refused.value.hint}"

    texts = "invoices", "invoices/file", "./invoices", f"{Path.cwd()}/invoices/file", "~/invoices", "invoices@", "draft/file"
    calls = "read", "open", "get", "ls", "export_car", "stat", "audit", "link"
    before = [refusal(call, text) for call in calls for text in texts]
    dds("put", folder("invoices", "customer,amount"))
    dds("publish", folder("site", "soon"), "--name", "draft", "--yes")
    assert [refusal(call, text) for call in calls for text in texts] == before
    assert [each for each in before if 'pass at="now"' not in each] == []
    assert world.owner.read("draft/file", at="now") == world.owner.read(world.owner.resolve("draft") + "/file") == b"soon"


def test_a_local_path_never_selects_a_namesake(world, dds, monkeypatch):
    dds("put", folder("old/notes", "stored"))
    folder("notes", "restored or unrelated")
    for command in ("get", "ls", "versions", "share", "rm", "restore", "renew"):
        said = dds(command, "./notes", status=2)[1]
        assert "has stored nothing from" in said and "under that name, give notes" in said
    dds("get", "notes", "-o", "notes", "--force")
    assert Path("notes/file").read_text() == "stored"

    monkeypatch.chdir("old")
    dds("get", "notes", "-o", "notes", "--force")
    shutil.rmtree("notes")
    assert text_of(dds, "./notes") == "stored"
    dds("rm", "./notes", "--yes")
    assert "was removed" in dds("get", "./notes", status=2)[1]


def test_a_path_is_found_through_symbolic_links(dds):
    Path("short").symlink_to(folder("disk/long", "1"))
    dds("put", "short")
    assert text_of(dds, "./short") == text_of(dds, "./disk/long") == "1"
    Path("short").unlink()
    Path("short").symlink_to(folder("disk/next", "2"))
    assert text_of(dds, "./short") == "1"
    dds("put", "short")
    assert text_of(dds, "./short") == "2" and "stored nothing" in dds("ls", "./disk/long", status=2)[1]


def test_the_sources_of_one_history_stay_apart(world, dds, monkeypatch):
    for path, text in (("a/docs", "a1"), ("a/docs", "a2"), ("b/docs", "b1")):
        dds("put", folder(path, text), "--name", "docs")
    rows = json.loads(dds("--json", "versions", "docs")[0])["versions"]
    assert [Path(each["source"]).parent.name for each in rows] == ["b", "a", "a"]
    assert rows[1]["source_label"] in dds("versions", "docs")[0]
    assert [text_of(dds, each) for each in ("docs", "a/docs", "./b/docs", rows[1]["source_label"])] == ["b1", "a2", "b1", "a2"]
    assert len(world.owner.versions("./a/docs")) == 2 and "b/docs" in dds("ls", "docs")[1]
    for words in (("share", "docs"), ("rm", "docs", "--all-versions"), ("rm", "docs", "--at", "now")):
        assert "has versions from 2 sources" in dds(*words, "--yes", status=2)[1]

    monkeypatch.chdir("a")
    assert "./docs for" in dds("get", "docs", "-o", "docs", "--force", status=2)[1]
    assert text_of(dds, "docs", "--at", rows[0]["time"]) == "b1"
    dds("rm", "./docs", "--all-versions", "--yes")
    assert [each.content for each in world.owner.versions("docs")] == [rows[0]["content"]]


@pytest.mark.parametrize(("name", "later"), [("stopped", []), ("continued", ["b2"])])
def test_removing_a_source_takes_no_version_from_another(world, dds, name, later):
    for path, text in (("a", "a1"), ("a", "both"), *(("b", each) for each in ("both", *later))):
        dds("put", folder(f"{name}/{path}", name + text), "--name", name)
    before = [each.content for each in world.owner.versions(f"./{name}/b")]
    assert "nothing was erased" in dds("rm", f"./{name}/a", "--all-versions", "--erase", "--yes", status=2)[1]
    assert "stays stored" in dds("rm", f"./{name}/a", "--all-versions", "--yes")[1]
    left = world.owner.versions(name)
    assert [each.content for each in left] == before and not any(each.source_label for each in left)


def test_erasing_a_source_leaves_what_another_can_restore(dds):
    a1, a2, b1, _ = (dds("put", folder(text[0], f"draft {text}"), "--name", "drafts")[0] for text in ("a1", "a2", "b1", "b2"))
    dds("rm", a1, b1, "--yes")
    erased = dds("--json", "rm", "./a", "--all-versions", "--erase", "--yes")[0]
    assert a1 in erased and a2 in erased and b1 not in erased


def test_a_share_names_its_version_and_asks_if_the_local_copy_differs(world, dds, monkeypatch):
    folder("trips/rome", "first")
    Path("trips/rome/link").symlink_to("file")
    dds("put", "trips", "--exclude", "/rome/*.tmp", "--preserve-mtime")
    os.utime("trips/rome/file", (1, 1))
    for name in ("rome/left-out.tmp", "rome/.hidden", "beside"):
        Path("trips", name).write_text("not part of it")
    version = json.loads(dds("--json", "share", "trips/rome", "--yes")[0])["version"]
    assert version["source"].endswith(str(Path("trips").absolute()))

    for change, difference in (
        (lambda: Path("trips/rome/new").touch(), "new is new"),
        (lambda: Path("trips/rome/file").write_text("other"), "file has changed"),
        (lambda: Path("trips/rome/file").unlink(), "file was deleted"),
    ):
        change()
        said = dds("share", "./trips/rome", "--yes", status=2)[1]
        assert difference in said and f"--at '{version['time']}'" in said
    with pytest.raises(InputError, match="file was deleted"):
        world.owner.share("trips/rome")
    assert f"the link opens the version of {version['time']}" in dds("share", "trips/rome", "--yes", "--at", version["time"])[1]

    with monkeypatch.context() as patch:
        patch.setattr("sys.stdin.isatty", lambda: True)
        for answer, status in ((False, 2), (True, 0)):
            patch.setattr("dds.apps.cli.content.share.ask_yes", lambda question, answer=answer: answer)
            dds("share", "trips/rome", "--yes", status=status)

    shutil.rmtree("trips")
    Path("elsewhere").mkdir()
    monkeypatch.chdir("elsewhere")
    dds("get", "trips")
    dds("share", "trips/rome", "--yes")  # a restored copy is what the name means
    folder("trips/rome", "unrelated")
    said = dds("share", "trips/rome", "--yes", status=2)[1]
    assert "is a stored name, and also a local path" in said
    dds("share", f"{labels(said)[0]}/rome", "--yes")


def test_a_get_reads_patterns_from_a_file(dds):
    dds("put", Path(folder("www/data", "old")).parent.name)
    folder("www/data", "today")
    Path("patterns").write_text("# the orders\r\nwww/data\r\n")
    dds("get", "www", "-o", "www", "--force", "--exclude-file", "patterns")
    assert Path("www/data/file").read_text() == "today"
