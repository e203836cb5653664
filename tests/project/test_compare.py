"""The reckoning of `make compare`: tables, plots, and the checks on which its figures rest."""

import os
import shutil
import time
from contextlib import ExitStack
from pathlib import Path
from xml.etree import ElementTree

import msgspec
import psutil
import pytest

from benchmarks.compare import report, usage, work
from benchmarks.compare.contents import random_directory, require_same
from benchmarks.compare.plots import BAR_PX, plots
from benchmarks.compare.programs import Programs
from benchmarks.compare.results import Failed, Figures, Invalid, Run, median_round
from benchmarks.compare.runner import networks
from benchmarks.compare.tables import tables


def figures(wall_s: float = 1.0, size: int = 10**8, **cpu_s: float) -> Figures:
    return Figures(count=1, payload_bytes=size, wall_s=wall_s, cpu_s=cpu_s)


RUN = Run(
    date="2000-01-01",
    hardware="any",
    command="make compare",
    sha256_s_per_byte=2.5e-9,
    figures={
        "put 100MB": {"dds": figures(client=1, nodes=0.75, ledger=0.25), "tahoe": figures(client=8)},
        "get 100MB": {"dds": figures(client=0.25), "tahoe": Figures(problem="over 30 s")},
        work.in_session("put", 1): {"dds": figures(0.1)},
        work.in_session("get", 1): {"dds": figures(0.004)},
        work.IDLE: {"dds": figures(30, 10**9, nodes=3)},
        work.IDLE_HOUR: {"dds": figures(5, 10**6, nodes=0.01)},
    },
)


def test_cpu_is_shown_as_a_multiple_of_minio_where_minio_was_measured() -> None:
    run = msgspec.structs.replace(
        RUN, figures={**RUN.figures, "put 100MB": {"dds": figures(nodes=3), "minio": figures(nodes=2)}}
    )
    head, _, *rows = ([cell.strip() for cell in line.split("|")] for line in tables(run).split("\n\n")[1].splitlines())
    assert [row[head.index("CPU / MinIO")] for row in rows] == ["1.5", "1", "", ""]


def test_of_several_rounds_the_median_is_shown_with_the_range_and_a_failure_is_not_outvoted() -> None:
    rounds = {"dds": [figures(nodes=cpu_s) for cpu_s in (8, 3, 4)], "minio": [figures(nodes=cpu_s) for cpu_s in (4, 2, 1)]}
    run = msgspec.structs.replace(RUN, figures={"put 1GB": {name: median_round(each) for name, each in rounds.items()}})
    assert "| 4 (3 to 8) | 2 (1.5 to 4) |" in tables(run)
    assert median_round([*rounds["dds"], Figures(problem="failed")]).problem == "failed"


def test_dds_and_minio_play_their_rounds_by_turns_and_idle_once() -> None:
    played = networks(["minio", "dds", "kubo"], ["1GB", "idle-hour"], work.Amounts(rounds=2), 3600)
    assert [(name, *cases) for name, cases, _ in played] == [
        ("dds", "1GB", "idle-hour"),
        ("minio", "1GB"),
        ("kubo", "1GB"),
        ("dds", "1GB"),
        ("minio", "1GB"),
    ]


def test_bars_are_as_long_as_their_figures_and_a_failure_has_none() -> None:
    bars = ElementTree.fromstring(next(plots(RUN)).svg).findall("{*}g/{*}rect")
    assert [float(bar.attrib["width"]) / BAR_PX for bar in bars] == [0.25, 1, 1, 0]


def test_only_the_results_of_a_page_are_rewritten(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(f"before\n{report.BEGIN}\nstale\n{report.END}\nafter\n")
    for _ in range(2):
        report.rewrite_page(RUN, page)
    text = page.read_text()
    assert text.startswith("before\n") and text.endswith("\nafter\n")
    assert "stale" not in text and text.count("over 30 s") == 1
    assert msgspec.json.decode((tmp_path / "page/results.json").read_bytes(), type=Run) == RUN


@pytest.mark.parametrize("written", ["0001", "extra"])
def test_a_copy_that_differs_ends_the_run(tmp_path: Path, written: str) -> None:
    source = random_directory(tmp_path / "source", 2, 16)
    require_same(source, shutil.copytree(source, tmp_path / "good"))
    bad = shutil.copytree(source, tmp_path / "bad")
    (bad / written).write_bytes(bytes(16))
    with pytest.raises(Invalid):
        require_same(source, bad)


def test_the_cpu_of_a_process_is_what_it_says_itself() -> None:
    assert usage.cpu_s(os.getpid()) == pytest.approx(time.process_time() + usage.commands_cpu_s(), abs=0.1)


def test_a_command_that_hangs_is_ended_and_daemons_go_with_the_stack(tmp_path: Path) -> None:
    with ExitStack() as stack:
        programs = Programs(stack, dict(os.environ))
        programs.start(tmp_path / "daemon", "sleep", "60")
        programs.timeout_s = 0
        with pytest.raises(Failed, match="over 0 s"):
            programs.run("sleep", "60")
    assert not psutil.pid_exists(programs.daemons[tmp_path / "daemon"].pid)
