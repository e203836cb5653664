"""`dds get`: fetch content or a range of it, verified, to a file, a directory or standard output."""

from __future__ import annotations

import os
import re
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.links import AT_HELP, find_link, pointing_to_versions, typed_name
from dds.apps.cli.common.read_prompt import read_prompt
from dds.apps.cli.common.session import Session, command, fields, progress_on, with_client
from dds.client import name_uses
from dds.content.names import default_name
from dds.primitives.errors import DDSError, InputError, StorageError
from dds.primitives.money import short_tokens
from dds.primitives.node_names import node_label
from dds.primitives.text import counted, printable
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.payment.read_quoter import ReadQuoter
    from dds.client.results import GetResult
    from dds.client.session import ClientSession

STDOUT: Final = "-"
GRANT_FILE_BYTES_MAX: Final = 1024
OFFSET_MAX: Final = (1 << 63) - 1
_RANGE = re.compile(r"(?:bytes=)?([0-9]{0,19})-([0-9]{0,19})", re.ASCII)


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(get)


def get(
    session: Session,
    content: Annotated[
        str,
        typer.Argument(
            metavar="CONTENTID[/PATH]",
            help="The content to download, or a path inside it. A name from 'dds list' works too. "
            "With --all: the directory to fill, unless -o names it.",
            show_default=False,
        ),
    ] = "",
    out: Annotated[
        str | None,
        typer.Option(
            "--out",
            "-o",
            metavar="OUT",
            help="Output path. DIR/ writes into that directory, creating it if needed; - is standard output. "
            "[default: the content's name]",
        ),
    ] = None,
    byte_range: Annotated[
        str | None,
        typer.Option(
            "--range",
            metavar="A-B",
            help="Download only bytes A to B, inclusive. A- reads to the end; -N reads the last N bytes.",
        ),
    ] = None,
    path: Annotated[str, typer.Option("--path", metavar="SUB/FILE", help="Download only this file or subdirectory.")] = "",
    force: Annotated[
        bool,
        typer.Option("--force", "-f", help="Overwrite existing files of the same names. Other files are left alone."),
    ] = False,
    max_size: Annotated[
        str | None,
        typer.Option(
            "--max-size", metavar="SIZE", help="Fail before writing if the content is larger than SIZE, for example 10GB."
        ),
    ] = None,
    region: Annotated[
        str | None,
        typer.Option("--region", metavar="REGION", help="Prefer nodes near this region. [default: region in config.toml]"),
    ] = None,
    grant: Annotated[
        Path | None,
        typer.Option("--grant", metavar="FILE", help="Pay for the download with a sponsor's grant (see 'dds wallet grant')."),
    ] = None,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print only the output path and errors.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Pay for reads beyond the free allowance without asking.")] = False,
    no_quote: Annotated[
        bool, typer.Option("--no-quote", help="Start without a quote, and read as far as the free allowance lasts.")
    ] = False,
    keep_going: Annotated[
        bool,
        typer.Option(
            "--keep-going",
            help="Get all other files if some are unavailable (exit status 4) or cannot be written (1), and list those.",
        ),
    ] = False,
    everything: Annotated[
        bool,
        typer.Option(
            "--all", help="Write the newest version of everything that this identity has: objects, sites, buckets and uploads."
        ),
    ] = False,
    all_versions: Annotated[
        bool, typer.Option("--all-versions", help="With --all: also write the older versions of objects and sites.")
    ] = False,
    backup: Annotated[
        Path | None,
        typer.Option("--backup", metavar="FILE", help="With --all: use this key backup, and every key of its root."),
    ] = None,
    passphrase_file: Annotated[
        Path | None,
        typer.Option(
            "--passphrase-file",
            metavar="FILE",
            help="Read the passphrase from the first line of FILE. [default: prompt for it]",
        ),
    ] = None,
    store: Annotated[
        list[Path] | None,
        typer.Option(
            "--store",
            metavar="DIR",
            help="With --all: read this node's directory or disk instead of the network, without changing it. Repeatable.",
        ),
    ] = None,
    key: Annotated[
        list[str] | None,
        typer.Option("--key", metavar="NAME", help="With --all: also look for the working key of this name. Repeatable."),
    ] = None,
    exclude: Annotated[
        list[str] | None,
        typer.Option(
            "--exclude",
            metavar="PATTERN",
            help="Do not download entries that match this pattern or path, as for 'dds put'. "
            "With --force, nothing is written if it matches nothing. Repeatable.",
        ),
    ] = None,
    exclude_file: Annotated[
        list[Path] | None, typer.Option("--exclude-file", metavar="FILE", help="Take each line as an --exclude. Repeatable.")
    ] = None,
    at: Annotated[str | None, typer.Option("--at", metavar="TIME", help=AT_HELP)] = None,
) -> None:
    """Download content or a backup, and verify every byte.

    If OUT is a directory, the content is written into it, and files that it already has are not fetched. A download that fails
    leaves the output unchanged; run it again to resume. A download beyond the free allowance shows its price first, and asks.

    'dds get --all DIR' also writes DIR/index.json, with names, dates, links and owners. If something is missing, it writes the
    rest and exits with status 4.
    """
    session = replace(session, quiet=quiet)
    if exclude_file:
        from dds.storage.trees.exclude_files import pattern_lines

        exclude = [*(line for file in exclude_file for line in pattern_lines(file.expanduser())), *(exclude or ())]
    if not (content or (everything and out)):
        from typer import Exit

        message = "--all needs a directory to write into" if everything else "give a ContentID, a link or a name to download"
        raise Exit(
            exits.tell(message, hint="see: dds get --help", code="usage", exit_code=exits.BAD_INPUT, as_json=session.json)
        )
    if everything:
        if any((byte_range, path, at, force, max_size, region, grant, no_quote, exclude)):
            raise InputError("--all takes a directory, and none of the options for one object", hint="dds get --all DIR")
        if (content and out) or out == STDOUT:
            raise InputError("--all needs exactly one directory to write into", hint="dds get --all DIR")
        if passphrase_file is not None and backup is None:
            raise InputError("--passphrase-file needs --backup")
        from dds.apps.cli.content.get_all import get_everything

        get_everything(
            session, Path(out or content), backup, passphrase_file, store or (), key or (), all_versions=all_versions, yes=yes
        )
        return
    if all_versions or backup or passphrase_file or store or key:
        raise InputError("--all-versions, --backup, --passphrase-file, --store and --key need --all", hint="dds get --all DIR")
    content = typed_name(session, content, name_uses.READ, at)
    link = find_link(session, content, path, at=at, consent=partial(read_prompt, session, yes=yes))
    root, inner = link.cid, link.path
    window = parse_range(byte_range) if byte_range is not None else None
    size_max = session.size(max_size) if max_size is not None else None
    name = link.filename
    is_directory = (out or "").endswith(("/", os.sep))  # Path drops a trailing slash

    def quoter_of(client: ClientSession) -> ReadQuoter:
        return client.read_quoter([root], None if no_quote else read_prompt(session, yes=yes))

    async def find_name(client: ClientSession) -> str:
        async with quoter_of(client).paying():
            return await client.name_inside(root, link.key)

    if link.key and not (name or inner) and (out is None or is_directory or Path(out).is_dir()):
        name = with_client(session, find_name)
    name = name or default_name(root, inner)
    target = None
    if out != STDOUT:
        from dds.storage.trees.named_path import as_stored, is_standard_output, suggested_path
        from dds.storage.trees.sink import check_output

        target = Path(as_stored(str(Path(out) if out else suggested_path(name))))
        check_output(target, overwrite=force, into=is_directory)
        target = None if is_standard_output(target) else target
    is_into = is_directory or (target is not None and target.is_dir())

    async def work(client: ClientSession) -> GetResult:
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
                quoter=quoter_of(client),
                keep_going=keep_going,
                exclude=exclude or (),
            )

    sponsor = read_grant(grant) if grant is not None else b""
    try:
        with exits.resumable(target is not None), pointing_to_versions(session, content, path):
            result = with_client(session, work, region=region, grant=sponsor)
    except DDSError as error:
        if isinstance(error, StorageError) and exits.is_reader_gone(error.__cause__):
            raise exits.ReaderGone from None  # as in any command: the output's reader has closed it
        if isinstance(refused := error.fields.get("unwritable"), list) and len(refused) > 1 and not session.json:
            for each in refused:
                replace(session, quiet=False).say(_cannot_write(each["path"], each["what"]))
            error.message = f"nothing was written, because the destination cannot take these {len(refused):,} entries"
        raise
    if target is not None:
        where = str(target / name if is_into and result.kind != "directory" else target)
        session.result({"out": where, **fields(result)}, where, exact=where)
    for line in summary(result):
        session.say(line)
    if result.left_out or result.missing or result.unwritable:
        for line in _left_out(result) if quiet else ():
            replace(session, quiet=False).say(line)
        result.require_complete()
        from typer import Exit

        raise Exit(exits.FAILED)


def read_grant(path: Path) -> bytes:
    """
    Raises:
        InputError: the file is unreadable, or too large to be a grant.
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
            f"invalid range: {text[:40]!r}",
            hint="use A-B (inclusive), A- to read to the end, or -N for the last N bytes",
        )
    if not match[1]:
        if not 0 < int(match[2]) <= OFFSET_MAX:
            raise InputError(f"the range is empty or too large: {text[:40]!r}")
        return -int(match[2]), None
    first = int(match[1])
    stop = int(match[2]) + 1 if match[2] else None
    if first > OFFSET_MAX or (stop is not None and not first < stop <= OFFSET_MAX):
        raise InputError(f"the range is empty or too large: {text[:40]!r}")
    return first, stop


def _cannot_write(path: str, why: str) -> str:
    return f"cannot write {path}: {why}"


def _left_out(result: GetResult) -> list[str]:
    lines = [f"not written: {entry.path} is {entry.what}" for entry in result.left_out]
    lines += [_cannot_write(entry.path, entry.what) for entry in result.unwritable]
    return lines + [f"missing: {printable(entry.path)}" for entry in result.missing]


def summary(result: GetResult) -> list[str]:
    """The summary of a download."""
    new_bytes = result.content_bytes - result.resumed_bytes - result.present_bytes
    speed = f" ({human_bytes(int(new_bytes / result.seconds))}/s)" if result.seconds > 0 and new_bytes > 0 else ""
    links = f"{counted(result.symlinks, 'symbolic link')}, " if result.symlinks else ""
    what = f"{counted(result.files - result.symlinks, 'file')}, {links}" if result.kind == "directory" else ""
    lines = [
        f"{what}{human_bytes(result.content_bytes)} in {result.seconds:.1f} s{speed}, "
        f"{human_bytes(result.moved_bytes)} transferred, every byte verified"
    ]
    if result.resumed_bytes:
        lines.append(f"resumed: {human_bytes(result.resumed_bytes)} was already downloaded")
    if result.present_bytes:
        lines.append(f"{human_bytes(result.present_bytes)} was already in the destination, and was not fetched")
    if result.excluded:
        lines.append(f"{result.excluded:,} {'entry was' if result.excluded == 1 else 'entries were'} excluded")
    if result.cached_bytes:
        lines.append(f"{human_bytes(result.cached_bytes)} came from this home's disk cache, not from the network")
    if result.edge_bytes:
        lines.append(f"{human_bytes(result.edge_bytes)} came from an edge cache")
    if result.decoded_stripes:
        lines.append(f"{counted(result.decoded_stripes, 'stripe')} rebuilt from the remaining fragments")
    if result.paid:
        lines.append(f"download cost: {short_tokens(result.paid)}, promised to the nodes in vouchers")
    lines += _left_out(result)
    for each in result.culprits:
        lines.append(f"warning: node {node_label(each.node, each.node_name, whole=True)} sent corrupt data: {each.reason}")
    if result.culprits:
        lines.append("hint: the download is correct; 'dds audit' checks what the content's holders store")
    return lines
