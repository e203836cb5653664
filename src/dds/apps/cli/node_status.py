"""`dds node status`: whether this home's node runs, and what it says of itself."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import typer

from dds.apps.cli import exits
from dds.apps.cli.checks import Check
from dds.apps.cli.node_home import load
from dds.apps.cli.node_rollback import check_rollback
from dds.apps.cli.node_standing import NodeStanding, read_standing, tell_missing
from dds.apps.cli.session import Session, command_hint, printable, run_async
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import NodeID, id_text
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.storage.home import NodeConfig

LEDGER_TIMEOUT_S: Final = 8.0  # for a first answer: the status is wanted most during an outage


def status(session: Session) -> None:
    """Show whether this home's node runs, and what it says of itself. Ends with 4 when it does not serve."""
    from dds.runtime import processes
    from dds.storage.keyfile import load_or_create_key

    node, config = load(session)
    key = load_or_create_key(node.key_file, node.store_dir)
    process = processes.find([node.root]).get(node.root)
    state = node.read_state()
    data: dict[str, Any] = {
        "name": config.name,
        "id": id_text(key.public),
        "network": config.network,
        "roles": config.roles,
        "pid": process.pid if process else None,
        "state": "stopped",
        "address": state.address if state and process else "",
    }
    if process and state and state.pid == process.pid:
        data |= _ask(config.network, NodeID(key.public), state.address)
    elif process:
        data["state"] = "starting"
    jobs = _jobs(session, config.network) if "origin" in config.roles and data["state"] == "running" else []
    lines = [f"{name:<10} {_text(value)}" for name, value in data.items() if value not in (None, "")]
    lines += [f"{'kept':<10} {why}" for why in _kept(data.get("health", {}))]
    lines += _to_know(data.get("health", {}), session)
    if alarm := check_rollback(node.root, data.get("health", {})):
        data["rollback"] = alarm.detail
        lines.append(f"{'ROLLBACK':<10} {alarm.found}; {alarm.todo}")
    lines += [f"{'job':<10} {_job_text(job)}" for job in jobs]
    paid = _standing(config, key.public) if config.ledger else None
    if paid is not None:
        data["paid"] = paid.to_dict()
        lines.append(f"{'earns':<10} {'' if process else 'nothing while it is stopped; otherwise '}{paid.text()}")
    if "origin" in config.roles:
        data["jobs"] = jobs
    session.result(data, "\n".join(lines))
    if paid is not None:
        tell_missing(session, paid)
    if data["state"] != "running":
        session.say(f"start it with: {command_hint('service start', session)}" if process is None else "it does not serve")
        raise typer.Exit(exits.UNAVAILABLE)


def _ask(network: str, node: NodeID, address: str) -> dict[str, object]:
    from dds.apps.cli.peer import health_of
    from dds.storage.home import parse_host_port

    said = run_async(health_of(network, [(node, *parse_host_port(address))]))[0]
    if isinstance(said, DDSError):
        return {"state": "silent", "problem": said.message}
    return {"state": "running" if said.get("ready") else "starting", "health": said}


def _standing(config: NodeConfig, node_id: bytes) -> NodeStanding:
    """On the ledger that pays it; one that cannot be asked is what is missing."""
    import asyncio

    from dds.ledger.params import Params
    from dds.runtime.ledger_client import open_ledger

    async def ask() -> NodeStanding:
        async with open_ledger(config.ledger_access, network=config.network) as ledger:
            try:
                await asyncio.wait_for(ledger.head(), LEDGER_TIMEOUT_S)
            except TimeoutError:
                raise UnavailableError(f"no ledger host answers within {LEDGER_TIMEOUT_S:g} s", hint="dds doctor") from None
            return await read_standing(ledger, config, node_id)

    try:
        return run_async(ask())
    except DDSError as error:
        return NodeStanding(
            Params(), checks=[Check("ledger", "fail", f"it cannot be asked: {error.message}", error.hint or "")]
        )


def _jobs(session: Session, network: str) -> list[dict[str, Any]]:
    """What the origin daemon has taken over, as it tells its own home."""
    import msgspec

    from dds.client.write.origin_client import OriginClient
    from dds.transport.client import PeerClient

    home = session.open_home()

    async def ask() -> list[dict[str, Any]]:
        async with PeerClient(home.identity(), network=network) as client:
            return [msgspec.structs.asdict(job) for job in await OriginClient(home, client).jobs()]

    try:
        return run_async(ask())
    except DDSError as error:
        session.say(f"its jobs cannot be shown: {error.message}")
        return []


def _kept(health: dict[str, Any]) -> list[str]:
    """Why the node keeps what the ledger pays it for no longer."""
    kept = health.get("kept", {})
    lines = []
    if size := kept.get("unreplaced_bytes"):
        lines.append(f"{human_bytes(size)} unpaid: nobody else has proven yet to hold them")
    if size := kept.get("ended_bytes"):
        lines.append(f"{human_bytes(size)} unpaid: their term has ended; the first go after {kept['ended_until']}")
    return lines


def _to_know(health: dict[str, Any], session: Session) -> list[str]:
    """What its operator has said, or has yet to say."""
    lines = [f"{'problem':<10} {each['found']}; {each['todo']}" for each in health.get("problems", ())]
    if leaving := health.get("leaving"):
        how = command_hint("node leave --status", session)
        lines.append(f"{'leaving':<10} {leaving['left']:,} shares left; see {how}")
    if missing := health.get("missing"):
        found = f"{missing['shares']:,} shares that the ledger pays for are not on this disk"
        then = f"is it mounted? If they are gone: {command_hint('node lost --rebuild', session)}"
        lines.append(f"{'missing':<10} {found}; {then if missing['waits_for_operator'] else 'they are being rebuilt'}")
    return lines


def _job_text(job: dict[str, Any]) -> str:
    content = cid_text(CID(job["content"])) if job["content"] else "(not read yet)"
    size = human_bytes(job["content_bytes"] or job["done_bytes"])
    safe = ", safe to leave alone" if job["is_enough"] and job["state"] != "done" else ""
    why = f": {job['error']}" if job["error"] else ""
    return f"{job['job']} {job['state']}{safe} {content} {printable(job['name'])} ({size}){why}"


def _text(value: object) -> str:
    match value:
        case dict():
            return ", ".join(f"{key} {_text(item)}" for key, item in value.items() if key != "problems")
        case list() | tuple():
            return ", ".join(map(_text, value))
        case _:
            return str(value)
