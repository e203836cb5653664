"""`dds top`: a live view of the network's nodes and the health of this home's objects.

This module handles refreshing and quitting. client/overview.py collects the data, and top_screen.py lays it out.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.session import Session, command, fields, run_async

if TYPE_CHECKING:
    from dds.client.overview import Observer, Picture

EVERY_S: Final = 2.0
QUIT_KEYS: Final = b"qQ\x04"  # and Ctrl-C; the last is Ctrl-D


def register(app: typer.Typer) -> None:
    command(app)(top)


def top(
    session: Session,
    once: Annotated[bool, typer.Option("--once", help="Print one snapshot and exit. This is the default in a pipe.")] = False,
    every: Annotated[float, typer.Option(metavar="SECONDS", min=0.5, max=3600, help="Refresh interval.")] = EVERY_S,
) -> None:
    """Watch nodes and the health of your content live.

    Shows how much content fits, which disks limit that, and each node's space, traffic and pay. Press q to quit.
    """
    home = session.open_home()
    home.client_config()  # fails with its hint before anything heavy is imported
    from dds.client.overview import NodeRow, Observer
    from dds.devnet.devnet import Devnet

    def members() -> list[NodeRow]:
        devnet = Devnet(home)
        found = devnet.status() if devnet.exists else []
        return [NodeRow(each.name, each.id, each.state, each.region, each.operator, each.roles) for each in found]

    is_live = sys.stdout.isatty() and not (once or session.json)

    async def work() -> Picture | None:
        async with Observer(home, members) as observer:
            if not is_live:
                return await observer.picture(whole=True)
            await _watch(observer, every)
            return None

    try:
        picture = run_async(work(), verbose=session.verbose and not is_live)
    except KeyboardInterrupt:
        if not is_live:
            raise
        return
    if picture is not None:
        from dds.apps.cli.admin.top_screen import lines_of

        width = os.get_terminal_size(sys.stdout.fileno()).columns if sys.stdout.isatty() else 0
        session.result(fields(picture), lines_of(picture, width or None))  # a terminal of unknown size reports 0


async def _watch(observer: Observer, every_s: float) -> None:
    """Redraw until the user presses `q`."""
    import asyncio

    from dds.runtime.tasks import cancel_all

    ended = asyncio.Event()
    with _keys(ended.set):
        drawing, ending = asyncio.create_task(_draw(observer, every_s)), asyncio.create_task(ended.wait())
        try:
            await asyncio.wait((drawing, ending), return_when=asyncio.FIRST_COMPLETED)
            if drawing.done():
                drawing.result()  # only an error ends it
        finally:
            await cancel_all((drawing, ending))


async def _draw(observer: Observer, every_s: float) -> None:
    """Redraw forever, retrying if the network does not answer."""
    import asyncio

    from rich.console import Console
    from rich.live import Live
    from rich.text import Text

    from dds.apps.cli.admin.top_screen import lines_of
    from dds.primitives.errors import UnavailableError
    from dds.primitives.text import printable

    console = Console(highlight=False)
    with Live(Text("loading"), console=console, screen=True, auto_refresh=False) as live:
        while True:
            try:
                lines = lines_of(await observer.picture(whole=False), console.width, console.height)
            except UnavailableError as error:
                lines = [printable(error.message), "trying again"]
            live.update(Text("\n".join(lines), no_wrap=True, overflow="crop"), refresh=True)
            await asyncio.sleep(every_s)


@contextmanager
def _keys(end: Callable[[], None]) -> Iterator[None]:
    """Read single key presses inside the block, then restore the terminal."""
    import asyncio
    import termios
    import tty

    if not sys.stdin.isatty():
        yield
        return
    loop, descriptor = asyncio.get_running_loop(), sys.stdin.fileno()
    before = termios.tcgetattr(descriptor)

    def heard() -> None:
        keys = os.read(descriptor, 64)
        if not keys or any(key in QUIT_KEYS for key in keys):
            end()

    tty.setcbreak(descriptor, termios.TCSANOW)  # a key pressed early counts
    loop.add_reader(descriptor, heard)
    try:
        yield
    finally:
        loop.remove_reader(descriptor)
        termios.tcsetattr(descriptor, termios.TCSADRAIN, before)
