"""`dds ledger checkpoint`, `restore` and `archive`: a ledger's state and history as files.

A checkpoint is trusted only under a head signed by a pinned host. An archive is unverified until it is replayed with `dds
ledger verify --from FILE`.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
from dds.apps.cli.common.node_home import service_hint
from dds.apps.cli.common.session import Session, command_hint, run_async
from dds.primitives.amounts import duration_text
from dds.primitives.errors import ConfigError, InputError, IntegrityError, NotFoundError
from dds.primitives.ids import parse_id

if TYPE_CHECKING:
    from dds.apps.cli.ledgers.ledger_archive import Archive, End
    from dds.ledger_client.client import LedgerClient
    from dds.ledger_client.results import LedgerEvent
    from dds.storage.homes.home import Home
    from dds.storage.ledger_state.ledger_home import LedgerHome
    from dds.wire.ledger_api import Head

LINES_AT_ONCE: Final = 64  # archive lines between two syncs


def checkpoint(
    session: Session,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="File to write.")],
    force: Annotated[bool, typer.Option("--force", "-f", help="Overwrite FILE if it exists.")] = False,
) -> None:
    """Save the ledger's present state to a file.

    Run the command again to resume an interrupted download.
    """
    if file.exists() and not force:
        raise InputError(f"{file} already exists", hint="choose another path, or replace it with --force")

    async def work(desk: LedgerSession) -> tuple[Head, Head]:
        from dds.ledger_client.checkpoints import fetch

        newest = await desk.client.head()
        await desk.client.take_checkpoint()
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
    session.say(
        f"saved the ledger's state at block {head.height:,}; to start a host from it, run: "
        f"{command_hint('ledger restore FILE', session)}"
    )
    if behind:
        age = duration_text(newest.time_ms - head.time_ms)
        session.say(f"the last {age}, up to block {newest.height:,}, are not included; run the command again for those")


def restore(
    session: Session,
    source: Annotated[
        str, typer.Argument(metavar="FILE|NODEID@host:port", help="A checkpoint file, or a ledger host to download one from.")
    ],
    host: Annotated[
        str | None,
        typer.Option(
            "--host", metavar="NODEID", help="Ledger host that must have signed FILE. [default: any host that this home knows]"
        ),
    ] = None,
) -> None:
    """Restore this home's ledger from a checkpoint.

    Use it after losing a disk, or to set up another host. The home must not have a ledger database yet.
    """
    from dds.runtime.services import ledger_service
    from dds.storage.homes.addresses import parse_node_address
    from dds.storage.homes.home import private_directory
    from dds.storage.ledger_state.ledger_home import FETCHED_NAME

    is_remote = "@" in source and not Path(source).exists()
    home = session.open_home(create=True)
    made = _ledger_home(home)
    if made.store_file.exists():
        raise ConfigError(
            f"a ledger already exists: {made.store_file}",
            hint="move it aside first, and keep it until the restored ledger runs",
        )
    if made.config_file.exists() and made.config().engine == "abci":
        raise ConfigError(
            "a CometBFT host cannot be restored from a checkpoint alone: it also needs the matching blocks",
            hint="on a member host, 'dds ledger run' fetches both; otherwise set statesync in config.toml "
            "(docs/manual/engines.md)",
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
    start = service_hint("start", session, ledger_service(home))
    session.say(f"restored to block {head.height:,}; start it with: {start}")


def archive(
    session: Session,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The archive to create or extend.")],
) -> None:
    """Append new blocks and events to an archive file.

    'dds explain' and 'dds ledger verify' read the archive with --from.
    """

    async def work(desk: LedgerSession) -> tuple[int, int]:
        from dds.apps.cli.ledgers.ledger_archive import Archive

        return await _extend(desk, Archive(file))

    first, last = with_ledger(session, work)
    added = max(0, last - first + 1)
    session.result({"file": str(file), "height": last, "added": added}, str(file))
    session.say(f"{added:,} blocks added, up to {last:,}")


# -- restoring --------------------------------------------------------------------------------------------------------------


def _ledger_home(home: Home) -> LedgerHome:
    from dds.storage.ledger_state.ledger_home import LedgerHome

    return LedgerHome(home.root / "ledger")


def _known_hosts(home: Home, made: LedgerHome) -> set[bytes]:
    """List the hosts whose heads this home trusts: its ledger's, its own, and the other members of its host's cluster.

    Raises:
        InputError: it knows none.
    """
    from dds.storage.homes.keyfile import load_key
    from dds.storage.homes.known_hosts import all_signers

    known: set[bytes] = set()
    if home.config_file.exists():
        known |= all_signers(home.client_config().ledger_access)
    if made.key_file.exists():
        known.add(load_key(made.key_file).public)
    if made.config_file.exists():
        known |= {parse_id(text, "sequencer") for text in made.config().nats_sequencers}
    if not known:
        raise InputError("no ledger host is known to verify the checkpoint against", hint="pass --host NODEID")
    return known


async def _fetch(home: Home, made: LedgerHome, address: str, path: Path, report: Callable[[int, int], None]) -> None:
    from dds.ledger_client.checkpoints import fetch
    from dds.ledger_client.client import open_ledger

    network = made.genesis().network if made.genesis_file.exists() else ""
    if not network and home.config_file.exists():
        network = home.client_config().network
    if not network:
        raise InputError(
            "the ledger's network is unknown", hint="first copy its genesis.bin into this home's ledger/ directory"
        )
    async with open_ledger(address, network=network) as client:
        await fetch(client, path, report)


def _begin(made: LedgerHome, path: Path, signers: set[bytes]) -> Head:
    """
    Raises:
        FormatError, IntegrityError: the checkpoint is invalid, of another ledger, or not signed by a known host.
    """
    from dds.engines.checkpoints import begin_with, believed
    from dds.storage.disk.clock import wall_clock_ms
    from dds.storage.ledger_state.checkpoint_file import CheckpointFile
    from dds.storage.ledger_state.ledger_home import LedgerConfig, create_ledger_home

    file = CheckpointFile(path)
    try:
        genesis, head = believed(file, signers)
        if made.genesis_file.exists():
            if made.genesis() != genesis:
                raise IntegrityError(f"{path} belongs to a different ledger than {made.genesis_file}")
        else:
            create_ledger_home(made.root, genesis, made.config() if made.config_file.exists() else LedgerConfig())
        begin_with(made.store_file, genesis, head, file)
        made.mark_restored(wall_clock_ms())
    finally:
        file.close()
    return head


# -- archives ---------------------------------------------------------------------------------------------------------------


async def _extend(desk: LedgerSession, target: Archive) -> tuple[int, int]:
    """Append the new blocks, and return the first height added and the last height in the file."""
    from dds.apps.cli.ledgers.ledger_archive import archived_line
    from dds.apps.cli.ledgers.ledger_blocks import block_progress, blocks_to
    from dds.ledger.genesis import genesis_bytes

    end, head, kept = target.end(), await desk.client.head(), await desk.client.kept()
    first = end.height + 1 if end.height else await _beginning(desk.client, target, kept.first_height)
    if first < kept.first_height:
        raise NotFoundError(
            f"{target.path} ends at block {end.height:,}, but the ledger host only keeps blocks from {kept.first_height:,} on",
            hint="start a new file. Unless the ledger was just converted, archive more often than the host prunes its blocks",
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
    """Choose a new archive's first block. Unless it is the ledger's first, save the preceding state beside the file."""
    from dds.ledger_client.checkpoints import fetch
    from dds.storage.ledger_state.checkpoint_file import CheckpointFile
    from dds.wire.ledger_checkpoint import HEAD_PART

    if target.checkpoint.exists():  # placed by the user as the starting point, or by an earlier call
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
        if event.height == height:  # skip older events that were kept for their links
            rows.append(event)
    while height <= last:
        yield rows
        height, rows = height + 1, []


@contextmanager
def part_progress(session: Session) -> Iterator[Callable[[int, int], None]]:
    """Show the progress of a checkpoint download, on one terminal line."""
    if session.json or not sys.stderr.isatty():
        yield lambda _done, _all: None
        return
    try:
        yield lambda done, parts: print(f"\r\033[Kpart {done:,} of {parts:,}", end="", file=sys.stderr, flush=True)
    finally:
        print("\r\033[K", end="", file=sys.stderr, flush=True)
