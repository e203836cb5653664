"""`dds node usage`: show and free the space that keys use on a stopped node without a stored segment."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.node_home import load
from dds.apps.cli.common.session import Session
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.storage.fragments.strangers import Usage

KEYS_SHOWN_MAX = 20


def usage(
    session: Session,
    release: Annotated[
        list[str] | None,
        typer.Option(
            "--release",
            metavar="KEY",
            help="Delete this key's unfinished uploads and its manifests without a segment. Repeatable.",
        ),
    ] = None,
) -> None:
    """Show the space used by unfinished uploads, per key.

    Also counts manifests that have no segment on this node. The node must be stopped.
    """
    from dds.node.keep.own_store import open_own_store
    from dds.primitives.ids import id_text, parse_account, parse_id
    from dds.storage.fragments import strangers

    keys = [parse_account(text) if "-" in text else parse_id(text, "key") for text in release or []]
    node, config = load(session)
    with open_own_store(config, node) as store:
        released = sum(strangers.release(store, key) for key in keys)
        found = strangers.usage(store)
    rows = [
        {
            "key": id_text(each.key),
            "staged_bytes": each.staged_bytes,
            "manifest_bytes": each.manifest_bytes,
            "manifests": each.manifests,
        }
        for each in found
    ]
    lines = [f"deleted    {released} uploads and manifests"] if keys else []
    lines += [_line(id_text(each.key), each) for each in found[:KEYS_SHOWN_MAX]]
    if len(found) > KEYS_SHOWN_MAX:
        lines.append(f"and {len(found) - KEYS_SHOWN_MAX} more keys; use --json to see all")
    session.result({"released": released, "keys": rows}, "\n".join(lines) or "no unfinished uploads or stray manifests")


def _line(key: str, each: Usage) -> str:
    manifests = f"{each.manifests} manifests of {human_bytes(each.manifest_bytes)}"
    return f"{key}  {human_bytes(each.staged_bytes)} staged, {manifests}"
