"""`dds node workers` and `dds daemon workers`: the state of the running node's background workers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dds.apps.cli.common.node_home import load, start_hint
from dds.apps.cli.common.session import Session, run_async
from dds.primitives.amounts import duration_text
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import NodeID

if TYPE_CHECKING:
    from dds.primitives.keys import SigningKey
    from dds.wire.workers import WorkerStatus


def workers(session: Session) -> None:
    """List the background workers and their errors.

    Exits with status 4 if the node is not running.
    """
    from dds.apps.cli.common.ledger_text import table
    from dds.runtime import processes
    from dds.storage.disk.clock import wall_clock_ms
    from dds.storage.homes.keyfile import load_or_create_key

    node, config = load(session)
    process, state = processes.find([node.root]).get(node.root), node.read_state()
    if process is None:
        raise UnavailableError("the node is not running", hint=f"start it with: {start_hint(session, node)}")
    if state is None or state.pid != process.pid:
        raise UnavailableError("the node is starting or stopping", hint=f"see {node.log_file}")
    found = run_async(_fetch(load_or_create_key(node.key_file, node.store_dir), config.network, state.address))
    head, now_ms = ("worker", "state", "last run", "next run", "errors", "last error"), wall_clock_ms()
    session.result({"workers": found}, table(head, [_row(each, now_ms) for each in found], right=(4,)))


async def _fetch(key: SigningKey, network: str, address: str) -> list[WorkerStatus]:
    import msgspec

    from dds.apps.cli.common.peer import HEALTH_TIMEOUT_S
    from dds.storage.homes.addresses import parse_host_port
    from dds.transport.client import PeerClient
    from dds.wire.workers import WORKERS_BYTES_MAX, WORKERS_PATH, WorkerStatus

    async with PeerClient(key, network=network) as client:
        client.learn(NodeID(key.public), [parse_host_port(address)])
        raw = await client.get(NodeID(key.public), WORKERS_PATH, max_bytes=WORKERS_BYTES_MAX, timeout_s=HEALTH_TIMEOUT_S)
    return sorted(msgspec.json.decode(raw, type=list[WorkerStatus]), key=lambda each: each.name)


def _row(worker: WorkerStatus, now_ms: int) -> tuple[object, ...]:
    def ago(then_ms: int | None) -> str:
        return "-" if then_ms is None else f"{_span(now_ms - then_ms)} ago"

    next_run = "-" if worker.next_run_ms is None else f"in {_span(worker.next_run_ms - now_ms)}"
    error = f"{ago(worker.last_error_ms)}: {worker.last_error}" if worker.errors else ""
    return worker.name, worker.state, ago(worker.last_run_ms), next_run, worker.errors, error


def _span(span_ms: int) -> str:
    return duration_text(max(0, span_ms) // 1000 * 1000)
