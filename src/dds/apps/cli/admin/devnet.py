"""`dds devnet`: a local network of real node processes on this machine."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from dds.apps.cli.common.session import Session, command, fields, group
from dds.primitives.errors import InputError

if TYPE_CHECKING:
    from dds.devnet.devnet import Devnet, Label, NodeStatus
    from dds.devnet.engines import LedgerStatus
    from dds.devnet.parameters import Difference


def _node_names(ctx: typer.Context, incomplete: str) -> list[str]:
    """Complete node names in the shell, for the home given on the command line so far."""
    outer: Session = ctx.find_root().obj or Session()
    try:
        members = _devnet(Session(ctx.params.get("home") or outer.home)).members()
    except Exception:
        return []  # completion never reports errors
    return [member.name for member in members if member.name.startswith(incomplete)]


NodesArgument = Annotated[
    list[str], typer.Argument(metavar="NODE", help="Node names such as node-03, or NodeIDs.", autocompletion=_node_names)
]


def app() -> typer.Typer:
    """The `devnet` group."""
    made = group("devnet", "Run a test network on this machine.")
    for run in (up, down, status, kill, start, pause, resume, outage):
        command(made)(run)
    return made


def _devnet(session: Session, *, create: bool = False) -> Devnet:
    from dds.devnet.devnet import Devnet

    return Devnet(session.open_home(create=create))


def up(
    session: Session,
    nodes: Annotated[int | None, typer.Option(help="Number of storage nodes. [default: 20]")] = None,
    regions: Annotated[int | None, typer.Option(help="Number of regions. [default: 5]")] = None,
    operators: Annotated[int | None, typer.Option(help="Number of operators. [default: 10]")] = None,
    ledger: Annotated[
        Literal["embedded", "nats", "abci"] | None,
        typer.Option(
            help="Ledger engine. embedded: one process. nats: two hosts on three NATS servers. abci: four CometBFT "
            "validators. [default: embedded]"
        ),
    ] = None,
    epoch: Annotated[float | None, typer.Option(metavar="SECONDS", help="Length of a ledger epoch. [default: 30]")] = None,
    capacity: Annotated[str, typer.Option(metavar="SIZE", help="Disk space that each node may use.")] = "20GiB",
    asn: Annotated[int | None, typer.Option(help="Number of additional archive nodes. [default: 0]")] = None,
    ecn: Annotated[int | None, typer.Option(help="Number of additional edge caches. [default: 0]")] = None,
    latency: Annotated[
        int | None, typer.Option(metavar="MS", help="Simulated round-trip time between regions. [default: 0]")
    ] = None,
    roles: Annotated[
        list[str] | None,
        typer.Option(
            "--role",
            "--roles",
            metavar="NAME=ROLE[,ROLE]",
            help="Set one node's roles, for example node-03=ssn,ecn. Repeatable.",
        ),
    ] = None,
    production: Annotated[
        bool, typer.Option("--production", help="Use production parameters; only the clock runs faster (see --epoch).")
    ] = False,
) -> None:
    """Start the test network.

    The nodes keep running until 'dds devnet down'.
    """
    from dds.devnet.shape import EPOCH_MS, Shape, parse_roles

    shape = None
    if production or any(given is not None for given in (nodes, regions, operators, ledger, epoch, asn, ecn, latency, roles)):
        count = 20 if nodes is None else nodes
        shape = Shape(
            count,
            min(5, count) if regions is None else regions,
            min(10, count) if operators is None else operators,
            ledger or "embedded",
            EPOCH_MS if epoch is None else int(epoch * 1000),
            asn or 0,
            ecn or 0,
            latency or 0,
            parse_roles(roles or []),
            production,
        )
    devnet = _devnet(session, create=True)
    with _counting(session) as on_ready:
        rows = devnet.up(shape, capacity_bytes=session.size(capacity), on_ready=on_ready)
    _print(session, devnet, rows, f"{len(rows)} nodes are up in {devnet.home.root}")
    if session.home is not None:
        session.say(f"hint: export DDS_HOME={devnet.home.root}")


def down(
    session: Session,
    purge: Annotated[bool, typer.Option("--purge", help="Also delete the network and everything stored on it.")] = False,
) -> None:
    """Stop all nodes and the ledger.

    Safe to repeat.
    """
    from dds.storage.homes.home import home_path

    stopped = _devnet(session).down(purge=purge) if home_path(session.home).exists() else 0
    session.result({"stopped": stopped}, f"{stopped} nodes stopped, none left")


def status(session: Session) -> None:
    """Show the nodes and the ledger's processes.

    Also lists every parameter that differs from production.
    """
    from dds.devnet.devnet import status_document

    devnet = _devnet(session)
    rows, ledger, parameters = devnet.status(), devnet.ledger_status(), devnet.parameters()
    document = {**status_document(rows, ledger), "parameters": [fields(each) for each in parameters]}
    session.result(document, _status_text(rows, ledger, parameters))


def kill(session: Session, nodes: NodesArgument) -> None:
    """Kill nodes with SIGKILL, as a power cut would."""
    devnet = _devnet(session)
    _print(session, devnet, devnet.kill(nodes))


def start(
    session: Session,
    nodes: NodesArgument,
    tamper: Annotated[bool, typer.Option("--tamper", help="Make the nodes serve corrupt data, for testing.")] = False,
) -> None:
    """Restart stopped nodes with their addresses, keys and data."""
    from dds.devnet.devnet import DAEMON, HOSTILE_DAEMON

    devnet = _devnet(session)
    if tamper and any(row.pid is not None for row in devnet.status() if {row.name, row.id} & set(nodes)):
        raise InputError("--tamper cannot be applied to a running node", hint="kill it first: dds devnet kill NODE")
    with _counting(session) as on_ready:
        _print(session, devnet, devnet.start(nodes, module=HOSTILE_DAEMON if tamper else DAEMON, on_ready=on_ready))


def pause(session: Session, nodes: NodesArgument) -> None:
    """Freeze nodes with SIGSTOP, so that they stop responding."""
    devnet = _devnet(session)
    _print(session, devnet, devnet.pause(nodes))


def resume(session: Session, nodes: NodesArgument) -> None:
    """Resume frozen nodes with SIGCONT."""
    devnet = _devnet(session)
    _print(session, devnet, devnet.resume(nodes))


def outage(
    session: Session,
    region: Annotated[str | None, typer.Option(help="Select all nodes in this region.")] = None,
    operator: Annotated[str | None, typer.Option(help="Select all nodes of this operator.")] = None,
    subnet: Annotated[str | None, typer.Option(help="Select all nodes in this subnet.")] = None,
    pause: Annotated[bool, typer.Option("--pause", help="Freeze the nodes with SIGSTOP instead of killing them.")] = False,
    restore: Annotated[bool, typer.Option("--restore", "--over", help="End the outage: restart or resume the nodes.")] = False,
) -> None:
    """Take down or restore a whole region, operator or subnet.

    Without options, lists the nodes that are down. With --restore alone, restores all of them.
    """
    devnet = _devnet(session)
    label, value = _one_label({"region": region, "operator": operator, "subnet": subnet})
    if restore and pause:
        raise InputError("--pause and --restore cannot be combined", hint="remove one of the two options")
    if pause and label is None:
        raise InputError("--pause needs a set of nodes", hint="add --region, --operator or --subnet")
    if restore:
        with _counting(session) as on_ready:
            rows = devnet.restore(None if label is None else devnet.with_label(label, value), on_ready=on_ready)
        _tell_outage(session, rows, f"{len(rows)} nodes are back")
    elif label is not None:
        rows = devnet.outage(label, value, pause=pause)
        _tell_outage(session, rows, f"{label} {value}: {len(rows)} nodes {'frozen' if pause else 'killed'}")
    else:
        rows = devnet.out()
        _tell_outage(session, rows, f"{len(rows)} nodes are down")


def _one_label(given: dict[Label, str | None]) -> tuple[Label | None, str]:
    named: list[tuple[Label, str]] = [(label, value) for label, value in given.items() if value is not None]
    if len(named) > 1:
        raise InputError("an outage takes only one selector", hint="give one of --region, --operator, --subnet")
    return named[0] if named else (None, "")


def _tell_outage(session: Session, rows: list[NodeStatus], head: str) -> None:
    lines = [
        head,
        *(f"  {row.name:<7}  {row.state:<8} {row.region:<10} {row.operator:<12} {'+'.join(row.roles)}" for row in rows),
    ]
    session.result({"nodes": [fields(row) for row in rows]}, "\n".join(lines))


def _print(session: Session, devnet: Devnet, rows: list[NodeStatus], head: str = "") -> None:
    from dds.devnet.devnet import status_document

    ledger = devnet.ledger_status()
    session.result(status_document(rows, ledger), head or _status_text(rows, ledger))


def _status_text(rows: list[NodeStatus], ledger: LedgerStatus | None, parameters: Sequence[Difference] = ()) -> str:
    lines = [
        f"{row.name:<7}  {row.state:<8} {row.pid or '-':>8}  {row.address:<21}  {row.region:<10} {row.operator:<12} "
        f"{'+'.join(row.roles):<11} {row.id}"
        for row in rows
    ]
    lines += map(_parameter_line, parameters)
    return "\n".join([*lines, _ledger_line(ledger)] if ledger else lines)


def _parameter_line(each: Difference) -> str:
    import json

    where = f" on {', '.join(each.nodes)}" if each.nodes else ""
    return f"differs  {each.scope}.{each.name} = {json.dumps(each.value)}{where} (production: {json.dumps(each.production)})"


def _ledger_line(ledger: LedgerStatus) -> str:
    return f"ledger   {ledger.engine}  " + ", ".join(
        f"{part.name} {part.state} {part.pid or '-'} {part.address}" for part in ledger.processes
    )


class _counting:
    """Show how many nodes are ready, on one terminal line."""

    def __init__(self, session: Session) -> None:
        import sys

        self._live = sys.stderr.isatty() and not session.json
        self._stream = sys.stderr
        self._ready = 0

    def __enter__(self) -> Callable[[str], None]:
        return self._on_ready

    def __exit__(self, *_: object) -> None:
        if self._live and self._ready:
            print("\r\033[K", end="", file=self._stream, flush=True)

    def _on_ready(self, _name: str) -> None:
        self._ready += 1
        if self._live:
            print(f"\r{self._ready} ready", end="", file=self._stream, flush=True)
