"""A put that an earlier release left unfinished is found again: these keys were computed by the source of 9c54906."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from dds.client.results import PutOptions
from dds.client.write.resume_key import dag_key, path_key, private_key
from dds.primitives.cid import cid_of

PUBLISHER, PATH = bytes(range(32)), Path('/data/Bob\'s "größe"\udcff')
PLAIN = PutOptions(class_name="standard")
FULL = PutOptions("custom", 4, 2, "fastcdc", True, True, "fast", "home", "18 months", 7, 30, ("*.tmp", "b"), sealed=True)


def keys(options: PutOptions) -> list[str]:
    found = path_key(PUBLISHER, PATH, options), dag_key(PUBLISHER, cid_of(b"x"), options), private_key(b"s", b"f", options)
    return [key.hex()[:16] for key in found]


@pytest.mark.parametrize(
    ("options", "released"),
    [
        (PLAIN, ["ba974db8ddaf5c78", "bd8232453f3242fc", "93abe2030ee1cf11"]),
        (FULL, ["1d5cd649a798efd9", "cb6dfdce3ce98c50", "bb10464b42102695"]),
    ],
)
def test_keys_are_those_that_homes_have_stored(options: PutOptions, released: list[str]) -> None:
    assert keys(options) == released


def test_a_new_option_or_another_name_of_the_class_changes_no_key() -> None:
    @dataclass(frozen=True)
    class Later(PutOptions):
        added: int = 1

    assert keys(Later(class_name="standard")) == keys(PLAIN) == keys(replace(PLAIN, archive_after_days=3))
