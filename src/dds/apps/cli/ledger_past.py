"""`dds ledger checkpoint`, `restore` and `archive`: a ledger's state and its past, as files.

Decides whose word a checkpoint needs: it is believed under a head that a pinned host has signed. An archive is the host's word
until somebody applies its blocks anew (`dds ledger verify --from FILE`).
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.ledger_session import Desk, with_ledger
from dds.apps.cli.ledger_text import duration_text
from dds.apps.cli.session import Session, command_hint, run_async
from dds.primitives.errors import ConfigError, InputError, IntegrityError, NotFoundError
from dds.primitives.ids import parse_id

if TYPE_CHECKING:
    from dds.apps.cli.ledger_archive import Archive, End
    from dds.runtime.ledger_client import LedgerClient, LedgerEvent
    from dds.storage.home import Home
    from dds.storage.ledger_home import LedgerHome
    from dds.wire.ledger_api import Head

LINES_AT_ONCE: Final = 64  # of an archive, between two syncs


def checkpoint(
    session: Session,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="Where to.")],
    force: Annotated[bool, typer.Option("--force", "-f", help="Replace what is at FILE.")] = False,
) -> None:
    """Write the ledger's whole state, as of its host's newest checkpoint, to FILE; the same command goes on after a break."""
    if file.exists() and not force:
        raise InputError(f"{file} exists already", hint="choose another place, or replace it with --force")

    async def work(desk: Desk) -> tuple[Head, Head]:
        from dds.runtime.ledger_checkpoints import fetch

        newest = await desk.client.head()
        with part_progress(session) as report:
            return await fetch(desk.client, file, report), newest

    head, newest = with_ledger(session, work)
    behind = max(0, newest.height - head.height)
    session.result(
        {
            "file": str(file),
            "height": head.height,
            "epoch": head.epoch,
            "root": head.root.hex(),
            "size": file.stat().st_size,
            "blocks_behind": behind,
        },
        str(file),
    )
    session.say(f"the ledger at block {head.height:,}; a host begins with it: {command_hint('ledger restore FILE', session)}")
    if behind:
        age = duration_text(newest.time_ms - head.time_ms)
        session.say(f"the last {age}, up to block {newest.height:,}, are not in it: the host has no newer checkpoint yet")


def restore(
    session: Session,
    source: Annotated[str, typer.Argument(metavar="FILE|NODEID@host:port", help="A checkpoint, or a host of the ledger.")],
    host: Annotated[
        str | None,
        typer.Option("--host", metavar="NODEID", help="Whose signature FILE must have. [default: a host that this home knows]"),
    ] = None,
) -> None:
    """Begin this home's ledger with a checkpoint, where it has none: after a disk was lost, or as a further host."""
    from dds.storage.home import parse_node_address, private_directory
    from dds.storage.ledger_home import FETCHED_NAME

    is_remote = "@" in source and not Path(source).exists()
    home = session.open_home(create=True)
    made = _ledger_home(home)
    if made.store_file.exists():
        raise ConfigError(
            f"there is a ledger already: {made.store_file}", hint="move it away first; keep it until the new one runs"
        )
    if made.config_file.exists() and made.config().engine == "abci":
        raise ConfigError(
            "CometBFT has to have the blocks that belong to the state",
            hint="'dds ledger run' fetches both for a member; else set statesync in config.toml (docs/manual/engines.md)",
        )
    if is_remote:
        node_id, _, _ = parse_node_address(source)
        path = private_directory(made.root) / FETCHED_NAME
        with part_progress(session) as report:
            run_async(_fetch(home, made, source, path, report), verbose=session.verbose)
        signers = {bytes(node_id)}
    else:
        path, signers = Path(source), {parse_id(host, "host")} if host else _known_hosts(home, made)
    try:
        head = _begin(made, path, signers)
    finally:
        if is_remote:
            path.unlink(missing_ok=True)
    session.result({"home": str(made.root), "height": head.height, "root": head.root.hex()}, str(made.root))
    session.say(f"at block {head.height:,}; start it with: {command_hint('ledger run', session)}")


def archive(
    session: Session,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="Made, or added to.")],
) -> None:
    """Add to FILE all blocks and events that are not in it yet. 'explain' and 'ledger verify' read it with --from."""

    async def work(desk: Desk) -> tuple[int, int]:
        from dds.apps.cli.ledger_archive import Archive

        return await _extend(desk, Archive(file))

    first, last = with_ledger(session, work)
    added = max(0, last - first + 1)
    session.result({"file": str(file), "height": last, "added": added}, str(file))
    session.say(f"{added:,} blocks added, up to {last:,}")


# -- restoring --------------------------------------------------------------------------------------------------------------


def _ledger_home(home: Home) -> LedgerHome:
    from dds.storage.ledger_home import LedgerHome

    return LedgerHome(home.root / "ledger")


def _known_hosts(home: Home, made: LedgerHome) -> set[bytes]:
    """Whose heads this home believes: its ledger's, its own host's, and those that order blocks with it.

    Raises:
        InputError: it knows none.
    """
    from dds.storage.keyfile import load_key

    known: set[bytes] = set()
    if home.config_file.exists():
        known |= home.client_config().ledger_access.signers
    if made.key_file.exists():
        known.add(load_key(made.key_file).public)
    if made.config_file.exists():
        known |= {parse_id(text, "sequencer") for text in made.config().nats_sequencers}
    if not known:
        raise InputError("whose checkpoint is it?", hint="name the ledger's host: --host NODEID")
    return known


async def _fetch(home: Home, made: LedgerHome, address: str, path: Path, report: Callable[[int, int], None]) -> None:
    from dds.runtime.ledger_checkpoints import fetch
    from dds.runtime.ledger_client import open_ledger

    network = made.genesis().network if made.genesis_file.exists() else ""
    if not network and home.config_file.exists():
        network = home.client_config().network
    if not network:
        raise InputError("which network is the ledger of?", hint="put its genesis.bin into the home's directory ledger/ first")
    async with open_ledger(address, network=network) as client:
        await fetch(client, path, report)


def _begin(made: LedgerHome, path: Path, signers: set[bytes]) -> Head:
    """
    Raises:
        FormatError, IntegrityError: no checkpoint, a damaged one, one of another ledger, or signed by nobody who is known.
    """
    from dds.engines.checkpoints import begin_with, believed
    from dds.storage.checkpoint_file import CheckpointFile
    from dds.storage.ledger_home import LedgerConfig, create_ledger_home

    file = CheckpointFile(path)
    try:
        genesis, head = believed(file, signers)
        if made.genesis_file.exists():
            if made.genesis() != genesis:
                raise IntegrityError(f"{path} is of another ledger than {made.genesis_file}")
        else:
            create_ledger_home(made.root, genesis, made.config() if made.config_file.exists() else LedgerConfig())
        begin_with(made.store_file, genesis, head, file)
    finally:
        file.close()
    return head


# -- archives ---------------------------------------------------------------------------------------------------------------


async def _extend(desk: Desk, target: Archive) -> tuple[int, int]:
    """Add what is new; the first height that was added, and the last that is there."""
    from dds.apps.cli.ledger_archive import archived_line
    from dds.apps.cli.ledger_blocks import block_progress, blocks_to
    from dds.ledger.genesis import genesis_bytes

    end, head, kept = target.end(), await desk.client.head(), await desk.client.kept()
    first = end.height + 1 if end.height else await _beginning(desk.client, target, kept.first_height)
    if first < kept.first_height:
        raise NotFoundError(
            f"{target.path} ends at block {end.height:,}, and the ledger's host keeps blocks from {kept.first_height:,} on",
            hint="begin a new file; archive more often than the host's window is long",
        )
    events = _by_block(desk.client, end, first, head.height)
    seq, size = end.seq, end.size
    lines: list[str] = []
    with block_progress(desk.session, head.height) as report:
        async for block in blocks_to(desk, head.height, first):
            rows = await anext(events)
            seq = rows[-1].seq if rows else seq
            began = genesis_bytes(await desk.client.genesis()) if not end.height and block.height == first else b""
            lines.append(archived_line(block, rows, seq, began))
            if len(lines) == LINES_AT_ONCE or block.height == head.height:
                size = target.append(lines, size)
                lines.clear()
            report(block.height)
    return first, head.height


async def _beginning(client: LedgerClient, target: Archive, first_height: int) -> int:
    """The first block of a new archive; where that is not the ledger's first, the state before it lies beside the file."""
    from dds.runtime.ledger_checkpoints import fetch
    from dds.storage.checkpoint_file import CheckpointFile
    from dds.wire.ledger_checkpoint import HEAD_PART

    if target.checkpoint.exists():  # somebody put it there to begin with, or an earlier call has
        return client.past_head(CheckpointFile(target.checkpoint).part(HEAD_PART)).height + 1
    if first_height == 1:
        return 1
    offers = (await client.kept()).checkpoints
    oldest = next((offer.height for offer in offers if offer.height >= first_height - 1), None)
    return (await fetch(client, target.checkpoint, height=oldest)).height + 1


async def _by_block(client: LedgerClient, end: End, first: int, last: int) -> AsyncIterator[Sequence[LedgerEvent]]:
    """The events of each block from `first` to `last`."""
    height = first
    rows: list[LedgerEvent] = []
    async for event in client.all_events(after=end.seq):
        while height < event.height and height <= last:
            yield rows
            height, rows = height + 1, []
        if event.height > last:
            break
        if event.height == height:  # not one of before the first block, which is kept for what it ties together
            rows.append(event)
    while height <= last:
        yield rows
        height, rows = height + 1, []


@contextmanager
def part_progress(session: Session) -> Iterator[Callable[[int, int], None]]:
    """How much of a checkpoint is there, on one line of a terminal."""
    if session.json or not sys.stderr.isatty():
        yield lambda _done, _all: None
        return
    try:
        yield lambda done, parts: print(f"\r\033[Kpart {done:,} of {parts:,}", end="", file=sys.stderr, flush=True)
    finally:
        print("\r\033[K", end="", file=sys.stderr, flush=True)
