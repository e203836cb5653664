"""A run as Markdown that is also readable in a terminal."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from benchmarks.compare import work
from benchmarks.compare.results import TITLES, Figures, Run
from benchmarks.compare.system import CLIENT

MB: Final = 10**6
COMMAND_COLUMNS: Final = (
    "wall s",
    "CPU s",
    "CPU / MinIO",
    "CPU / SHA-256",
    "client MB",
    "all MB",
    "wire / size",
    "disk / size",
)


def number(value: float) -> str:
    """Three digits, and no exponent."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{round(value, 4):.3g}"


def short_problem(figures: Figures) -> str:
    return figures.problem.partition(":")[0]


def by_command(run: Run) -> list[str]:
    return [name for name in run.figures if name.startswith(("put ", "get "))]


def tables(run: Run) -> str:
    parts = [
        f"`{run.command}`, {run.date}, {run.seconds / 60:.1f} minutes.\n"
        f"{run.hardware}. SHA-256: {number(1 / run.sha256_s_per_byte / MB)} MB/s a core.\n"
        f"{'; '.join(dict.fromkeys(run.versions.values()))}.",
        _table(("by command", "system", *COMMAND_COLUMNS), list(_command_rows(run))),
        _table(("in a session, and idle", *map(TITLES.get, _systems(run))), list(_other_rows(run))),
    ]
    return "\n\n".join(filter(None, parts)) + "\n"


def _systems(run: Run) -> list[str]:
    return [system for system in TITLES if any(system in found for found in run.figures.values())]


def _command_rows(run: Run) -> Iterator[list[str]]:
    for name in by_command(run):
        for at, (system, one) in enumerate(run.figures[name].items()):
            yield ["" if at else name, TITLES[system], *_command_cells(run, one, run.of(name, "minio"))]


def _command_cells(run: Run, one: Figures, minio: Figures | None) -> list[str]:
    if one.problem:
        return [short_problem(one), *[""] * (len(COMMAND_COLUMNS) - 1)]
    values = (
        run.times_sha256(one) if one.payload_bytes >= MB else None,
        one.peak_bytes.get(CLIENT, 0) / MB,
        sum(one.peak_bytes.values()) / MB,
        round(one.wire_bytes / one.payload_bytes, 2),
        None if one.disk_bytes is None else one.disk_bytes / one.payload_bytes,
    )
    cpu = _with_range(one.all_cpu_s, one.rounds_cpu_s)
    return [number(one.wall_s), cpu, _times_minio(one, minio), *("" if value is None else number(value) for value in values)]


def _times_minio(one: Figures, minio: Figures | None) -> str:
    if minio is None:
        return ""
    pairs = () if one is minio else zip(one.rounds_cpu_s, minio.rounds_cpu_s, strict=False)  # an aborted run lacks the last
    return _with_range(one.all_cpu_s / minio.all_cpu_s, [own_s / minio_s for own_s, minio_s in pairs])


def _with_range(value: float, rounds: Sequence[float]) -> str:
    return f"{number(value)} ({number(min(rounds))} to {number(max(rounds))})" if rounds else number(value)


def _other_rows(run: Run) -> Iterator[list[str]]:
    for name, found in run.figures.items():
        if name not in by_command(run):
            yield [name, *(_other_cell(name, found[system]) if system in found else "" for system in _systems(run))]


def _other_cell(name: str, one: Figures) -> str:
    if one.problem:
        return short_problem(one)
    if name == work.FIRST_BYTE:
        return f"{number(one.wall_s * 1000)} ms"
    if name in (work.IDLE, work.IDLE_HOUR):
        return f"{number(one.cores)} cores, {number(sum(one.peak_bytes.values()) / MB)} MB"
    return f"{number(1 / one.wall_s)}/s, {number(one.all_cpu_s * 1000)} ms CPU each"


def _table(head: Sequence[str], rows: list[list[str]]) -> str:
    if not rows:
        return ""
    widths = [max(map(len, column)) for column in zip(head, *rows, strict=True)]
    lines = (head, ["-" * width for width in widths], *rows)
    return "\n".join("| " + " | ".join(map(str.ljust, line, widths, strict=True)) + " |" for line in lines)
