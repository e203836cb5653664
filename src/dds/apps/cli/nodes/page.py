"""`dds node page`: serve "My node" on loopback."""

from __future__ import annotations

from typing import Annotated, Final

import typer

from dds.apps.cli.common.node_home import load
from dds.apps.cli.common.session import Session, run_async

PORT: Final = 8089


def page(
    session: Session,
    port: Annotated[int | None, typer.Option(min=0, max=65535, help=f"TCP port. [default: {PORT}, or a free one]")] = None,
) -> None:
    """Show the node's health, space, audits, earnings and traffic in a browser.

    The page is served to this machine only, until Ctrl-C. It changes nothing, and also works while the node is stopped.
    """
    import asyncio
    from functools import partial

    from dds.gateway.page.my_node import answer_locally
    from dds.runtime.http_server import listening

    files, _ = load(session)

    async def serve() -> None:
        async with listening(partial(answer_locally, files), "127.0.0.1", [PORT, 0] if port is None else [port]) as bound:
            session.result({"url": (url := f"http://127.0.0.1:{bound}/")}, url)
            session.say(f"Ctrl-C stops it. From another machine, first run: ssh -L {bound}:127.0.0.1:{bound} THIS_MACHINE")
            await asyncio.Event().wait()

    run_async(serve())
