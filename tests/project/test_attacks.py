"""Every attack of docs/spec/proofs.md succeeds as often as its formula says; an honest node is paid among faults."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from tests.attacks import honest, one_node, with_peers, witnesses


def test_what_a_node_tries_alone(tmp_path: Path) -> None:
    assert [each for each in one_node.rates(tmp_path, Random(1), 16, 2) if not each.fits] == []


async def test_what_takes_other_holders(tmp_path: Path) -> None:
    assert [each for each in await with_peers.rates(tmp_path, Random(1), 1) if not each.fits] == []


@pytest.mark.parametrize("liars", [2, 3, 10])
def test_witnesses_that_lie(liars: int) -> None:
    assert [each for each in witnesses.rates(liars, 8) if not each.fits] == []


def test_a_slow_node_is_paid_because_it_tries_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(honest, "SLOW", 1)
    assert honest.losses(tmp_path / "store", Random(1), 300) == (0, 0)
    assert honest.losses(tmp_path / "store", Random(1), 300, late_again=False)[1] > 0
