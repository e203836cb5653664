"""`dds node`: the storage node of this home. Its commands are the files node_*.py."""

from __future__ import annotations

import typer

from dds.apps.cli import (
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
)
from dds.apps.cli.session import command, group


def app() -> typer.Typer:
    """The `node` group."""
    made = group("node", "The storage node of this home.")
    command(made, "init")(node_init.init)
    command(made, "run")(node_run.run)
    command(made, "join")(node_join.join)
    command(made, "leave")(node_leave.leave)
    command(made, "lost")(node_lost.lost)
    command(made, "refuse")(node_refuse.refuse)
    command(made, "rollback")(node_rollback.rollback)
    command(made, "status")(node_status.status)
    command(made, "earnings")(node_earnings.earnings)
    command(made, "set")(node_set.set_node)
    command(made, "fsck")(node_fsck.fsck)
    command(made, "usage")(node_usage.usage)
    return made
