"""Patterns of what a put leaves out mean what they mean to Git."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from dds.apps.cli.common import exits
from dds.apps.cli.main import run
from dds.primitives.errors import InputError
from dds.storage.trees.ignoring import IGNORE_FILE, Ignoring
from dds.storage.trees.source import build_dag, compute_cid
from dds.storage.trees.source_facts import check_patterns
from dds.storage.trees.source_types import SourceOptions
from dds.storage.trees.typed_patterns import as_meant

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


def test_patterns_in_a_code_page_are_refused_with_their_line(tmp_path: Path) -> None:
    (tmp_path / "löhne").touch()
    (tmp_path / ".ddsignore").write_bytes("*.tmp\r\nlöhne\r\n".encode("cp1252"))
    with pytest.raises(InputError, match=r"\.ddsignore: line 2: the byte 0xf6 is not UTF-8"):
        build_dag(tmp_path, SourceOptions(), lambda block, position: None)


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
        return "\n".join(check_patterns(path, SourceOptions(exclude=patterns), is_public=is_public, is_confirmed=True))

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
    assert "backslash" in told(is_public=False)


@pytest.mark.parametrize("level", ["", "deep"])
@pytest.mark.parametrize(
    "line",
    [
        *(
            "{name}/a.txt",
            "{here}/a.txt",
            "../{name}/a.txt",
            "~/a.txt",
            "./a.txt",
            ".\\a.txt",
            "A.TXT",
            "*.TXT",
            "{name}\\A.txt",
        ),
        *('"C:\\Users\\me\\{name}\\a.txt"', "/moved/{name}/a.txt", "$HOME/{name}/a.txt", "'a.txt'", "  a.txt", "a.txt\t"),
        *("a.txt\u00a0", "\ufeffa.txt", "a.txt\x1a", "a.txt # wages", "--exclude=a.txt", "- a.txt", "*.{{doc,txt}}"),
        *("x.doc, a.txt", "*.doc *.txt", "a.txt;"),
    ],
)
def test_a_line_that_misses_its_file_stops_a_publication(
    tree: Path, level: str, line: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    here = tree / level
    monkeypatch.setenv("HOME", str(here))
    line = line.format(name=here.name, here=here)
    (here / ".ddsignore").write_text(f"*.tmp\r\n{line}\r\n")
    with pytest.raises(InputError, match=f"does not leave out {Path(level, 'a.txt')}") as refusal:
        check_patterns(tree, SourceOptions(), is_public=True)
    assert refusal.value.message in check_patterns(tree, SourceOptions(), is_public=False)
    (here / ".ddsignore").write_text(f"{line}\n!a.txt")
    check_patterns(tree, SourceOptions(), is_public=True)
    if "letter case" not in refusal.value.message:
        (here / ".ddsignore").write_text(refusal.value.message.partition("takes the pattern ")[2])
        assert str(Path(level, "a.txt")) not in taken(tree)


@pytest.mark.parametrize("pattern", ["*.{doc,txt}", "*.doc,*.txt", "A.txt"])
def test_an_option_is_checked_like_a_line_even_after_a_wider_exception(tree: Path, pattern: str) -> None:
    with pytest.raises(InputError, match=r"does not leave out a\.txt"):
        check_patterns(tree, SourceOptions(exclude=("!*.txt", pattern)), is_public=True)


def test_a_right_file_is_not_mentioned_and_a_mistyped_name_is(tree: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tree / "löhne").touch()
    (tree / "b\udcfcro").touch()
    (tree / ".ddsignore").write_text("# keep\n*.tmp\n*.py[cod]\n.git/\nnode_modules/\nlöhne\nb?ro\nkeep\n!gone\n", "utf-8")
    (tree / "build/.ddsignore").write_text("!keep\n/deep/a\n")
    assert check_patterns(tree, SourceOptions(), is_public=True) == []
    (tree / "build/.ddsignore").write_text("kepe\n../a.txt\nKeep Out\n")
    assert run(["cid", str(tree)]) == exits.OK
    assert capsys.readouterr().err == f"note: {tree}/build/.ddsignore: nothing to store matches kepe, ../a.txt, Keep Out\n"


@pytest.mark.parametrize(
    ("file", "path", "said"),
    [
        *((f"build/{name}", "build", "name the file .ddsignore") for name in (".ddsignore.txt", "ddsignore", ".DDSignore")),
        *((".ddsignore", path, "only when its own directory is put") for path in ("build", "keep")),
    ],
)
def test_a_file_of_patterns_that_does_not_apply_is_reported(tree: Path, file: str, path: str, said: str) -> None:
    (tree / file).write_text("keep\n")
    with pytest.raises(InputError, match=said):
        check_patterns(tree / path, SourceOptions(), is_public=True)
    (line,) = check_patterns(tree / path, SourceOptions(), is_public=True, is_confirmed=True)
    assert said in line
    assert check_patterns(tree / "deep", SourceOptions(), is_public=True) == []
