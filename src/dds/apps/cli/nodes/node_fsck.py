"""`dds node fsck`: check the store of a stopped node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.node_home import load
from dds.apps.cli.common.session import Session
from dds.primitives.errors import ConfigError
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.storage.fragments.fsck import Report


def fsck(
    session: Session,
    deep: Annotated[bool, typer.Option("--deep", help="Recompute every Merkle root in addition to the checksums.")] = False,
    repair: Annotated[
        bool, typer.Option("--repair", help="Fix the problems found. Never deletes anything that may be data.")
    ] = False,
) -> None:
    """Check the store of a stopped node.

    Exits with status 5 if it finds a problem.
    """
    from dds.storage.fragments.fsck import fsck as check
    from dds.storage.fragments.store_identity import check_store

    node, _ = load(session)
    try:
        report = check(node.store_dir, repair=repair, deep=deep)
    except ConfigError:
        check_store(node)  # explains an unmounted disk
        raise
    session.result(report.to_dict(), "\n".join(describe(report)))
    if not report.clean:
        raise typer.Exit(exits.INTEGRITY)


def describe(report: Report) -> list[str]:
    """The report, one fact per line."""
    counts = ", ".join(f"{count} {name}" for name, count in report.fragments.items())
    lines = [f"store      {report.path}", f"fragments  {counts or 'none'}", f"records    {report.records}"]
    lines += [f"space      {name} {human_bytes(size)}" for name, size in report.space.items() if size]
    exact = "matching the disk" if report.used_bytes == report.walked_bytes else f"but {report.walked_bytes} on disk"
    lines.append(f"used       {report.used_bytes} bytes accounted for, {exact}")
    for name, findings in (("note", report.notes), ("repaired", report.repaired), ("PROBLEM", report.problems)):
        lines += [f"{name:<10} {finding.kind}: {finding.detail}" for finding in findings]
    depth = "checksums and Merkle roots" if report.deep else "checksums; --deep also recomputes Merkle roots"
    lines.append(f"checked    {depth if any(report.fragments.values()) else 'no data: the index lists no fragments'}")
    lines.append("clean" if report.clean else f"{report.problem_count} problems")
    return lines
