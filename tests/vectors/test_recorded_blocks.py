"""Rules that were released stay as they are: blocks that a release applied give the outcomes and roots that they gave."""

from __future__ import annotations

from pathlib import Path

import pytest

from dds.ledger.rules.upgrade import NEWEST
from tests.vectors.recorded_blocks import applied, read

RECORDINGS = {path.name.partition(".")[0]: path for path in sorted(Path(__file__).with_name("blocks").glob("*.msgpack.xz"))}


@pytest.mark.parametrize("name", RECORDINGS)
def test_recorded_blocks_give_the_outcomes_and_roots_that_they_gave(name: str) -> None:
    recording = read(RECORDINGS[name])
    anew = applied(recording.genesis, ((block.time_ms, block.txs) for block in recording.blocks))
    for height, (was, found) in enumerate(zip(recording.blocks, anew, strict=True), start=1):
        assert (found.codes, found.root) == (was.codes, was.root), f"block {height}: such a change needs new rules"


def test_the_present_rules_are_recorded() -> None:
    assert f"rules-{NEWEST}" in RECORDINGS
