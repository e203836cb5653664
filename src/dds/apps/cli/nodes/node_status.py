"""`dds node status`: whether this home's node is running, its health, and whether it earns."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.node_home import load, start_hint
from dds.apps.cli.common.session import Session, command_hint, run_async
from dds.apps.cli.nodes.node_lost import check_store_of
from dds.apps.cli.nodes.node_rollback import check_rollback
from dds.apps.cli.nodes.node_standing import tell_missing
from dds.apps.cli.nodes.requirements import requirements_of, upload_text
from dds.ledger_client.node_standing import NodeStanding, read_standing
from dds.primitives.amounts import duration_text
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import id_text, short_id
from dds.primitives.text import counted, printable
from dds.primitives.units import human_bytes
from dds.protocol.ledger_words import node_text, roles_text
from dds.protocol.verdict import STATES, Check, Verdict

if TYPE_CHECKING:
    from dds.storage.homes.home import NodeConfig, NodeHome

LEDGER_TIMEOUT_S: Final = 8.0  # for a first answer: the status is wanted most during an outage
RELAY_CHARS: Final = 8  # of a NodeID
SHOWN_APART: Final = ("stopped", "rollback", "shares-missing", "disk-missing")  # findings that have a more detailed line


def status(session: Session) -> None:
    """Show whether the node is running, healthy and earning.

    Exits with status 4 if the node is not serving.
    """
    from dds.client.own_node import load_history, verdict_of
    from dds.runtime import processes
    from dds.storage.disk.clock import wall_clock_ms
    from dds.storage.homes.keyfile import load_or_create_key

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
        data |= _ask(node, config.network)
    elif process:
        data["state"] = "starting"
    jobs = _jobs(session, config.network) if "origin" in config.roles and data["state"] == "running" else []
    paid = _standing(config, key.public) if config.ledger else None
    name = config.public_name or (paid.name if paid else "")  # a node that is rebuilt from its key has it only there
    shown = {**data, "name": name or config.name, "roles": roles_text(config.roles), "health": None}
    data["node_name"] = name or None
    lines = [f"{name:<10} {value}" for name, value in shown.items() if value not in (None, "")]
    verdict = verdict_of(data.get("health"), "" if process else start_hint(session, node))
    disks = _disks(node, config.network, is_running="health" in data)
    data |= {**verdict.to_dict(), "disks": disks}
    lines += [f"{name:<10} {text}" for name, text in health_facts(data.get("health", {}))]
    lines += [f"{'kept':<10} {why}" for why in _kept(data.get("health", {}))]
    if process:
        used, cap = load_history(node).traffic_bytes(wall_clock_ms(), config.traffic_reset_day), config.monthly_traffic_bytes
        lines.append(f"{'traffic':<10} {human_bytes(used)} this month" + f", of a cap of {human_bytes(cap)}" * bool(cap))
    lines += [f"{'disk':<10} {_disk_text(disk)}" for disk in disks]
    if leaving := data.get("health", {}).get("leaving"):
        lines.append(f"{'leaving':<10} {leaving['left']:,} shares left; see {command_hint('node leave --status', session)}")
    if store := list(check_store_of(node, config, data.get("health"))):
        data["store"] = store
        lines += [f"{'store':<10} {_with_remedy(each.found, each.todo)}" for each in store]
    if alarm := check_rollback(node.root, data.get("health", {})):
        data["rollback"] = alarm.detail
        lines.append(f"{'ROLLBACK':<10} {alarm.found}; {alarm.todo}")
    lines += [f"{'job':<10} {_job_text(job)}" for job in jobs]
    if paid is not None:
        data["paid"] = paid.to_dict()
        if paid.node is not None:
            lines.append(f"{'ledger':<10} {node_text(paid.node, paid.name)} of operator {short_id(paid.node.operator)}")
            if name != paid.name:
                lines.append(f"{'':<10} others do not see the name yet; the running node publishes it within an hour")
        if speed := data.get("health", {}).get("measured_upload_bytes_per_s"):
            least = requirements_of(paid.params)
            slow = ", so reads and repairs are slow" * (speed < least.bandwidth_bytes_per_s_min)
            lines.append(f"{'upload':<10} {upload_text(speed, least)}{slow}")
        earns = _earning_text(paid, verdict) if process else f"nothing while stopped; otherwise {paid.text()}"
        lines.append(f"{'earns':<10} {earns}")
    lines.append(f"{'health':<10} {verdict.text()}")
    for each in verdict.findings:
        if each.code not in SHOWN_APART:
            lines.append(f"{'problem' if each.is_problem else 'warning':<10} {each.found}; {each.todo}")
    if "origin" in config.roles:
        data["jobs"] = jobs
    session.result(data, "\n".join(lines))
    if paid is not None:
        tell_missing(session, paid)
    if data["state"] != "running":
        if process is None:
            first = "mount the store's disk, then " if any(each.grade == "fail" for each in store) else ""
            session.say(f"{first}start it with: {start_hint(session, node)}")
        else:
            session.say(f"the node is not serving; see {node.log_file}")
        raise typer.Exit(exits.UNAVAILABLE)


def _disks(files: NodeHome, network: str, *, is_running: bool) -> list[dict[str, Any]]:
    from dds.client.own_node import disk_uses, disks_of

    disks = disks_of(files) if files.store_dir.exists() else []
    if is_running and (len(disks) > 1 or any(each["limit_bytes"] for each in disks)):
        with suppress(DDSError):
            uses = run_async(disk_uses(files, network))
            return disks_of(files, uses or ())
    return disks


def _disk_text(disk: dict[str, Any]) -> str:
    parts = ["missing" if disk["free_bytes"] is None else f"{human_bytes(disk['free_bytes'])} free"]
    if disk["used_bytes"] is not None:
        parts.append(f"holds {human_bytes(disk['used_bytes'])}")
    if disk["limit_bytes"] is not None:
        parts.append("being removed" if disk["is_being_removed"] else f"limit {human_bytes(disk['limit_bytes'])}")
    return f"{disk['path']}: {', '.join(parts)}"


def _ask(files: NodeHome, network: str) -> dict[str, object]:
    from dds.client.own_node import fresh_health

    try:
        said = run_async(fresh_health(files, network))
    except DDSError as error:
        return {"state": "silent", "problem": error.message}
    return {} if said is None else {"state": "running" if said.get("ready") else "starting", "health": said}


def _earning_text(paid: NodeStanding, verdict: Verdict) -> str:
    """The ledger learns of a problem on this machine only epochs later."""
    if (text := paid.text()).startswith("no:") or verdict.state() != STATES[-1]:
        return text
    return (
        f"at risk, because of the problem below; {text.removeprefix('yes: ')}"
        if paid.earns
        else "no, because of the problem below"
    )


def _standing(config: NodeConfig, node_id: bytes) -> NodeStanding:
    """Read the standing on the ledger that pays the node. An unreachable ledger is reported as the problem."""
    from dds.ledger.params import Params
    from dds.ledger_client.client import open_ledger
    from dds.runtime.tasks import within

    async def ask() -> NodeStanding:
        async with open_ledger(config.ledger_access, network=config.network) as ledger:
            try:
                await within(ledger.head(), LEDGER_TIMEOUT_S)
            except TimeoutError:
                raise UnavailableError(f"no ledger host answered within {LEDGER_TIMEOUT_S:g} s", hint="dds doctor") from None
            return await read_standing(ledger, config, node_id)

    try:
        return run_async(ask())
    except DDSError as error:
        return NodeStanding(
            Params(), checks=[Check("ledger", "fail", f"cannot query the ledger: {error.message}", error.hint or "")]
        )


def _jobs(session: Session, network: str) -> list[dict[str, Any]]:
    """Return the origin daemon's jobs, which it reports only to its own home."""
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
        session.say(f"cannot show the daemon's uploads: {error.message}")
        return []


def health_facts(health: dict[str, Any]) -> list[tuple[str, str]]:
    """The routine part of a node's health report. Some roles omit fields; --json has all of them."""
    found = []
    if "version" in health:
        found.append(("version", str(health["version"])))
    if "uptime_s" in health:
        found.append(("uptime", duration_text(int(health["uptime_s"]) * 1000)))
    if addresses := health.get("addresses"):
        has_relays = bool(health.get("reach", {}).get("relays"))
        found.append(("advertised", _text(addresses) + " (including its relays')" * has_relays))
    if reach := health.get("reach"):
        found.append(("reached", way_text(reach)))
    if (relay := health.get("relay")) and relay["carried_bytes"]:
        carried = f"{human_bytes(relay['carried_bytes'])} since the start"
        found.append(("relaying", f"for {counted(relay['nodes'], 'node')}; {carried}"))
    if "peers" in health:
        answering = f", {health['peers_answering']:,} responding" if "peers_answering" in health else ""
        found.append(("peers", f"{health['peers']:,} known{answering}"))
    if "used_bytes" in health:
        found.append(("used", f"{human_bytes(health['used_bytes'])} of {human_bytes(health['capacity_bytes'])}"))
    if "free_bytes" in health:
        found.append(("free", human_bytes(health["free_bytes"])))
    if repairs := health.get("repairs"):
        found.append(("repairs", f"{repairs['queued']:,} queued, {repairs['hopeless']:,} without enough fragments"))
    if edge := health.get("edge"):
        used = f"{human_bytes(edge['bytes'])} of {human_bytes(edge['bytes_max'])} used"
        found.append(("cache", f"{used}; {edge['hits']:,} hits, {edge['misses']:,} misses"))
    if gateway := health.get("gateway"):
        found.append(("gateway", f"port {gateway['port']}" if gateway["serving"] else "not serving"))
    if denied := health.get("refused"):
        found.append(("denylist", f"{denied['listed']:,} listed, {counted(denied['left'], 'share')} still to hand over"))
    return found


def way_text(reach: dict[str, Any]) -> str:
    """How others reach a node, from `reach` in its health report."""
    at = f" at {', '.join(reach['open_at'])}" if reach.get("open_at") else ""
    relays = ", ".join(each[:RELAY_CHARS] for each in reach.get("relays", ()))
    return {
        "mapped": f"through a port that its router has mapped{at}",
        "relayed": (f"directly{at}, and otherwise " if at else "") + f"through other members ({relays}); it needs no open port",
        "relay-offered": "through other members, once it has registered",
        "closed": "by nobody: its port is closed, and no member relays for it",
        "untested": "not tested yet",
    }.get(reach.get("way", ""), f"through its open port{at}")


def _kept(health: dict[str, Any]) -> list[str]:
    """Explain why the node keeps shares that the ledger no longer pays for."""
    kept = health.get("kept", {})
    lines = []
    if size := kept.get("unreplaced_bytes"):
        lines.append(f"{human_bytes(size)} unpaid: no replacement node has proven that it holds the data yet")
    if size := kept.get("ended_bytes"):
        lines.append(f"{human_bytes(size)} unpaid: the term has ended; deletion starts after {kept['ended_until']}")
    return lines


def _with_remedy(found: str, todo: str) -> str:
    return f"{found} {todo[:1].upper()}{todo[1:]}" if found.endswith("?") else f"{found}; {todo}"


def _job_text(job: dict[str, Any]) -> str:
    content = cid_text(CID(job["content"])) if job["content"] else "(not read yet)"
    size = human_bytes(job["content_bytes"] or job["done_bytes"])
    safe = ", enough fragments stored" if job["is_enough"] and job["state"] != "done" else ""
    why = f": {job['error']}" if job["error"] else ""
    return f"{job['job']} {job['state']}{safe} {content} {printable(job['name'])} ({size}){why}"


def _text(value: object) -> str:
    return ", ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
