"""Objects that are only on this machine so far (`dds put --ack local`), for `dds list` and `dds daemon status`."""

from __future__ import annotations

from typing import Any

from dds.apps.cli.common.ends_notice import contents_text
from dds.apps.cli.common.session import Session, command_hint
from dds.primitives.cid import cid_text
from dds.primitives.text import printable
from dds.primitives.units import human_bytes

SHOWN_MAX = 20  # lines for people; --json has all


def held_rows(session: Session) -> list[dict[str, Any]]:
    """List the objects as JSON rows, oldest first, without using the network."""
    from dds.client.write.local_puts import held_here
    from dds.storage.client_state.catalog import Catalog

    home = session.open_home()
    held = held_here(home)
    if held:
        with Catalog(home.catalog_file) as catalog:
            held = [each for each in held if catalog.content(each.content) is None]  # the others are only repeated puts
    return [
        {
            "content": cid_text(each.content),
            "name": each.name,
            "size_bytes": each.size_bytes,
            "put_ms": each.created_ms,
            "problem": each.problem or None,
        }
        for each in held
    ]


def held_lines(rows: list[dict[str, Any]], session: Session) -> list[str]:
    """Format the rows for people; empty if there are none."""
    lost, waiting = [row for row in rows if row["problem"]], [row for row in rows if not row["problem"]]
    lines = []
    if waiting:
        what, how = contents_text(len(waiting)), command_hint("daemon send", session)
        lines += [f"{what} on this machine only, not on the network yet; to upload now, run: {how}", *_shown(waiting)]
    if lost:
        what = contents_text(len(lost))
        lines += [f"{what} damaged on the local disk before the upload; store the files again", *_shown(lost)]
    return lines


def _shown(rows: list[dict[str, Any]]) -> list[str]:
    lines = [f"  {row['content']}  {printable(row['name'])} ({human_bytes(row['size_bytes'])})" for row in rows[:SHOWN_MAX]]
    return lines + ([f"  and {len(rows) - SHOWN_MAX} more"] if len(rows) > SHOWN_MAX else [])
