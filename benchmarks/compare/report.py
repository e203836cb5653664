"""Writes a run's results to a directory and into docs/benchmarks.md."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from benchmarks.compare.plots import plots
from benchmarks.compare.results import Invalid, Run
from benchmarks.compare.tables import tables

PAGE: Final = Path(__file__).resolve().parents[2] / "docs/benchmarks.md"
BEGIN, END = "<!-- results: written by make compare -->", "<!-- end of results -->"


def write(run: Run, folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "results.json").write_bytes(msgspec.json.format(msgspec.json.encode(run), indent=1) + b"\n")
    for plot in plots(run):
        (folder / plot.file).write_text(plot.svg)


def rewrite_page(run: Run, page: Path = PAGE) -> None:
    before, _, rest = page.read_text().partition(BEGIN)
    _, found, after = rest.partition(END)
    if not found:
        raise Invalid(f"{page} lacks the lines {BEGIN} and {END}")
    write(run, page.with_suffix(""))
    images = "".join(f"![{plot.title}]({page.stem}/{plot.file})\n\n" for plot in plots(run))
    link = f"[results.json]({page.stem}/results.json) has CPU and memory of client, nodes and ledger apart."
    page.write_text(f"{before}{BEGIN}\n\n{tables(run)}\n{link}\n\n{images}{END}{after}")
