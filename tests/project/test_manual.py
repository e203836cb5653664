"""The manual says what the program does: each key that a person can set with its default, and only commands that exist."""

from __future__ import annotations

import dataclasses
import re
import shlex
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from dds.apps.cli.main import prepared
from dds.placement.policy import parse_policy
from dds.primitives.errors import ConfigError
from dds.storage.disk.config_file import keys_of
from dds.storage.homes.home import ClientConfig, NodeConfig
from dds.storage.ledger_state.ledger_home import LedgerConfig
from tests.support.pages import shell_blocks

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "manual" / "configuration.md").read_text()
REQUIRED = "required"


def rows(heading: str) -> dict[str, list[str]]:
    """The table under a heading: by its first cell, what stands behind that."""
    section = PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    found = [[cell.strip() for cell in line.strip("|").split("|")] for line in section.splitlines() if line.startswith("| `")]
    assert len({row[0] for row in found}) == len(found)
    return {row[0].strip("`"): row[1:] for row in found}


@pytest.mark.parametrize(
    ("file", "config"), [("config.toml", ClientConfig), ("node.toml", NodeConfig), ("ledger.toml", LedgerConfig)]
)
def test_the_manual_names_each_key_of_a_configuration_file_with_its_default(file: str, config: type) -> None:
    told = {key: cells[1] for key, cells in rows(file).items()}
    assert set(told) == {field.name for field in keys_of(config)}
    for field in keys_of(config):
        if field.default is dataclasses.MISSING:
            assert told[field.name] == REQUIRED
        else:
            default = tomllib.loads(f"it = {told[field.name].strip('`')}")["it"]
            assert (tuple(default) if isinstance(default, list) else default) == field.default, field.name


def test_the_manual_names_each_key_of_a_policy_rule() -> None:
    with pytest.raises(ConfigError) as refusal:
        parse_policy("[[rule]]\nno-such-key = 1", "policy.toml")
    assert refusal.value.hint == "known keys: " + ", ".join(rows("policy.toml"))


def test_the_manual_names_each_environment_variable_that_the_program_reads() -> None:
    source = "".join(path.read_text() for path in (ROOT / "src").rglob("*.py"))
    assert set(rows("Environment variables")) == set(re.findall(r'"(DDS_[A-Z_]+)"', source))


def test_the_manuals_example_of_a_policy_holds() -> None:
    example = re.search(r"```toml\n(.*?)```", PAGE, re.DOTALL)
    assert example is not None
    assert len(parse_policy(example[1], "the manual").rules) == 2


def quoted_commands(page: Path) -> Iterator[tuple[str, bool]]:
    """Each `dds` command on a page, and whether it is complete: one in running text may leave out its arguments."""
    for block in shell_blocks(page):
        script = re.sub(r"\\\n|(?<!\S)#.*", "", block.script)
        script = re.sub(r"\$\((?!dds)[^)]*\)", "X", script)
        inner = re.findall(r"\$\((dds [^)]*)\)", script)
        outer = re.findall(r"(?<![\w./-])dds [^\n|;&<>]*", re.sub(r"\$\([^)]*\)", "X", script))
        yield from ((command, True) for command in (*inner, *outer))
    text = re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text())
    yield from ((command.partition(" <")[0], False) for command in re.findall(r"`(dds\s[^`]*)`", text))


def usage_error(line: str, *, is_complete: bool) -> str:
    """What the real command line has against it; values are not looked at, since many are placeholders."""
    command, words = prepared(""), shlex.split(line)[1:]
    while True:
        options = {name: each for each in command.params for name in (*each.opts, *each.secondary_opts) if name[0] == "-"}
        is_group, given = hasattr(command, "commands"), 0
        while words and (not is_group or words[0].startswith("-")):
            word = words.pop(0)
            name, has_value, _ = word.partition("=")
            if word == "-" or not word.startswith("-"):
                given += 1
            elif name not in options and name != "--help":
                return f"no option {name}"
            elif name in options and not (options[name].is_flag or options[name].count or has_value):
                del words[:1]
        if not is_group:
            arguments = [each for each in command.params if each.param_type_name == "argument"]
            if is_complete and given < sum(each.required for each in arguments):
                return "an argument is missing"
            return "too many arguments" if given > len(arguments) and all(each.nargs == 1 for each in arguments) else ""
        if not words or words[0] in ("COMMAND", "..."):
            return ""
        if words[0] in command.commands:
            command = command.commands[words.pop(0)]
        elif command.name == "repair":  # short for: dds repair run
            command = command.commands["run"]
        else:
            return f"no command {words[0]}"


def test_every_command_in_the_documentation_exists_with_its_options() -> None:
    pages = [*ROOT.glob("*.md"), *(page for page in (ROOT / "docs").rglob("*.md") if page.parent.name != "spec")]
    pages.remove(ROOT / "docs" / "manual" / "commands.md")  # generated from the program
    found = [(page, *each) for page in pages for each in quoted_commands(page)]
    assert len(found) > 400
    errors = [(page.name, line, usage_error(line, is_complete=is_complete)) for page, line, is_complete in found]
    assert not [each for each in errors if each[2]]


@pytest.mark.parametrize("line", ["dds node quit", "dds put x --colour", "dds ls", "dds key backup one two"])
def test_a_wrong_command_in_the_documentation_is_found(line: str) -> None:
    assert usage_error(line, is_complete=True)
