"""`dds repair status` and `explain`: words before contents, and what was noted."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dds.primitives.ids import SegmentID, id_text
from dds.protocol.repair.policy import Urgency
from dds.protocol.repair.queue import RepairQueue
from dds.storage.node_state.repair_state import ROWS_MAX, Outcome, RepairRecorder, load_repair_notes
from tests.support.ledger.ledger_desk import LedgerDesk, ledger_desk

Capture = pytest.CaptureFixture[str]
SEGMENT = SegmentID(b"s" * 32)


@pytest.fixture
def desk(tmp_path: Path) -> Iterator[LedgerDesk]:
    with ledger_desk(tmp_path) as made:
        yield made


def told(capsys: Capture) -> Any:
    return json.loads(capsys.readouterr().out)


def test_status_shows_what_was_noted_last(desk: LedgerDesk, capsys: Capture) -> None:
    assert desk.run("--json", "repair", "status") == 0
    assert told(capsys) == {"home": None, "node": None}
    queue = RepairQueue()
    queue.see(SEGMENT, Urgency.URGENT, (1, 2), 1_000)
    queue.failed(SEGMENT, "too few other nodes", 2_000)
    book = RepairRecorder(desk.home.repairs_file)
    book.count({"whole": 7, "urgent": 1})
    book.add(Outcome(SEGMENT, 2_000, 0, 5, 0, 40, "too few other nodes"))
    book.save(queue, 3_000)
    assert desk.run("--json", "repair", "status") == 0
    home = told(capsys)["home"]
    assert (home["health"], home["queued"]) == ({"whole": 7, "urgent": 1}, 1)
    (waiting,), (outcome,) = home["waiting"], home["outcomes"]
    assert (waiting["segment_id"], waiting["urgency"]) == (id_text(SEGMENT), "urgent")
    assert waiting["problem"] == outcome["problem"] == "too few other nodes"
    assert desk.run("repair", "status") == 0
    assert "7 healthy, 1 urgent; 1 to repair" in capsys.readouterr().out


def test_the_last_outcomes_outlive_a_restart_and_stay_few(tmp_path: Path) -> None:
    path = tmp_path / "repairs"
    for number in range(ROWS_MAX + 5):
        book = RepairRecorder(path)
        book.add(Outcome(SEGMENT, number, 1, 2, 3, 4, "x" * 10_000))
        book.save(RepairQueue(), number)
    notes = load_repair_notes(path)
    assert notes is not None and [each.at_ms for each in notes.outcomes] == [*range(ROWS_MAX + 4, 4, -1)]
    path.write_bytes(b"what a later release writes")
    assert load_repair_notes(path) is None


def test_a_first_word_says_what_is_meant(desk: LedgerDesk, capsys: Capture) -> None:
    assert desk.run("repair", "status", "x") == 2
    assert desk.run("repair", "explain") == 2
    assert desk.run("repair", "run") == 2
    assert "give either the objects to repair" in capsys.readouterr().err
    assert desk.run("--json", "repair", "run", "--all") == 0  # as `dds repair --all`
    assert told(capsys) == {"contents": []}
    assert desk.run("--json", "repair", "explain", id_text(SEGMENT)) == 0
    (row,) = told(capsys)["segments"]
    assert (row["segment"], row["health"], row["why"]) == (id_text(SEGMENT), "unknown", "it is no longer paid for")
