"""`dds node rollback`: shows and ends a node's alarm after its ledger was restored or replaced."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from dds.apps.cli.common.node_home import load
from dds.apps.cli.common.session import Session, command_hint
from dds.primitives.errors import ConfigError
from dds.primitives.units import human_bytes
from dds.protocol.verdict import AFTER_ROLLBACK, Check

NEXT_STEPS: Final = AFTER_ROLLBACK
KINDS: Final = {
    "restored": "was restored from a backup or a node's copy",
    "replaced": "was replaced by one with a different genesis",
}


def rollback(
    session: Session,
    accept: Annotated[
        bool,
        typer.Option(
            "--accept", help="Clear the alarm. Shares that the ledger does not pay for are deleted after the grace period."
        ),
    ] = False,
) -> None:
    """Show or clear the alarm raised by a restored ledger.

    When its ledger is restored from a backup or replaced, the node keeps all of its earlier shares until you clear the alarm.
    """
    from dds.storage.node_state.head_file import HeadFile

    node, _ = load(session)
    file = HeadFile(node.root)
    alarm, check = file.alarm(), check_rollback(node.root, {})
    if alarm is None or check is None:
        session.result({"rollback": None, "accepted": False}, "no rollback alarm")
        return
    if accept:
        file.accept(alarm)
    then = "alarm cleared: shares that the ledger does not pay for are deleted after the grace period, usually 7 to 60 days"
    session.result({"rollback": check.detail, "accepted": accept}, then if accept else check.found)
    if not accept:
        session.say(f"{command_hint('node status', session)} shows how much is unpaid; {NEXT_STEPS}")


def check_rollback(root: Path, health: Mapping[str, Any]) -> Check | None:
    """Check the rollback alarm of the node in `root`. `health` is its health report, if it is running."""
    from dds.runtime.dates import date_text
    from dds.storage.node_state.head_file import HeadFile

    try:
        alarm = HeadFile(root).alarm()
    except ConfigError as error:
        return Check("rollback", "fail", error.message, error.hint or "")
    if alarm is None:
        return None
    size, lost = health.get("rollback", {}).get("protected_bytes"), alarm.lost
    seen = (
        "" if lost is None or alarm.kind == "replaced" else f", and may lack block {lost.height:,} of {date_text(lost.time_ms)}"
    )
    kept = "the node keeps the shares that it held at that time" if size is None else f"{human_bytes(size)} is kept unpaid"
    detail = {"kind": alarm.kind, "noticed_ms": alarm.noticed_ms, "lost_height": lost and lost.height, "protected_bytes": size}
    found = f"the ledger {KINDS[alarm.kind]} (noticed {date_text(alarm.noticed_ms)}){seen}; {kept}"
    return Check("rollback", "warn" if size == 0 else "fail", found, NEXT_STEPS, detail)
