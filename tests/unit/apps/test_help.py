"""Every command and option is documented in whole sentences, in `--help` and in the command reference."""

import re
from pathlib import Path

import pytest

from dds.apps.cli.common.help_pages import WAYS_BACK, CommandGroup, summary_of
from dds.apps.cli.main import COMMANDS, GROUPS, SECTIONS, run
from dds.apps.cli.reference import COMMON_OPTIONS, commands, page, program

COLUMNS = 80
ROOT = Path(__file__).parents[3]


def test_each_top_level_command_is_under_exactly_one_heading() -> None:
    assert sorted(name for names in SECTIONS.values() for name in names) == sorted([*COMMANDS, *GROUPS])


def test_the_programs_help_fits_one_screen_and_names_every_command(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", str(COLUMNS))
    assert run(["--help"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) < 24 and max(map(len, lines)) <= COLUMNS
    assert {*COMMANDS, *GROUPS} <= set(" ".join(lines).split())


def test_the_programs_help_leads_to_a_network_and_to_its_status(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--help"]) == 0
    shown = capsys.readouterr().out
    assert "dds network join INVITATION" in shown and "dds network create NAME" in shown
    assert all(re.search(rf"(?m)^  {name}  +\w", shown) for name in ("status", *WAYS_BACK))


@pytest.mark.parametrize("name", WAYS_BACK)
def test_each_way_to_get_data_back_points_to_the_others(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run([*name.split(), "--help"]) == 0
    shown = " ".join(capsys.readouterr().out.split())
    assert all(f"'dds {other}'" in shown for other in WAYS_BACK.keys() - {name})


@pytest.mark.parametrize(
    "line",
    [
        "put .",
        "backup .",
        "publish . --name a",
        "repair --all",
        "list",
        "stat a",
        "renew --all",
        "rm a",
        "wallet show",
        "top --once",
    ],
)
@pytest.mark.parametrize("has_directory", [False, True])
def test_a_command_in_a_home_without_a_network_leads_to_joining(
    line: str, has_directory: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("DDS_HOME", raising=False)
    monkeypatch.chdir(tmp_path)
    if has_directory:
        (tmp_path / ".dds").mkdir(0o700)
    assert run(line.split()) == 2
    assert "hint: join one with 'dds network join INVITATION'" in capsys.readouterr().err


def test_getting_a_name_on_a_new_machine_leads_to_the_key_backup(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["get", "photos", "--home", str(tmp_path / "new")]) == 2
    told = capsys.readouterr().err
    assert "dds network join INVITATION" in told and "dds key restore FILE" in told


def test_every_help_page_fits_the_terminal_and_cuts_nothing_off(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", str(COLUMNS))
    everything = [program(), *commands(*program())]
    assert len(everything) > 100
    for command, context in everything:
        assert run([*context.command_path.split()[1:], "--help" if context.parent else "--help-all"]) == 0
        shown = capsys.readouterr().out
        assert max(map(len, shown.splitlines())) <= COLUMNS, shown
        for name, child in command.commands.items() if isinstance(command, CommandGroup) else ():
            assert child.hidden or "".join(f"{name} {summary_of(child.help)}".split()) in "".join(shown.split()), shown


def test_every_command_and_option_is_described_in_sentences() -> None:
    wrong = []
    for command, context in [program(), *commands(*program())]:
        summary = summary_of(command.help)
        if not (summary[:1].isupper() and summary.endswith(".") and len(summary) <= COLUMNS):
            wrong.append((context.command_path, summary))
        for parameter in command.params:
            is_sentence = (parameter.help or "").partition(" [default:")[0].endswith(".")
            if not is_sentence or re.search("[A-Za-z] [a-z]", parameter.metavar or ""):
                wrong.append((context.command_path, parameter.name))
    assert not wrong


def test_the_command_reference_is_current() -> None:
    assert (ROOT / "docs/manual/commands.md").read_text() == page(), "run: make reference"


def test_the_reference_leads_from_each_command_to_the_help_of_each_of_its_options() -> None:
    def plain(text: str) -> str:
        return " ".join(re.sub(r"[`'\\]", "", text).split())

    sections = dict(section.split("\n", 1) for section in re.split(r"(?m)^#+ ", page())[1:])
    assert sum("Limit the transfer rate in each direction" in section for section in sections.values()) == 1
    for command, context in commands(*program()):
        own, _, listed = sections[context.command_path].partition("(#shared-options)")
        for parameter in command.params:
            if parameter.param_type_name == "option" and not parameter.hidden and parameter.name not in COMMON_OPTIONS:
                name, text = parameter.get_help_record(context)
                table = sections["Shared options"] if f"`{name}`" in listed else own
                assert plain(f"| {name} | {text} |") in plain(table), context.command_path
