"""Loads the class policy: the home's policy.toml, or else the built-in one.

placement/policy.py defines the rules.
Source: docs/manual/configuration.md, "policy.toml".
"""

from __future__ import annotations

from functools import cache, lru_cache
from importlib import resources
from pathlib import Path
from typing import Final

from dds.placement.policy import POLICY_BYTES_MAX, Policy, parse_policy
from dds.primitives.errors import InputError
from dds.storage.disk.config_file import read_text
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import Home

BUILT_IN: Final = "the built-in policy"
_parsed: Final = lru_cache(1)(parse_policy)  # a session reads the file for every put


def default_policy_text() -> str:
    """Return the built-in rule file, with its comments."""
    return (resources.files("dds.placement") / "policy.toml").read_text(encoding="utf-8")


def load_policy(home: Home) -> Policy:
    """The rules in force for this home.

    Raises:
        ConfigError: the home's file is invalid; the message names the file, rule and key.
    """
    if home.policy_file.exists():
        return read_policy(home.policy_file)
    return _built_in()


@cache
def _built_in() -> Policy:
    return parse_policy(default_policy_text(), BUILT_IN)


def is_built_in(label: str) -> bool:
    """Return whether a rule with this label is built in. A home's copy of such a rule is not a choice of its owner."""
    return any(rule.label == label for rule in _built_in().rules)


def read_policy(path: Path) -> Policy:
    """Read a rule file.

    Raises:
        ConfigError: it cannot be read, or is invalid.
    """
    return _parsed(read_text(path, POLICY_BYTES_MAX), str(path))


def write_default_policy(home: Home, *, overwrite: bool) -> Path:
    """Copy the rule file that comes with dds into the home, to be edited.

    Raises:
        InputError: there is one already.
        ConfigError: it cannot be written.
    """
    if home.policy_file.exists() and not overwrite:
        raise InputError(
            f"{home.policy_file} already exists", hint="edit it, or pass --force to replace it with the default rules"
        )
    write_atomic(home.policy_file, default_policy_text().encode())
    return home.policy_file
