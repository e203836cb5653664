"""`dds import` and `dds export`: exchange content with IPFS tools as CAR files."""

from __future__ import annotations

import sys
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.links import AT_HELP, find_link, typed_name
from dds.apps.cli.common.read_prompt import read_prompt
from dds.apps.cli.common.session import Session, command, fields, progress_on, with_client
from dds.apps.cli.content.cid import STDIN, QuietOption, check_paths
from dds.apps.cli.content.get import STDOUT
from dds.apps.cli.content.put import (
    ClassName,
    DegradedOption,
    MaxPriceOption,
    TermOption,
    parse_price_max,
    put_options,
    puts_until,
    summary,
    with_consent,
)
from dds.client import name_uses
from dds.primitives.errors import StorageError
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from collections.abc import Callable

    from dds.client.read.exporting import ExportResult
    from dds.client.results import Progress
    from dds.client.session import ClientSession


class Reporter:
    """Forwards progress to the current display, if any. There may be none between two results."""

    to: Callable[[Progress], None]

    def __call__(self, progress: Progress) -> None:
        self.to(progress)


def register(app: typer.Typer) -> None:
    command(app, "import", transfers=True)(import_)
    command(app, transfers=True)(export)


def import_(
    session: Session,
    paths: Annotated[list[str], typer.Argument(metavar="FILE.car", help="CAR files. Use - for standard input.")],
    class_name: Annotated[ClassName, typer.Option("--class", help="Storage class, as for 'dds put'.")] = "auto",
    k: Annotated[int | None, typer.Option("-k", help="Data fragments per stripe, with class custom.")] = None,
    m: Annotated[int | None, typer.Option("-m", help="Parity fragments per stripe, with class custom.")] = None,
    dedup: Annotated[
        Literal["network", "home", "off"],
        typer.Option(help="Skip data that is already stored: by anyone (network), by this home (home), or never (off)."),
    ] = "network",
    term: TermOption = "",
    max_price: MaxPriceOption = "",
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quote without asking.")] = False,
    allow_degraded: DegradedOption = False,
    quiet: QuietOption = False,
    partial: Annotated[bool, typer.Option("--partial", help="Store the available blocks even if some are missing.")] = False,
) -> None:
    """Store the content of IPFS CAR files.

    Blocks are stored unchanged, so each root keeps its CID. Prints the ContentID of each root. The files may be compressed
    with gzip or Zstandard, and one DAG may be split across them.
    """
    options = put_options(class_name, k, m, "fixed", "all", hidden=False, dedup=dedup)
    options = replace(options, term=term, price_max=parse_price_max(max_price))
    session = replace(session, quiet=quiet)
    paths = check_paths(paths)
    allow_degraded, confirm = with_consent(session, yes=yes, allow_degraded=allow_degraded)
    options = replace(options, allow_degraded=allow_degraded)

    async def work(client: ClientSession) -> None:
        sources, report = [sys.stdin.buffer if path == STDIN else Path(path) for path in paths], Reporter()
        stored = []
        async with aclosing(client.import_car(sources, options, report, confirm=confirm, partial=partial)) as roots:
            while True:
                with progress_on(session) as report.to:
                    each = await anext(roots, None)
                if each is None:
                    break
                session.result({"path": paths[each.source], "root": each.root_text, **fields(each.result)}, each.content)
                stored.append(each.result)
                for line in summary(each.result, verbose=session.verbose, until=""):
                    session.say(line)
        if until := await puts_until(session, client, stored):
            session.say(f"{'the first to end is ' if len(stored) > 1 else ''}stored until {until}")

    with_client(session, work)


def export(
    session: Session,
    content: Annotated[str, typer.Argument(metavar="CONTENTID[/PATH]", help="The content to export, or a path inside it.")],
    out: Annotated[
        str | None,
        typer.Option("--out", "-o", metavar="FILE.car", help="Output file; - is standard output. [default: CONTENTID.car]"),
    ] = None,
    force: Annotated[bool, typer.Option("--force", "-f", help="Overwrite the output file if it exists.")] = False,
    partial: Annotated[bool, typer.Option("--partial", help="Leave out blocks that were never stored.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Pay for reads beyond the free allowance without asking.")] = False,
    at: Annotated[str | None, typer.Option("--at", metavar="TIME", help=AT_HELP)] = None,
) -> None:
    """Write content to an IPFS CAR file.

    Every block is verified. Read the file with 'dds import' or 'ipfs dag import'.
    """
    content = typed_name(session, content, name_uses.READ, at)
    link = find_link(session, content, at=at)
    target = None
    if out != STDOUT:
        from dds.client.read.exporting import car_path
        from dds.storage.trees.named_path import is_standard_output
        from dds.storage.trees.sink import check_output

        target = car_path(link, Path(out) if out else None)
        check_output(target, overwrite=force)
        target = None if is_standard_output(target) else target

    async def work(client: ClientSession) -> ExportResult:
        with progress_on(session) as report:
            to = target or sys.stdout.buffer
            return await client.export(
                link.cid,
                to,
                path=link.path,
                spelled=link.spelled,
                overwrite=force,
                partial=partial,
                progress=report,
                consent=read_prompt(session, yes=yes),
            )

    try:
        result = with_client(session, work)
    except StorageError as error:
        if exits.is_reader_gone(error.__cause__):
            raise exits.ReaderGone from None
        raise
    if target is not None:
        session.result({"out": str(target), **fields(result)}, str(target), exact=str(target))
    session.say(f"{result.blocks:,} blocks, {human_bytes(result.car_bytes)} in {result.seconds:.1f} s, every byte verified")
    if result.absent:
        session.say(f"note: linked blocks that were never stored and are not in the file: {result.absent:,}")
