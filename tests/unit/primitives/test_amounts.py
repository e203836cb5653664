"""Sizes, spans of time and money, as people write them."""

from __future__ import annotations

import pytest

from dds.placement.policy import parse_policy
from dds.primitives.amounts import parse_duration_ms, parse_epochs, parse_size
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.money import TOKEN, apportion, parse_tokens, short_tokens
from dds.protocol.quote import parse_term

HOUR_MS = 3_600_000


@pytest.mark.parametrize(
    ("text", "size"),
    [
        *[("0", 0), ("1000", 1000), ("1_000_000", 10**6), ("7 bytes", 7), ("7B", 7)],
        *[("10 GiB", 10 << 30), ("10GiB", 10 << 30), ("10 gib", 10 << 30), ("1.5TiB", 3 << 39), ("0.3KiB", 307)],
        *[("10 GB", 10**10), ("1.5TB", 15 * 10**11), ("500 MB", 5 * 10**8), ("2kb", 2000), ("1PB", 10**15)],
        *[("10G", 10 << 30), ("1k", 1024), ("3g", 3 << 30), ("10Gi", 10 << 30)],  # as ls -h and dd have them
        *[("10\u00a0GB", 10**10), ("10\u202fGB", 10**10), (" 10  GB\t", 10**10)],  # spaces of phones and word processors
    ],
)
def test_a_size_is_what_its_unit_says(text: str, size: int) -> None:
    assert parse_size(text) == size


@pytest.mark.parametrize("text", ["", "k", "-1", "1.5", "1.", ".5G", "1e9", "1x", "٣", "9" * 30, "1__0", "10 Gbit"])
def test_what_is_no_size_is_refused(text: str) -> None:
    with pytest.raises(InputError, match="not a size"):
        parse_size(text)


@pytest.mark.parametrize("text", ["1,5 TB", "1,500 GB", "1,000,000"])
def test_a_comma_in_a_size_is_named_and_never_guessed(text: str) -> None:
    with pytest.raises(InputError, match="has a comma") as caught:
        parse_size(text)
    assert "1.5 with a point" in str(caught.value.hint)


def test_a_term_is_the_same_wherever_it_is_written() -> None:
    for text, epochs in {
        "30d": 720,
        "30 days": 720,
        "2w": 336,
        "1.5d": 36,
        "90m": 2,
        "90min": 2,
        "720": 720,
        "5 epochs": 5,
    }.items():
        assert parse_epochs(text, HOUR_MS) == parse_term(text, HOUR_MS) == epochs
        assert parse_policy(f'[[rule]]\nclass = "hot"\nterm = "{text}"', "rules").rules[0].term == text
    with pytest.raises(InputError, match="too long"):
        parse_term("9" * 18, HOUR_MS)
    with pytest.raises(InputError, match="'6m' means minutes") as caught:
        parse_term("6m", HOUR_MS)
    assert caught.value.hint == "for months write 6mo"
    assert parse_term("6m", 10_000) == 36  # of a trial network


def test_a_length_of_time_needs_its_unit() -> None:
    assert parse_duration_ms("1.5 H") == 5_400_000
    assert parse_duration_ms("12 months") == parse_duration_ms("1 year") == 8_766 * HOUR_MS
    for text in ("90", "1 moon", "1,5h"):
        with pytest.raises(InputError, match="not a duration"):
            parse_duration_ms(text)


def test_a_rule_takes_sizes_and_days_as_the_command_line_does() -> None:
    (rule,) = parse_policy('[[rule]]\nclass = "hot"\nsize_min = "10 MB"\narchive_after = "2 weeks"', "rules").rules
    assert (rule.conditions[0].wants, rule.archive_after_days) == ("its size is at least 10,000,000 bytes", 14)
    with pytest.raises(ConfigError, match="archive_after: invalid value: '36h'"):
        parse_policy('[[rule]]\nclass = "hot"\narchive_after = "36h"', "rules")


def test_one_and_a_half_tokens_with_a_comma_are_never_fifteen() -> None:
    assert [parse_tokens(text) for text in ("1,000", "1,234,567.5 ECHO", "1.5 echo", "1.5\u00a0ECHO")] == [
        1000 * TOKEN,
        1_234_567 * TOKEN + TOKEN // 2,
        3 * TOKEN // 2,
        3 * TOKEN // 2,
    ]
    assert [parse_tokens(text) for text in (".5", "1_000", "1_000.5 ECHO")] == [TOKEN // 2, 1000 * TOKEN, 2001 * TOKEN // 2]
    for text in (".", "5.", "1_00", "_1", "1__000", "..5"):
        with pytest.raises(InputError):
            parse_tokens(text)
    for text in ("1,5", "1_000,000", "0,500", "1,00", "1000,000", "1.5,000", ",5"):
        with pytest.raises(InputError, match="a comma in a number") as caught:
            parse_tokens(text)
        assert "1.5 with a point" in str(caught.value.hint)


@pytest.mark.parametrize(
    ("amount", "weights", "parts"), [(10, [1, 1, 1], [3, 3, 4]), (12, [5, 1, 7], [4, 1, 7]), (3, [0, 0], [1, 2]), (0, [2], [0])]
)
def test_an_amount_is_apportioned_without_loss(amount, weights, parts):
    assert apportion(amount, weights) == parts


@pytest.mark.parametrize("amount", [1234 * 10**power // 1000 for power in range(18)])
def test_an_amount_can_be_typed_as_it_was_printed(amount):
    assert parse_tokens(short_tokens(amount)) == amount
