"""The manual says what the program does: each key that a person can set, with the default that it has."""

from __future__ import annotations

import dataclasses
import re
import tomllib
from pathlib import Path

import pytest

from dds.placement.policy import parse_policy
from dds.primitives.errors import ConfigError
from dds.storage.home import ClientConfig, NodeConfig
from dds.storage.ledger_home import LedgerConfig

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
    assert set(told) == {field.name for field in dataclasses.fields(config)}
    for field in dataclasses.fields(config):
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
