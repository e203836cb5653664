"""`dds gateway token` and `dds gateway reader`: what the gateway's pages need from the command line."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from dds.apps.cli.common.session import Session
from dds.primitives.errors import InputError


def token(
    session: Session,
    revoke: Annotated[bool, typer.Option("--revoke", help="Delete the token, making the gateway read-only.")] = False,
) -> None:
    """Print the access token for the gateway's web page."""
    from dds.gateway.page.token import make_token, revoke_token

    home = session.open_home()
    home.client_config()  # fails with a hint if the home is not set up
    if revoke:
        revoke_token(home)
        session.result({"token": None}, "the token is revoked")
        return
    made = make_token(home)
    session.result({"token": made}, made)
    session.say("paste it under 'My content'. It can spend this home's money and read its private content; --revoke deletes it")


def reader(
    session: Session,
    out: Annotated[Path, typer.Option("--out", "-o", metavar="FILE", help="The output file.")] = Path("dds-reader.html"),
) -> None:
    """Save the browser reader as a local file.

    A gateway cannot alter a local copy, so it cannot steal the key of a private link.
    """
    from dds.gateway.page.assets import page_text
    from dds.storage.disk.fileops import write_atomic

    if out.exists():
        raise InputError(f"{out} already exists", hint="remove it, or choose another file with -o")
    write_atomic(out, page_text("reader").encode())
    session.result({"out": str(out)}, str(out))
    session.say("open it in a browser, and paste a link")
