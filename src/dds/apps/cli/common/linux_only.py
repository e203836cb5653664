"""The commands that run or manage servers, which need Linux. Source: docs/manual/platforms.md."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dds import platforms
from dds.primitives.errors import InputError

# What needs Linux, by the start of a command's module and function name. The longest match counts.
NEEDS: Final = {
    "admin.daemon.": "the daemon",
    "admin.devnet.": "a devnet",
    "admin.network.create": "creating a network",
    "admin.s3.": "the S3 server",
    "admin.server_setup.": "a public server's setup",
    "admin.service.": "dds service",
    "admin.top.": "dds top",
    "ledgers.ledger_host.": "a ledger host",
    "ledgers.ledger_members.": "a ledger host",
    "ledgers.ledger_past.restore": "a ledger host",
    "nodes.": "a node",
    "nodes.alerts.": "",
    "nodes.node_refuse.": "",  # also `dds gateway refuse`
}


def rule_for(function: Callable[..., None]) -> str | None:
    """The key of NEEDS that applies to a command."""
    name = f"{function.__module__.removeprefix('dds.apps.cli.')}.{function.__name__}"
    return max(filter(name.startswith, NEEDS), key=len, default=None)


def check_command(function: Callable[..., None]) -> None:
    """Raises InputError if the command cannot run on this system."""
    if what := NEEDS.get(rule_for(function) or ""):
        require_linux(what)


def require_linux(what: str) -> None:
    """Raises InputError on any other system."""
    if not platforms.IS_LINUX:
        raise InputError(
            f"{what} needs Linux",
            hint="use a Linux machine, a virtual one or WSL 2; to store and read from here, run: dds network join INVITATION",
        )
