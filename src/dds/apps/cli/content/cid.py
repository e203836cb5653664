"""`dds cid`: compute the ContentID that `dds put` would print, without a network."""

from __future__ import annotations

import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, BinaryIO, Final, Literal

import typer

from dds.apps.cli.common.session import Session, command
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError

if TYPE_CHECKING:
    from dds.storage.trees.source_types import SourceOptions

Chunker = Literal["fixed", "fastcdc"]
ChunkerOption = Annotated[
    Chunker,
    typer.Option(
        "--chunker",
        help="How to split files. fixed gives the same ContentID as 'ipfs add'; fastcdc deduplicates edited files better.",
    ),
]
HiddenOption = Annotated[bool, typer.Option("--hidden", help="Include hidden files, whose names start with a dot.")]
FollowOption = Annotated[
    bool,
    typer.Option("--follow-symlinks", help="Inside directories, store the targets of symbolic links instead of the links."),
]
ExcludeOption = Annotated[
    list[str] | None,
    typer.Option(
        "--exclude",
        metavar="PATTERN",
        help="Skip entries that match this .gitignore-style pattern. Repeatable. Patterns are also read from .ddsignore files.",
    ),
]
ModeOption = Annotated[
    bool, typer.Option("--preserve-mode", help="Include permissions, which 'dds get' restores. Changes the ContentID.")
]
MtimeOption = Annotated[
    bool, typer.Option("--preserve-mtime", help="Include modification times, which 'dds get' restores. Changes the ContentID.")
]
QuietOption = Annotated[bool, typer.Option("--quiet", "-q", help="Print only the ContentID and errors.")]
STDIN: Final = "-"


def register(app: typer.Typer) -> None:
    command(app)(cid)


def cid(
    session: Session,
    paths: Annotated[list[str], typer.Argument(metavar="PATH", help="Files or directories. Use - for standard input.")],
    chunker: ChunkerOption = "fixed",
    hidden: HiddenOption = False,
    follow_symlinks: FollowOption = False,
    exclude: ExcludeOption = None,
    quiet: QuietOption = False,
    preserve_mode: ModeOption = False,
    preserve_mtime: MtimeOption = False,
) -> None:
    """Compute a ContentID without storing anything."""
    from dds.storage.trees.source_types import SourceOptions

    paths = check_paths(paths)
    options = SourceOptions(chunker, hidden, follow_symlinks, tuple(exclude or ()), preserve_mode, preserve_mtime)
    session = replace(session, quiet=quiet)
    for path in paths:
        found = stream_cid(sys.stdin.buffer, chunker) if path == STDIN else path_cid(Path(path), options)
        if path != STDIN and (exclude or Path(path).is_dir()):
            from dds.storage.trees.source_facts import check_patterns

            for line in check_patterns(Path(path), options, is_public=False):
                session.say(f"note: {line}")
        session.result({"path": path, "content": found}, cid_text(found))
        if session.verbose and path != STDIN:
            _tell_left_out(session, Path(path), options)


def check_paths(paths: list[str]) -> list[str]:
    """Check up front that every path can be stored, and that standard input is named at most once.

    Returns:
        the paths as spelled on disk, in case they were typed on another system.

    Raises:
        InputError: naming the path.
    """
    from dds.storage.trees.named_path import as_stored, is_stream, own_descriptor

    if "" in paths:
        raise InputError("a path is empty", hint="use . for the current directory; in a script, check for an unset variable")
    paths = [as_stored(path) for path in paths]
    for path in paths:
        if path != STDIN:
            is_stream(Path(path))
    if sum(path == STDIN or own_descriptor(Path(path)) == 0 for path in paths) > 1:
        raise InputError("standard input can be read only once")
    return paths


def _tell_left_out(session: Session, path: Path, options: SourceOptions) -> None:
    """Print the warnings that a put would print about the source."""
    from dds.storage.trees.named_path import is_stream
    from dds.storage.trees.source_facts import look_at

    if not is_stream(path):
        for note in look_at(path, options)[1]:
            session.say(f"note: {note}")


def path_cid(path: Path, options: SourceOptions) -> CID:
    """Compute the ContentID that a put of `path` gives. `path` may be a stream."""
    from dds.storage.trees.named_path import readable, wait_for_bytes
    from dds.storage.trees.source import compute_cid

    with readable(path) as source:
        if isinstance(source, Path):
            return compute_cid(source, options)
        wait_for_bytes(source)
        return stream_cid(source, options.chunker)


def stream_cid(stream: BinaryIO, chunker: str) -> CID:
    """The ContentID of a file with the stream's bytes."""
    from dds.client.write.stoppable_input import StoppableInput
    from dds.content.builder import FileBuilder, PostOrder
    from dds.content.chunking import make_chunker, read_chunks

    source = StoppableInput(stream, lambda: False)  # it polls: a blocking read misses a Ctrl-C that arrives as it begins
    builder = FileBuilder(PostOrder(lambda block, position: None))
    for chunk in read_chunks(source.read, make_chunker(chunker)):
        builder.add(chunk)
    return builder.finish().cid
