"""`dds ledger`: show, verify and export the ledger, and the command group for hosting one.

`verify` replays the blocks (ledger_replay.py) from the host's newest checkpoint, whose entries and supply it checks, or from
the genesis.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
from dds.apps.cli.common.ledger_text import facts, table
from dds.apps.cli.common.session import Session, command, command_hint, group
from dds.apps.cli.ledgers import host_appointment, host_votes, ledger_host, ledger_members, ledger_past
from dds.apps.cli.ledgers.ledger_blocks import block_line, block_progress, blocks_to, copy_before, copy_of_file
from dds.apps.cli.ledgers.ledger_hosts import HostsState, hosts_state, require_no_fork
from dds.apps.cli.ledgers.poll import votes
from dds.ledger_client.witness_health import WitnessHealth, read_witness_health
from dds.primitives.amounts import duration_text
from dds.primitives.errors import InputError, IntegrityError
from dds.primitives.money import format_tokens, short_tokens

if TYPE_CHECKING:
    from dds.apps.cli.ledgers.ledger_archive import Archive
    from dds.apps.cli.ledgers.ledger_replay import Replayed
    from dds.ledger.params import Params
    from dds.ledger.records import Chain, Upgrade
    from dds.wire.ledger_api import Head
    from dds.wire.ledger_checkpoint import KeptReply

STDOUT: Final = "-"


def app() -> typer.Typer:
    """The `ledger` group."""
    made = group("ledger", "Inspect, verify, back up or host a ledger, and choose its hosts.")
    for run in (status, verify, export):
        command(made)(run)
    command(made)(ledger_past.checkpoint)
    command(made)(ledger_past.restore)
    command(made)(ledger_past.archive)
    command(made, "init")(ledger_host.init)
    command(made)(ledger_members.prepare)
    command(made)(ledger_members.join)
    command(made)(ledger_members.invite)
    command(made, "run")(ledger_host.run)
    for each in (host_votes.hosts, host_votes.propose, host_votes.vote, votes, host_appointment.appoint):
        command(made)(each)
    return made


def status(
    session: Session,
    where: Annotated[
        bool, typer.Option("--where", help="Also show where all tokens are held, verified as by 'dds ledger verify'.")
    ] = False,
) -> None:
    """Show the ledger's height, epoch, token supply and hosts."""

    async def work(
        desk: LedgerSession,
    ) -> tuple[Head, Chain, Upgrade, KeptReply, HostsState, Params, WitnessHealth, Replayed | None]:
        await desk.client.signed_networks()
        head, chain = await desk.client.head(), await desk.chain()
        hosts = await hosts_state(desk.client)
        params, kept = await desk.params(), await desk.client.kept()
        witnesses = await read_witness_health(desk.client, params, head.epoch)
        return head, chain, desk.client.upgrade, kept, hosts, params, witnesses, await _replay(desk) if where else None

    head, chain, upgrade, kept, hosts, params, witnesses, found = with_ledger(session, work)
    held = {} if found is None else {"held": found.held, "owed": found.owed, "holds": not found.problems}
    lines = [describe(head, chain, upgrade, witnesses), "", hosts.text()] + ([] if found is None else ["", held_table(found)])
    held |= {"first_height": kept.first_height, "checkpoints": [offer.height for offer in kept.checkpoints]}
    alarm = witnesses.alarm(params)
    lines += [] if alarm is None else ["", f"ALARM: {alarm.found}", f"next: {alarm.todo}"]
    session.result(
        {
            **status_document(head, chain, upgrade),
            **held,
            "hosts": hosts.hosts,
            "may_fail": hosts.may_fail,
            "witnesses": witnesses,
        },
        "\n".join(lines),
    )
    require_no_fork(hosts.hosts)
    if kept.first_height > 1:
        session.say(
            f"the host keeps blocks from {kept.first_height:,} on; to preserve history, run regularly: dds ledger archive FILE"
        )
    if found is None:
        session.detail(f"to see where all tokens are held, run: {command_hint('ledger status --where', session)}")
    else:
        _insist(found)


def verify(
    session: Session,
    everything: Annotated[
        bool, typer.Option("--all", help="Start from the genesis, or from the oldest block that the host has. May take hours.")
    ] = False,
    source: Annotated[
        Path | None,
        typer.Option("--from", metavar="FILE", help="Verify an archive or export offline, or start from this checkpoint."),
    ] = None,
) -> None:
    """Replay the ledger and verify its state.

    Starts from the newest checkpoint, and checks every root and invariant. Exits with status 5 if a check fails.
    """
    from dds.storage.ledger_state.checkpoint_file import is_checkpoint

    if source is not None and not is_checkpoint(source):
        from dds.apps.cli.ledgers.ledger_archive import Archive

        found = _replay_file(Archive(source))
    else:

        async def work(desk: LedgerSession) -> Replayed:
            return await _replay(desk, everything=everything, file=source)

        found = with_ledger(session, work)
    session.result(verify_document(found), describe_verified(found))
    _insist(found)


async def _replay(desk: LedgerSession, *, everything: bool = False, file: Path | None = None) -> Replayed:
    """Replay from the checkpoint `file`, or else the newest one. With `everything`, or without checkpoints, start from the
    oldest state that the host still has.
    """
    from dds.apps.cli.ledgers.ledger_replay import replay

    genesis = await desk.client.genesis()
    offers = (await desk.client.kept()).checkpoints
    if file is not None:
        copy = await copy_of_file(desk, file)
    else:
        copy = await copy_before(desk, None if everything or not offers else offers[-1].height)
    head = await desk.client.head()
    with block_progress(desk.session, head.height) as report:
        return await replay(genesis, blocks_to(desk, head.height, copy.height + 1), head, report, copy=copy)


def _replay_file(archive: Archive) -> Replayed:
    """Replay the blocks of a file. There is no head to compare them with."""
    from dds.apps.cli.ledgers.ledger_replay import found_in

    copy = archive.copy()
    for block in archive.blocks.blocks():
        if not copy.apply(block):
            break
    return found_in(copy)


def _insist(found: Replayed) -> None:
    """
    Raises:
        IntegrityError: a check failed.
    """
    if found.problems:
        more = f" (and {len(found.problems) - 1} more)" if found.problems[1:] else ""
        raise IntegrityError(
            f"the ledger failed verification: {found.problems[0]}{more}",
            hint="do not trust this ledger host; save its blocks as evidence: dds ledger export FILE",
            problems=list(found.problems),
        )


def export(
    session: Session,
    file: Annotated[str, typer.Argument(metavar="FILE", help="Output file; - is standard output.")],
    force: Annotated[bool, typer.Option("--force", "-f", help="Overwrite FILE if it exists.")] = False,
) -> None:
    """Export the ledger's blocks as JSON lines.

    Each line has a block's height, time, root, and transactions in hex with their outcomes. The first line also has the
    genesis.
    """
    from dds.storage.trees.named_path import is_standard_output, takes_stream

    target = None if file == STDOUT or is_standard_output(Path(file)) else Path(file)
    if target is not None and not force and os.path.lexists(target) and not takes_stream(target):
        raise InputError(f"{target} already exists", hint="choose another path, or replace it with --force")

    async def work(desk: LedgerSession) -> tuple[int, int]:
        from dds.ledger.genesis import genesis_bytes

        head, genesis = await desk.client.head(), genesis_bytes(await desk.client.genesis())
        first = (await desk.client.kept()).first_height
        with _output(target) as write, block_progress(session, head.height) as report:
            async for block in blocks_to(desk, head.height, first):
                write(block_line(block, genesis if block.height == first else b""))
                report(block.height)
        return first, head.height

    first, last = with_ledger(session, work)
    if target is not None:
        session.result({"file": str(target), "blocks": last - first + 1, "first": first}, str(target))
        session.say(
            f"{last - first + 1:,} blocks" + (f", starting at {first:,}; earlier ones cannot be replayed" * (first > 1))
        )


def status_document(head: Head, chain: Chain, upgrade: Upgrade) -> dict[str, object]:
    """Build the JSON result; money is in base units."""
    return {
        "network": head.network,
        "engine": head.engine,
        "height": head.height,
        "time_ms": head.time_ms,
        "epoch": head.epoch,
        "root": head.root.hex(),
        "genesis": head.genesis_hash.hex(),
        "rules": {"version": upgrade.version, "next_version": upgrade.next_version, "next_epoch": upgrade.next_epoch},
        "nodes": chain.nodes,
        "supply": {
            "genesis": chain.genesis_supply,
            "minted": chain.minted,
            "burned": chain.burned,
            "total": chain.genesis_supply + chain.minted - chain.burned,
            "treasury": chain.treasury,
            "repair_reserve": chain.repair_reserve,
        },
    }


def describe(head: Head, chain: Chain, upgrade: Upgrade, witnesses: WitnessHealth) -> str:
    """The status, one fact per line."""
    into = head.time_ms - head.genesis_ms - head.epoch * head.epoch_ms
    return facts(
        [
            ("network", head.network),
            ("engine", head.engine),
            ("height", f"{head.height:,}"),
            ("epoch", f"{head.epoch:,}, {duration_text(max(0, into))} into its {duration_text(head.epoch_ms)}"),
            ("root", head.root.hex()),
            ("genesis", head.genesis_hash.hex()),
            ("rules", rules_line(head, upgrade)),
            ("nodes", f"{chain.nodes:,}"),
            ("witnesses", witnesses.text()),
            ("supply", supply_line(chain)),
            ("treasury", short_tokens(chain.treasury)),
            ("repairs", f"{short_tokens(chain.repair_reserve)} in the repair reserve"),
        ]
    )


def rules_line(head: Head, upgrade: Upgrade) -> str:
    """Describe the current and any scheduled rules version."""
    if not upgrade.next_version:
        return f"{upgrade.version}"
    from dds.ledger.rules.upgrade import NEWEST
    from dds.runtime.dates import date_text

    begins_ms = head.genesis_ms + upgrade.next_epoch * head.epoch_ms
    newer = "; upgrade dds before then" if upgrade.next_version > NEWEST else ""
    return f"{upgrade.version}; {upgrade.next_version} from {date_text(begins_ms)} on (epoch {upgrade.next_epoch:,}){newer}"


def supply_line(chain: Chain) -> str:
    """genesis + minted - burned = total."""
    total = chain.genesis_supply + chain.minted - chain.burned
    return (
        f"{format_tokens(chain.genesis_supply)} at genesis + {format_tokens(chain.minted)} minted "
        f"- {format_tokens(chain.burned)} burned = {format_tokens(total)}"
    )


def verify_document(found: Replayed) -> dict[str, object]:
    return {
        "holds": not found.problems,
        "height": found.height,
        "transactions": found.transactions,
        "refused": found.refused,
        "root": found.root.hex(),
        "held": found.held,
        "owed": found.owed,
        "problems": list(found.problems),
        "from_height": found.began,
    }


def describe_verified(found: Replayed) -> str:
    """What was checked, and where the money is."""
    began = f"the checkpoint of block {found.began:,}" if found.began else "the genesis"
    lines = [
        f"replayed {found.height - found.began:,} blocks, {found.transactions:,} transactions ({found.refused:,} refused)",
        f"starting from {began}",
        f"root {found.root.hex()}",
        "",
        held_table(found),
        "",
    ]
    lines += [f"WRONG: {problem}" for problem in found.problems] or [*_covered(found)]
    return "\n".join(lines)


def _covered(found: Replayed) -> Iterator[str]:
    if found.height > found.began:
        yield f"blocks {found.began + 1:,} to {found.height:,}: every root, outcome and invariant is valid"
    else:
        yield "no block was replayed: only the present state was checked, and its money adds up"
    if found.began:
        yield f"blocks up to {found.began:,} were not checked; to start earlier, use --all, or --from with an older checkpoint"


def held_table(found: Replayed) -> str:
    """Tokens by where they are held, their total, and the expected total."""
    rows = [(name, format_tokens(amount)) for name, amount in found.held.items() if amount]
    rows += [("total", format_tokens(sum(found.held.values()))), ("genesis + minted - burned", format_tokens(found.owed))]
    return table(("held in", "amount"), rows, right=(1,))


@contextmanager
def _output(target: Path | None) -> Iterator[Callable[[str], object]]:
    """Write lines to standard output, a device or pipe, or atomically to a file."""
    from dds.content.events import Data
    from dds.storage.trees.named_path import followed, open_output, takes_stream
    from dds.storage.trees.stream_output import StreamWriter

    if target is None:
        yield lambda line: print(line, flush=True)
        return
    if takes_stream(target, overwrite=True):
        with open_output(target) as stream:
            out_stream = StreamWriter(stream)
            yield lambda line: out_stream.write(Data(f"{line}\n".encode()))
        return
    target = followed(target)
    temporary = target.with_name(f".{target.name}.{os.getpid()}.tmp")
    try:
        with temporary.open("x", encoding="utf-8") as out:
            yield lambda line: out.write(line + "\n")
        temporary.replace(target)
    finally:
        temporary.unlink(missing_ok=True)
