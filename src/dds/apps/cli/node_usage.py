"""`dds node usage`: which keys use a stopped node without having stored a segment with it, and freeing that."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.node_home import load
from dds.apps.cli.session import Session
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.storage.strangers import Usage

KEYS_SHOWN_MAX = 20


def usage(
    session: Session,
    release: Annotated[
        list[str] | None,
        typer.Option("--release", metavar="KEY", help="Forget what this key staged, and its manifests that came alone."),
    ] = None,
) -> None:
    """Show who uses how much of this home's stopped node for uploads in progress and for manifests without a segment."""
    from dds.node.keep.own_store import open_own_store
    from dds.primitives.ids import id_text, parse_id
    from dds.storage import strangers

    keys = [parse_id(text, "key") for text in release or []]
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
    lines = [f"released   {released} uploads and manifests"] if keys else []
    lines += [_line(id_text(each.key), each) for each in found[:KEYS_SHOWN_MAX]]
    if len(found) > KEYS_SHOWN_MAX:
        lines.append(f"and {len(found) - KEYS_SHOWN_MAX} more keys: --json shows all")
    session.result({"released": released, "keys": rows}, "\n".join(lines) or "nobody uses anything")


def _line(key: str, each: Usage) -> str:
    manifests = f"{each.manifests} manifests of {human_bytes(each.manifest_bytes)}"
    return f"{key}  {human_bytes(each.staged_bytes)} staged, {manifests}"
