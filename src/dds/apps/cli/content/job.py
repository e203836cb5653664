"""`dds job`: the puts that this home has begun and not finished."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from dds.apps.cli.common.asking import ask_yes
from dds.apps.cli.common.session import Session, command, fields, group, with_client
from dds.primitives.errors import InputError
from dds.primitives.text import counted, printable
from dds.primitives.units import human_bytes


def app() -> typer.Typer:
    made = group("job", "Show or abandon unfinished puts.")
    command(made, "list")(list_jobs)
    command(made)(abandon)
    return made


def list_jobs(session: Session) -> None:
    """List the puts that are running or can be resumed.

    To resume one, run the same put again. What it has stored stays paid for meanwhile.
    """
    from dds.client.write.unfinished import unfinished_puts
    from dds.runtime.dates import date_text
    from dds.storage.client_state.catalog import Catalog

    home = session.open_home()
    home.client_config()
    with Catalog(home.catalog_file) as catalog:
        jobs = unfinished_puts(catalog)
    lines = [
        f"{printable(each.path)}{' (private)' if each.private else ''}: {human_bytes(each.done_bytes)} of "
        f"{human_bytes(each.total_bytes)}; "
        + ("running" if each.running else f"stopped {date_text(each.active_ms)}, expires {date_text(each.expires_ms)}")
        for each in jobs
    ]
    session.result({"jobs": [*map(fields, jobs)]}, "\n".join(lines) or "no unfinished puts")


def abandon(
    session: Session,
    path: Annotated[str, typer.Argument(metavar="PATH", help="The file or directory that was being put.")],
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask.")] = False,
) -> None:
    """Give up an unfinished put, and stop paying for its data.

    Stored objects keep all that they need. The next put of PATH starts from the beginning.
    """
    from dds.client.write.unfinished import stopped_puts
    from dds.storage.client_state.catalog import Catalog

    home = session.open_home()
    home.client_config()
    with Catalog(home.catalog_file) as catalog:
        stopped_puts(catalog, path)
    if not yes:
        if session.json or not sys.stdin.isatty():
            raise InputError("the put was not abandoned", hint="confirm with --yes")
        ask_yes(f"Give up what was uploaded of {printable(path)}?", abort=True)
    released = with_client(session, lambda client: client.abandon(path))
    session.result(
        {"path": path, "released": released}, f"abandoned the put; stopped paying for {counted(released, 'segment')}"
    )
