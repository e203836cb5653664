"""`dds import` and `dds export`: content as CAR files, which is how IPFS software passes whole DAGs on."""

from __future__ import annotations

import sys
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from dds.apps.cli.cid import STDIN, QuietOption, check_paths
from dds.apps.cli.get import STDOUT
from dds.apps.cli.links import find_link
from dds.apps.cli.put import ClassName, parse_price_max, put_options, quote_prompt, summary
from dds.apps.cli.session import Session, command, fields, progress_on, with_client
from dds.content.names import default_name
from dds.primitives.errors import StorageError
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from collections.abc import Callable

    from dds.client.client import Client
    from dds.client.read.exporting import ExportResult
    from dds.client.results import Progress


class Reporter:
    """Passes progress on to whatever shows it now: between two results nothing may."""

    to: Callable[[Progress], None]

    def __call__(self, progress: Progress) -> None:
        self.to(progress)


def register(app: typer.Typer) -> None:
    command(app, "import", transfers=True)(import_)
    command(app, transfers=True)(export)


def import_(
    session: Session,
    paths: Annotated[list[str], typer.Argument(metavar="FILE.car", help="CAR files; - reads one from standard input.")],
    class_name: Annotated[ClassName, typer.Option("--class", help="As of dds put.")] = "auto",
    k: Annotated[int | None, typer.Option("-k", help="Data fragments a stripe (class custom).")] = None,
    m: Annotated[int | None, typer.Option("-m", help="Parity fragments a stripe (class custom).")] = None,
    dedup: Annotated[
        Literal["network", "home", "off"],
        typer.Option(help="What need not be sent: what the network has; what this home has put; nothing."),
    ] = "network",
    term: Annotated[
        str, typer.Option(metavar="TERM", help="How long it is paid for: 30d, 18 months, 5y, or a number of epochs.")
    ] = "",
    max_price: Annotated[
        str, typer.Option("--max-price", metavar="AMOUNT", help="The most per TiB of fragments and 720 epochs.")
    ] = "",
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quote without being asked.")] = False,
    quiet: QuietOption = False,
    partial: Annotated[bool, typer.Option("--partial", help="Store what is there, though blocks are missing.")] = False,
) -> None:
    """Store what is in CAR files, as IPFS software made it, and print the ContentID of each root."""
    options = put_options(class_name, k, m, "fixed", "all", hidden=False, dedup=dedup)
    options = replace(options, term=term, price_max=parse_price_max(max_price))
    session = replace(session, quiet=quiet)
    paths = check_paths(paths)
    confirm = quote_prompt(session, accept=yes)

    async def work(client: Client) -> None:
        for path in paths:
            source, report = sys.stdin.buffer if path == STDIN else Path(path), Reporter()
            async with aclosing(client.import_car(source, options, report, confirm=confirm, partial=partial)) as roots:
                while True:
                    with progress_on(session) as report.to:
                        each = await anext(roots, None)
                    if each is None:
                        break
                    session.result({"path": path, "root": each.root_text, **fields(each.result)}, each.content)
                    for line in summary(each.result):
                        session.say(line)

    with_client(session, work)


def export(
    session: Session,
    content: Annotated[str, typer.Argument(metavar="CONTENTID[/PATH]", help="What to write, with all that is in it.")],
    out: Annotated[
        str | None,
        typer.Option("--out", "-o", metavar="FILE.car", help="Where to; - is standard output. [default: CONTENTID.car, here]"),
    ] = None,
    force: Annotated[bool, typer.Option("--force", "-f", help="Replace a file at OUT.")] = False,
) -> None:
    """Write CONTENTID to a CAR file, every block checked: IPFS software takes it, as does dds import."""
    link = find_link(session, content)
    target = None if out == STDOUT else Path(out or f"{default_name(link.cid, link.path)}.car")
    if target is not None:
        from dds.storage.named_path import is_standard_output
        from dds.storage.sink import check_output

        check_output(target, overwrite=force)
        target = None if is_standard_output(target) else target

    async def work(client: Client) -> ExportResult:
        with progress_on(session) as report:
            to = target or sys.stdout.buffer
            return await client.export(link.cid, to, path=link.path, spelled=link.spelled, overwrite=force, progress=report)

    try:
        result = with_client(session, work)
    except StorageError as error:
        if isinstance(error.__cause__, BrokenPipeError):
            raise error.__cause__ from None
        raise
    if target is not None:
        session.result({"out": str(target), **fields(result)}, str(target), exact=str(target))
    session.say(f"{result.blocks:,} blocks, {human_bytes(result.car_bytes)} in {result.seconds:.1f} s, every byte verified")
