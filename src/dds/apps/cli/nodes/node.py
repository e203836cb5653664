"""`dds node`: the command group for this home's storage node."""

from __future__ import annotations

import typer

from dds.apps.cli.common.session import command, group
from dds.apps.cli.nodes import (
    alerts,
    away,
    disk_limits,
    disks,
    node_earnings,
    node_fsck,
    node_init,
    node_join,
    node_leave,
    node_lost,
    node_refuse,
    node_rollback,
    node_run,
    node_set,
    node_status,
    node_usage,
    node_workers,
    page,
)


def app() -> typer.Typer:
    """The `node` group."""
    made = group("node", "Set up, run and inspect a storage node.")
    command(made, "init")(node_init.init)
    command(made, "run")(node_run.run)
    command(made, "join")(node_join.join)
    command(made, "leave")(node_leave.leave)
    command(made, "lost")(node_lost.lost)
    command(made, "refuse")(node_refuse.refuse)
    command(made, "rollback")(node_rollback.rollback)
    command(made, "status")(node_status.status)
    command(made, "workers")(node_workers.workers)
    command(made, "earnings")(node_earnings.earnings)
    command(made, "set")(node_set.set_node)
    command(made, "page")(page.page)
    command(made, "alerts", hidden=True)(alerts.alerts)
    command(made, "away")(away.away)
    command(made, "move")(disks.move)
    command(made, "add-disk")(disks.add_disk)
    command(made, "resize-disk")(disk_limits.resize_disk)
    command(made, "remove-disk")(disk_limits.remove_disk)
    command(made, "fsck")(node_fsck.fsck)
    command(made, "usage")(node_usage.usage)
    return made
