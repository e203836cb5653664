"""Patterns of what a put leaves out mean what they mean to Git."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from dds.apps.cli.common import exits
from dds.apps.cli.main import run
from dds.primitives.errors import InputError
from dds.storage.trees._typed_patterns import as_meant
from dds.storage.trees.ignoring import IGNORE_FILE, Ignoring
from dds.storage.trees.source import SourceOptions, build_dag, compute_cid
from dds.storage.trees.source_facts import check_patterns

FILES = (
    *("a", "a.txt", "b.log", "#x", "!y", "x y", "keep", "[a]"),
    *("build/a", "build/keep", "build/deep/a", "build/deep/b.log", "deep/build/a", "deep/a.txt", "deep/b/c/a"),
)
PATTERNS = (
    *("a", "/a", "a/", "build/", "/build", "*.txt", "build/*\n!build/keep", "*\n!*/\n!*.txt", "build\n!build/keep", "!a\na"),
    *("**/a", "build/**", "build/**/a", "deep/**/a", "**", "de?p/*/", "[ab]*", "[!a-c]*", "[[:alpha:]].???", "[]a]", "[z-a]"),
    *("#x", "\\#x", "\\!y", "x y  ", "x\\ y", "keep\r", "\\[a\\]", "[", "/", "b\\", "\n\n", "deep/b", "b/c", "*/b/c", "***"),
)


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    for name in FILES:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    return tmp_path


def taken(root: Path, *patterns: str, file: str = ".ddsignore") -> set[str]:
    """The files below `root` that are not left out."""
    found, rules = set[str](), Ignoring(patterns)

    def walk(directory: Path) -> None:
        beside = directory / file
        is_left_out = rules.enter(directory.name, beside.read_bytes().decode() if beside.exists() else "")
        for path in directory.iterdir():
            if path.name.startswith(".") or (is_left_out is not None and is_left_out(path.name, path.is_dir())):
                continue
            if path.is_dir():
                walk(path)
            else:
                found.add(str(path.relative_to(root)))
        rules.leave()

    walk(root)
    return found


@pytest.mark.skipif(shutil.which("git") is None, reason="no git to compare with")
def test_patterns_leave_out_what_git_leaves_out(tree: Path) -> None:
    def git(*argv: str) -> str:
        return subprocess.run(["git", "-C", str(tree), *argv], check=True, capture_output=True, text=True).stdout

    git("init", "-q")
    for text in PATTERNS:
        (tree / ".gitignore").write_text(text + "\n", newline="")
        listed = git("ls-files", "-z", "--others", "--exclude-per-directory=.gitignore").split("\0")
        assert taken(tree, file=".gitignore") == set(listed) - {"", ".gitignore"}, text


def test_the_usual_ways_to_say_it_work(tree: Path) -> None:
    everything = set(FILES)
    assert taken(tree) == everything
    assert taken(tree, "build/") == {name for name in FILES if "build/" not in name}
    assert taken(tree, "/build") == {name for name in FILES if not name.startswith("build/")}
    assert taken(tree, "*", "!*/", "!*.txt") == {"a.txt", "deep/a.txt"}
    assert taken(tree, "#x", "*.log") == everything - {"#x", "b.log", "build/deep/b.log"}  # no comment on a command line


def test_a_file_further_down_wins_and_the_command_line_over_all(tree: Path) -> None:
    (tree / ".ddsignore").write_text("a\n")
    (tree / "build" / ".ddsignore").write_text("!a\nkeep\n")
    assert {"build/a", "build/deep/a"} <= taken(tree)
    assert taken(tree).isdisjoint({"a", "deep/build/a", "build/keep"})
    assert taken(tree, "!*") == set(FILES)


@pytest.mark.parametrize("pattern", ["", "!", "/", "[", "a\\", "nul\0"])
def test_a_pattern_that_nothing_can_match_is_an_error_on_the_command_line(pattern: str) -> None:
    with pytest.raises(InputError, match="not a pattern"):
        Ignoring([pattern])


def test_a_tree_without_what_is_ignored_has_the_same_content_id(tree: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    other = tmp_path_factory.mktemp("other")
    (other / "keep").touch()
    (tree / "build" / IGNORE_FILE.decode()).write_text("/deep/\na")
    (tree / "dangling").symlink_to("nowhere")
    options = SourceOptions(follow_symlinks=True, exclude=("/[!bk]*", "b.log"))
    built = build_dag(tree, options, lambda block, position: None)
    (other / "build").mkdir()
    (other / "build" / "keep").touch()
    assert built.root.cid == build_dag(other, SourceOptions(), lambda block, position: None).root.cid
    assert built.not_kept.hidden == 0  # the file of patterns is no loss


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_the_same_is_left_out_however_an_editor_saves_the_patterns(tmp_path: Path, encoding: str, end: str) -> None:
    (tmp_path / "bu\u0308ro").mkdir()
    public = build_dag(tmp_path, SourceOptions(), lambda block, position: None).root.cid
    for name in ("private", "caf\u00e9", "bu\u0308ro/lo\u0308hne"):
        (tmp_path / name).touch()
    (tmp_path / ".ddsignore").write_bytes(end.join(["private", "cafe\u0301", "b\u00fcro/l\u00f6hne", ""]).encode(encoding))
    assert build_dag(tmp_path, SourceOptions(), lambda block, position: None).root.cid == public


def test_patterns_that_were_added_in_another_encoding_are_not_passed_over(tmp_path: Path) -> None:
    (tmp_path / ".ddsignore").write_bytes(b"*.tmp\n" + "private\r\n".encode("utf-16-le"))
    with pytest.raises(InputError, match="UTF-16"):
        build_dag(tmp_path, SourceOptions(), lambda block, position: None)


def test_what_is_left_out_is_told_unless_the_command_is_to_be_quiet(tree: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tree / ".hidden").touch()
    assert run(["cid", "--verbose", str(tree)]) == exits.OK
    told = capsys.readouterr()
    assert "hidden" in told.err
    assert run(["cid", "--verbose", "--quiet", str(tree)]) == exits.OK
    assert capsys.readouterr() == (told.out, "")


def test_patterns_in_the_code_page_of_windows_leave_out_what_they_name(tmp_path: Path) -> None:
    (tmp_path / "löhne").touch()
    (tmp_path / ".ddsignore").write_bytes("löhne\r\n".encode("cp1252"))
    assert build_dag(tmp_path, SourceOptions(), lambda block, position: None).files == 0


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        *((each, "/build") for each in ("./build", ".\\build", ".\\build\\", '.\\build"', "'.\\build\\'")),
        *((each, "/build") for each in ("{name}/build", ".\\{name}\\build", "../{name}/build/", "{root}/build", "~/build")),
        *((each, "*.txt") for each in ("'*.txt'", '"*.txt"', "“*.txt”", " *.txt")),
        *((each, "deep/a.txt") for each in ("deep\\a.txt", "deep\\*.txt", "deep\\\\a.txt", "deep//a.txt", "deep/./a.txt")),
        ("\\deep\\b", "/deep/b"),
        ("./[a]", "/a\n/\\[a]"),
        *((each, each) for each in ("\\[a\\]", "x\\ y", "\\!y", "build/", "**/a")),
    ],
)
def test_a_pattern_typed_as_a_path_leaves_out_that_path(
    tree: Path, typed: str, meant: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tree))
    options = SourceOptions(exclude=(typed.format(name=tree.name, root=tree),))
    found, whole = compute_cid(tree, options), compute_cid(tree)
    assert check_patterns(tree, options, is_public=True) == []
    assert compute_cid(tree, SourceOptions(exclude=as_meant(options.exclude, tree))) == found, "as the daemon gets it"
    (tree / ".ddsignore").write_text(meant)
    assert found == compute_cid(tree) != whole


def test_a_pattern_that_is_right_as_it_stands_leaves_out_nothing_more(tree: Path) -> None:
    assert taken(tree, *as_meant(["\\*", "build/\\*", "\\?", f"/{tree.name}/a", '*"'], tree)) == set(FILES)
    (tree / tree.name).mkdir()
    assert taken(tree, *as_meant([f"{tree.name}/a"], tree)) == set(FILES)


def test_patterns_that_miss_are_reported_and_stop_a_publication_of_what_they_aim_at(tree: Path) -> None:
    def told(*patterns: str, path: Path = tree, is_public: bool = True) -> str:
        return "\n".join(check_patterns(path, SourceOptions(exclude=patterns), is_public=is_public))

    (tree / ".git").mkdir()
    (tree / "deep" / "C.TXT").touch()
    assert told(".git", "*.log", "b.*", "[A-Z]*") == told("*", "!*/", "!*.txt") == ""
    assert told("*.log", "biuld") == f"--exclude biuld matches nothing to store in {tree}"
    assert "does not leave out deep/C.TXT" in told("*.txt") and not told("*.txt", "*.TXT")
    assert "matches nothing" in told("KEEP", "!keep")
    for pattern, path, why in (
        ("Build\\A", tree, "case"),
        ("*.txt", tree / "a.txt", "itself"),
        ("deep", tree / "deep", "itself"),
    ):
        assert why in told(pattern, path=path, is_public=False)
        with pytest.raises(InputError, match=why):
            told(pattern, path=path)
    (tree / ".ddsignore").write_text("build\\a")
    assert "backslash" in told()
