"""`dds get`: fetch content or a range of it, verified, to a file, a directory or standard output."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli import exits
from dds.apps.cli.links import find_link
from dds.apps.cli.links import split_content as split_content
from dds.apps.cli.session import Session, command, fields, progress_on, with_client
from dds.content.names import default_name as default_name
from dds.primitives.errors import InputError, StorageError
from dds.primitives.ids import id_text
from dds.primitives.money import format_tokens
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.client import Client
    from dds.client.results import GetResult

STDOUT: Final = "-"
GRANT_FILE_BYTES_MAX: Final = 1024
OFFSET_MAX: Final = (1 << 63) - 1
_RANGE = re.compile(r"(?:bytes=)?([0-9]{0,19})-([0-9]{0,19})", re.ASCII)


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(get)


def get(
    session: Session,
    content: Annotated[str, typer.Argument(metavar="CONTENTID[/PATH]", help="What to fetch.")],
    out: Annotated[
        str | None,
        typer.Option(
            "--out",
            "-o",
            metavar="OUT",
            help="Where to; DIR/ is a directory, made if need be; - is standard output [default: the content's name, here]",
        ),
    ] = None,
    byte_range: Annotated[
        str | None,
        typer.Option(
            "--range", metavar="A-B", help="Only bytes A to B, as in HTTP: both included; A- to the end; -N the last N."
        ),
    ] = None,
    path: Annotated[str, typer.Option("--path", metavar="SUB/FILE", help="A file or directory inside.")] = "",
    force: Annotated[
        bool,
        typer.Option("--force", "-f", help="Replace a file at OUT; in a directory, files of the same names, and nothing else."),
    ] = False,
    max_size: Annotated[
        str | None, typer.Option("--max-size", metavar="SIZE", help="Refuse more than that before any is written: 10GB, 1.5TB.")
    ] = None,
    region: Annotated[
        str | None, typer.Option("--region", metavar="REGION", help="Read as from there. [default: that of config.toml]")
    ] = None,
    grant: Annotated[
        Path | None, typer.Option("--grant", metavar="FILE", help="A grant for this home: its sponsor pays what is not free.")
    ] = None,
) -> None:
    """Fetch CONTENTID, check every byte against it, and write it to OUT, or into OUT where that is a directory."""
    link = find_link(session, content, path)
    root, inner = link.cid, link.path
    window = parse_range(byte_range) if byte_range is not None else None
    size_max = session.size(max_size) if max_size is not None else None
    name = link.filename
    if link.key and not (name or inner) and (out is None or out.endswith("/") or Path(out).is_dir()):
        name = with_client(session, lambda client: client.name_inside(root, link.key))
    name = name or default_name(root, inner)
    target = None if out == STDOUT else Path(out or name)
    is_directory = (out or "").endswith("/")  # a path forgets that
    if target is not None:
        from dds.storage.named_path import as_stored, is_standard_output
        from dds.storage.sink import check_output

        target = Path(as_stored(str(target)))
        check_output(target, overwrite=force, into=is_directory)
        target = None if is_standard_output(target) else target
    is_into = is_directory or (target is not None and target.is_dir())

    async def work(client: Client) -> GetResult:
        with progress_on(session) as report:
            to = target or sys.stdout.buffer
            return await client.get(
                root,
                to,
                path=inner,
                name=name,
                byte_range=window,
                overwrite=force,
                into=is_directory,
                size_max=size_max,
                progress=report,
                key=link.key or client.keys.key_of,
            )

    sponsor = read_grant(grant) if grant is not None else b""
    try:
        result = with_client(session, work, region=region, grant=sponsor)
    except StorageError as error:
        if isinstance(error.__cause__, BrokenPipeError):
            raise error.__cause__ from None  # as of any command: whoever read the output has had enough
        raise
    if target is not None:
        where = str(target / name if is_into and result.kind != "directory" else target)
        session.result({"out": where, **fields(result)}, where, exact=where)
    for line in summary(result):
        session.say(line)
    if result.left_out:
        raise typer.Exit(exits.FAILED)


def read_grant(path: Path) -> bytes:
    """
    Raises:
        InputError: not to be read, or too large to be a grant.
    """
    try:
        with path.open("rb") as file:
            raw = file.read(GRANT_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise InputError(f"cannot read the grant {path}: {error.strerror}") from None
    if len(raw) > GRANT_FILE_BYTES_MAX:
        raise InputError(f"{path} is too large to be a grant")
    return raw


def parse_range(text: str) -> tuple[int, int | None]:
    """`A-B` (both included) or `A-` -> the half-open range (A, B + 1), or (A, None) to the end; `-N` -> (-N, None), the last N.

    Raises:
        InputError: not of that form, or empty.
    """
    match = _RANGE.fullmatch(text.strip())
    if match is None or not (match[1] or match[2]):
        raise InputError(
            f"not a range: {text[:40]!r}",
            hint="the form is A-B, both included, A- for all from A on, or -N for the last N bytes",
        )
    if not match[1]:
        if not 0 < int(match[2]) <= OFFSET_MAX:
            raise InputError(f"an empty range, or one beyond any file: {text[:40]!r}")
        return -int(match[2]), None
    first = int(match[1])
    stop = int(match[2]) + 1 if match[2] else None
    if first > OFFSET_MAX or (stop is not None and not first < stop <= OFFSET_MAX):
        raise InputError(f"an empty range, or one beyond any file: {text[:40]!r}")
    return first, stop


def summary(result: GetResult) -> list[str]:
    """What a person wants to know about a get."""
    speed = f"{human_bytes(int(result.content_bytes / result.seconds))}/s" if result.seconds > 0 else "at once"
    what = f"{result.files:,} files, " if result.kind == "directory" else ""
    lines = [
        f"{what}{human_bytes(result.content_bytes)} in {result.seconds:.1f} s ({speed}), "
        f"{human_bytes(result.moved_bytes)} moved, every byte verified"
    ]
    if result.resumed_bytes:
        lines.append(f"resumed: {human_bytes(result.resumed_bytes)} had been downloaded already")
    if result.edge_bytes:
        lines.append(f"{human_bytes(result.edge_bytes)} came from an edge cache")
    if result.decoded_stripes:
        lines.append(f"{result.decoded_stripes} stripes were rebuilt from the fragments that were left")
    if result.paid:
        lines.append(f"{format_tokens(result.paid)} promised to nodes for what was not free")
    lines += [f"not written: {entry.path} is {entry.what}" for entry in result.left_out]
    return lines + [f"warning: node {id_text(culprit.node)} sent wrong bytes: {culprit.reason}" for culprit in result.culprits]
