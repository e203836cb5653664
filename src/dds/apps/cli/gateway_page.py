"""`dds gateway token` and `dds gateway reader`: what the gateway's pages need from the command line."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from dds.apps.cli.session import Session
from dds.primitives.errors import InputError


def token(
    session: Session,
    revoke: Annotated[bool, typer.Option("--revoke", help="End the present one: the gateway only reads again.")] = False,
) -> None:
    """Print the token with which the gateway's page stores for this home and shows its contents."""
    from dds.gateway.page.token import make_token, revoke_token

    home = session.open_home()
    home.client_config()  # fails with its hint where this is no home
    if revoke:
        revoke_token(home)
        session.result({"token": None}, "there is no token now")
        return
    made = make_token(home)
    session.result({"token": made}, made)
    session.say("paste it under 'My content'. It spends this home's money and opens its private contents; --revoke ends it")


def reader(
    session: Session,
    out: Annotated[Path, typer.Option("--out", "-o", metavar="FILE", help="Where to.")] = Path("dds-reader.html"),
) -> None:
    """Write a page that opens links from your own disk: no gateway can change it, so none can take a private link's key."""
    from dds.gateway.page.assets import page_text
    from dds.storage.fileops import write_atomic

    if out.exists():
        raise InputError(f"{out} exists already", hint="remove it, or name another file with -o")
    write_atomic(out, page_text("reader").encode())
    session.result({"out": str(out)}, str(out))
    session.say("open it in a browser, and paste a link")
