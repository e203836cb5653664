"""How `dds top` looks on terminals of every size, and what it makes of what strangers say."""

from dataclasses import replace

import pytest
from rich.cells import cell_len

from dds.apps.cli.admin.top_screen import lines_of
from dds.client.overview import ContentHealth, NodeRow, Pay, Picture
from dds.primitives.money import TOKEN
from dds.primitives.units import GIB, MIB
from dds.runtime.metrics import Registry
from dds.wire.metrics import read_page

ROWS = [
    NodeRow("node-07", "b" * 52, "stopped", "region-1", "operator-1", ("ssn",), pay=Pay(3, TOKEN, 2)),
    *(
        NodeRow(
            f"node-{at:02}",
            "a" * 52,
            "running",
            "region-2",
            "operator-2",
            ("ssn",),
            5 * MIB,
            GIB,
            2048,
            0,
            2,
            1,
            Pay(3, TOKEN, 0),
        )
        for at in range(20, 60)
    ),
]
HURT = ContentHealth("holidays", "at-risk", 11, 16)
PICTURE = Picture("home", ROWS, 0, 7, {"healthy": 4, "at-risk": 1}, {"whole": 9, "at-once": 1}, [HURT], ["the ledger sleeps"])


def test_a_wide_terminal_shows_all_that_is_known() -> None:
    lines = lines_of(PICTURE, 160)
    assert "nodes     41: 1 stopped, 40 running" in lines
    assert "segments  10 from this home: 9 healthy, 1 at-once" in lines
    assert "  at risk 11/16  holidays" in lines and "note: the ledger sleeps" in lines
    row = next(line for line in lines if line.startswith("node-20"))
    assert " ".join(row.split()) == "node-20 running 5.0 MiB 1.0 GiB 2.0 KiB 0 B 2 1 3 1 ECHO 0 region-2 operator-2"
    assert lines.index(row) > next(at for at, line in enumerate(lines) if line.startswith("node-07")), "trouble comes first"


@pytest.mark.parametrize("width", [1, 20, 40, 60, 80, 100, 300])
@pytest.mark.parametrize("height", [1, 8, 24, 80])
def test_a_picture_fits_its_terminal(width: int, height: int) -> None:
    lines = lines_of(PICTURE, width, height)
    assert len(lines) <= max(8, height) and max(map(cell_len, lines)) <= max(20, width)
    assert any(line.startswith("node ") and "state" in line for line in lines)
    assert lines[-1].endswith("more") == (height < 80)


def test_nothing_that_strangers_say_steers_the_terminal_or_begins_a_line() -> None:
    evil = "\x1b[31m\nnode-00 fine\u202e"
    row = replace(ROWS[1], name=evil, region=evil, operator=evil)
    shown = lines_of(replace(PICTURE, network=evil, nodes=[row], endangered=[replace(HURT, name=evil)], notes=[evil]), 400)
    assert all(line.isprintable() for line in shown)
    assert not any(line.startswith("node-00") for line in shown)


def test_what_is_not_known_yet_is_said_so() -> None:
    lines = lines_of(Picture("home", [NodeRow("node-01", "a" * 52, "silent")]), 80)
    assert "objects   not checked yet" in lines and lines[-1].split() == ["node-01", "silent"]


def test_a_metrics_page_is_read_as_it_is_written_and_nonsense_left_out() -> None:
    metrics = Registry()
    metrics.gauges("dds_store_bytes", "By kind.", "kind", lambda: {"trash": 7, "staged": 0})
    metrics.total("dds_sent_bytes_total", "Sent.", lambda: 2.5)
    page = metrics.render() + "a nan\nb inf\nc 1e999\nd\n\n 5\ne x\n"
    assert read_page(page) == {
        'dds_store_bytes{kind="staged"}': 0,
        'dds_store_bytes{kind="trash"}': 7,
        "dds_sent_bytes_total": 2.5,
    }
