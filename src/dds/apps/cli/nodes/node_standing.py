"""Tells an operator what a node lacks on the ledger; ledger_client/node_standing.py finds that out."""

from __future__ import annotations

from dds.apps.cli.common.session import Session, command_hint
from dds.ledger_client.node_standing import NodeStanding


def tell_missing(session: Session, found: NodeStanding) -> None:
    """Print the next steps on standard error."""
    for step in found.to_do():
        session.say(f"next: {command_hint(step.removeprefix('dds '), session) if step.startswith('dds ') else step}")
