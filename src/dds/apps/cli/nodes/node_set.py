"""`dds node set`: change a node's roles and offer, in node.toml and on the ledger.

The ledger is updated first, because it may refuse; an interrupted command can be repeated. The node's own key signs, since the
operator's wallet may be on another machine.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any, Final, cast

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
from dds.apps.cli.common.ledger_text import parse_price, parse_span
from dds.apps.cli.common.node_home import load, service_hint
from dds.apps.cli.common.session import Session, command_hint
from dds.apps.cli.money.stake import CapacityOption, TermOption, asked_price
from dds.apps.cli.nodes.capacity import prospects_json
from dds.apps.cli.nodes.node_join import tell_worth, with_default_range
from dds.apps.cli.nodes.node_name import name_node
from dds.apps.cli.nodes.requirements import Requirements
from dds.ledger_client.node_standing import JOIN_CHECKED
from dds.ledger_client.witness_health import roles_words
from dds.placement.roles import STORAGE_ROLES, only_archives
from dds.primitives.amounts import duration_text, parse_monthly, parse_rate
from dds.primitives.errors import ConfigError, DDSError, InputError, LedgerRefused
from dds.primitives.node_names import checked_name, with_name
from dds.primitives.units import GIB, MIB, human_bytes
from dds.protocol.ledger_words import ask_text, roles_text

if TYPE_CHECKING:
    from dds.ledger.records import Node
    from dds.primitives.keys import SigningKey
    from dds.storage.homes.home import NodeConfig, NodeHome, Role

WITNESS: Final = "witness"
WITNESS_ENDS_EPOCHS: Final = 3  # a witness completes its report on an epoch by revealing a secret two epochs later
TRAFFIC_BYTES_USEFUL: Final = 2 * GIB
READ_AT_START: Final = ("roles", "upload_bytes_per_s", "download_bytes_per_s")


def set_node(
    session: Session,
    role: Annotated[
        list[str] | None, typer.Option(help="Replace the node's roles. Repeat it for each role. [default: unchanged]")
    ] = None,
    capacity: CapacityOption = None,
    price: Annotated[
        str | None,
        typer.Option("--price", metavar="PRICE", help="A fixed asking price, in the format of 'dds stake ask'."),
    ] = None,
    price_min: Annotated[
        str | None, typer.Option(metavar="PRICE", help="Let the price follow free space, from this when the node is empty.")
    ] = None,
    price_max: Annotated[
        str | None, typer.Option(metavar="PRICE", help="With --price-min: the price when the node is full.")
    ] = None,
    term: TermOption = None,
    advertise: Annotated[
        list[str] | None,
        typer.Option(
            metavar="HOST:PORT",
            help="Address that other machines connect to; 'auto' uses this machine's addresses. Repeatable.",
        ),
    ] = None,
    traffic: Annotated[
        str | None, typer.Option(metavar="SIZE", help="Monthly cap on the bytes sent and received, such as 500GB, or 'none'.")
    ] = None,
    traffic_reset_day: Annotated[
        int | None, typer.Option(metavar="DAY", min=1, max=31, help="Day of the month on which that count starts again.")
    ] = None,
    upload: Annotated[
        str | None, typer.Option(metavar="RATE", help="Upload limit, such as 10Mbit or 2MB/s, or 'none'.")
    ] = None,
    download: Annotated[str | None, typer.Option(metavar="RATE", help="Download limit, or 'none'.")] = None,
    rebalance: Annotated[
        bool | None, typer.Option("--rebalance/--no-rebalance", help="Hand a few shares a day to much emptier nodes.")
    ] = None,
    name: Annotated[
        str | None, typer.Option("--name", "--node-name", metavar="NAME", help="The node's public name; '' removes it.")
    ] = None,
) -> None:
    """Change the node's name, roles, capacity, price, address or traffic limits.

    Data that the node already holds keeps its agreed price. What exceeds a lower capacity is handed over to other nodes.
    """
    from dds.protocol.ask_price import FULL_MULTIPLE
    from dds.runtime import processes
    from dds.storage.disk.fileops import write_atomic
    from dds.storage.homes.home import write_node_config
    from dds.storage.homes.keyfile import load_or_create_key
    from dds.storage.homes.node_roles import require_ledger, with_roles

    if (price_min is None) != (price_max is None) or (price is not None and price_min is not None):
        raise InputError("give either --price, or both --price-min and --price-max")
    changes_offer = any(each is not None for each in (role, capacity, price, price_min, term))
    line: dict[str, Any] = {
        "monthly_traffic_bytes": None if traffic is None else parse_monthly(traffic),
        "traffic_reset_day": traffic_reset_day,
        "upload_bytes_per_s": None if upload is None else parse_rate(upload),
        "download_bytes_per_s": None if download is None else parse_rate(download),
        "rebalance": rebalance,
    }
    line = {key: value for key, value in line.items() if value is not None}
    if not (changes_offer or advertise or line) and name is None:
        raise InputError("nothing to change", hint="give --name, --role, --capacity, --price, --term, --advertise or --traffic")
    files, config = load(session)
    changed = replace(
        with_roles(config, cast("tuple[Role, ...]", tuple(dict.fromkeys(role)))) if role else config,
        capacity_bytes=config.capacity_bytes if capacity is None else session.size(capacity),
        advertised=_advertised(advertise) if advertise else config.advertised,
        public_name=config.public_name if name is None else checked_name(name),
        **line,
    )
    if role:
        require_ledger(changed)
    key = load_or_create_key(files.key_file, files.store_dir)
    if changed.capacity_bytes > config.capacity_bytes:  # first, or the running node could lower its offer again
        files.shrinking_file.unlink(missing_ok=True)
    node = None
    if config.ledger and changes_offer:
        if price_min is not None and price_max is not None:
            changed = with_ledger(session, lambda desk: _with_range(desk, changed, price_min, price_max), node=config)
        elif price is not None:
            changed = replace(changed, ask_price_min=0, ask_price_max=0)
        elif _changes_lane(config, changed) and 0 < config.ask_price_max == FULL_MULTIPLE * config.ask_price_min:
            changed = with_ledger(session, lambda desk: with_default_range(desk, changed), node=config)
        node = with_ledger(session, lambda desk: _on_ledger(desk, key, changed, price, term), node=config)
    if node is None and (price is not None or price_min is not None or term is not None):
        raise InputError(
            "the node is not registered on a ledger, so it has no price or term",
            hint=f"register it with: {command_hint(JOIN_CHECKED, session)}",
        )
    if changed != config:
        write_node_config(files.config_file, changed)
    data: dict[str, object] = {
        "roles": changed.roles,
        "capacity_bytes": changed.capacity_bytes,
        "node": node,
        "advertised": changed.advertised,
    }
    excess_bytes = 0 if node is None or capacity is None else max(0, node.promised_bytes - changed.capacity_bytes)
    if excess_bytes:
        write_atomic(files.shrinking_file, b"%d" % changed.capacity_bytes)
    if name is not None:  # after node.toml, or the running node could publish the former name again
        data |= {"node_name": changed.public_name or None, "is_name_public": name_node(session, key, changed)}
    if capacity is not None and node is not None:
        data["prospects"] = prospects_json(session, changed, node.number)
    called = with_name("the node", changed.public_name)
    text = [f"{called} offers {human_bytes(changed.capacity_bytes)}; roles: {roles_text(changed.roles)}"]
    session.result({**data, **line, "excess_bytes": excess_bytes}, text + _line_text(changed) * bool(line))
    if excess_bytes:
        session.say(f"while it runs, it hands {human_bytes(excess_bytes)} of promised space to other nodes, without a penalty")
        session.say(f"the disk space is free about two weeks later; for the progress: {command_hint('node status', session)}")
    if capacity is not None:
        files.proposal_file.unlink(missing_ok=True)
        _warn_beyond_limits(session, files, changed.capacity_bytes)
        _warn_beyond_disks(session, files, changed.capacity_bytes - (0 if node is None else node.promised_bytes))
    if capacity is not None and (entry := node) is not None and not STORAGE_ROLES.isdisjoint(changed.roles):
        with suppress(DDSError):  # the change is made, and `dds doctor` reports a missing stake too
            with_ledger(session, lambda desk: tell_worth(desk, entry, changed), node=config)
    if 0 < changed.monthly_traffic_bytes < TRAFFIC_BYTES_USEFUL and traffic is not None:
        session.say(f"warning: an idle node may use up a cap below {human_bytes(TRAFFIC_BYTES_USEFUL)}")
    if any(0 < line.get(each, 0) < Requirements().bandwidth_bytes_per_s_min for each in READ_AT_START):
        session.say("warning: below about 9 Mbit/s a node may miss its audits; a rate without 'bit' is in bytes")
    if price_min is not None:
        session.say("a running node now adjusts its price to its free space, at most once an hour")
    elif config.ask_price_max and not changed.ask_price_max:
        session.say("the price no longer follows the free space")
    if removed := [each for each in config.roles if each not in changed.roles]:
        keep = command_hint(f"node set {roles_words([*changed.roles, *removed])}", session)
        session.say(f"warning: --role replaces all roles, so this removed {', '.join(removed)}; to add back: {keep}")
    if advertise:
        where = ", ".join(changed.advertised) or "this machine's addresses"
        session.say(f"the node now advertises {where}; a running node tells its peers within seconds")
    if any(getattr(changed, each) != getattr(config, each) for each in READ_AT_START) and processes.find([files.root]):
        late = WITNESS in config.roles and WITNESS not in changed.roles and node is not None
        now = f"now: {service_hint('restart', session)}"
        when = (
            f"in {WITNESS_ENDS_EPOCHS} epochs, usually hours; an earlier restart is fined for missed witness reports"
            if late
            else now
        )
        session.say(f"the change takes effect after a restart; restart the node {when}")


def _changes_lane(before: NodeConfig, after: NodeConfig) -> bool:
    """Whether a storing node begins or ceases to be one that only archives, so that its default price is another."""
    return not STORAGE_ROLES.isdisjoint(after.roles) and only_archives(before.roles) != only_archives(after.roles)


def set_capacity(session: Session, capacity_bytes: int) -> None:
    """For a change of disks. It hands nothing over: what the node has promised stays within its capacity."""
    from dds.storage.homes.home import write_node_config
    from dds.storage.homes.keyfile import load_key

    files, config = load(session)
    changed = replace(config, capacity_bytes=capacity_bytes)
    if capacity_bytes > config.capacity_bytes:
        files.shrinking_file.unlink(missing_ok=True)
    if config.ledger:
        key = load_key(files.key_file)
        if node := with_ledger(session, lambda desk: _on_ledger(desk, key, changed, None, None), node=config):
            changed = replace(changed, capacity_bytes=max(capacity_bytes, min(config.capacity_bytes, node.capacity_bytes)))
    write_node_config(files.config_file, changed)


def _warn_beyond_limits(session: Session, files: NodeHome, capacity_bytes: int) -> None:
    from dds.client.own_node import disks_of

    limits = [disk["limit_bytes"] for disk in disks_of(files)]
    if None not in limits and sum(limits) < capacity_bytes:
        resize = command_hint("node resize-disk DIR SIZE", session)
        session.say(f"warning: its disks are limited to {human_bytes(sum(limits))} in all; to raise a limit: {resize}")


def _warn_beyond_disks(session: Session, files: NodeHome, unused_bytes: int) -> None:
    from dds.client.own_node import disks_of

    free = [disk["free_bytes"] for disk in disks_of(files)]
    if None not in free and sum(free) < unused_bytes:
        session.say(f"warning: its disks have only {human_bytes(sum(free))} free, so it cannot hold that much")


def _line_text(config: NodeConfig) -> list[str]:
    cap, day = config.monthly_traffic_bytes, config.traffic_reset_day
    up, down = (
        f"{8 * rate / 1e6:g} Mbit/s ({human_bytes(rate)}/s)" if rate else "unlimited"
        for rate in (config.upload_bytes_per_s, config.download_bytes_per_s)
    )
    size = f"{cap / 1e9:g} GB ({human_bytes(cap)})" if cap >= MIB else human_bytes(cap)
    traffic = f"{size} a month, from day {day}" if cap else "no monthly cap"
    return [f"traffic: {traffic}; upload {up}; download {down}; rebalancing is {'on' if config.rebalance else 'off'}"]


def _advertised(given: list[str]) -> tuple[str, ...]:
    from dds.node.peers.reach import checked_addresses

    try:
        return () if given == ["auto"] else tuple(checked_addresses(given))
    except ConfigError as error:
        raise InputError(error.message, hint=error.hint) from None


async def _with_range(desk: LedgerSession, config: NodeConfig, price_min: str, price_max: str) -> NodeConfig:
    lowest, highest = await asked_price(desk, price_min, config.roles), parse_price(price_max, await desk.params())
    if lowest >= highest:
        raise InputError("--price-max must be above --price-min", hint="for a fixed price, use --price")
    return replace(config, ask_price_min=lowest, ask_price_max=highest)


async def _on_ledger(
    desk: LedgerSession, key: SigningKey, config: NodeConfig, price: str | None, term: str | None
) -> Node | None:
    """Update the ledger from `config` and the requested ask. Returns None if the ledger does not know the node."""
    from dds.ledger.records import NODES, NUMBERS, number_key
    from dds.ledger.requirements import capacity_least
    from dds.protocol.ask_price import next_price
    from dds.wire.ledger import SetAsk, SetRoles

    entry = await desk.client.find(NUMBERS, key.public)
    node = None if entry is None else await desk.client.find(NODES, number_key(entry.number))
    if node is None:
        return None
    params, roles = await desk.params(), sorted(set(config.roles))
    asked = node.ask_price if price is None else await asked_price(desk, price, roles)
    if config.ask_price_max:
        asked = next_price(asked, config.ask_price_min, config.ask_price_max, node.promised_bytes, config.capacity_bytes)
    if config.capacity_bytes < min(node.promised_bytes, least := capacity_least(params, roles)):
        message = f"a storage node must offer at least {human_bytes(least)}"
        raise LedgerRefused("capacity-promised", message, hint="to hand over everything: dds node leave")
    ask = SetAsk(
        node.number,
        asked,
        max(config.capacity_bytes, node.promised_bytes),  # the node lowers it as it hands over
        node.term_epochs_max if term is None else parse_span(term, params),
    )
    stops_storing = STORAGE_ROLES.isdisjoint(roles)  # only then may it offer less than a storage node's minimum
    if stops_storing and roles != list(node.roles):
        await desk.send(SetRoles(node.number, list(roles)), key)
    if (ask.ask_price, ask.capacity_bytes, ask.term_epochs_max) != (node.ask_price, node.capacity_bytes, node.term_epochs_max):
        await desk.send(ask, key)
        if (ask.ask_price, ask.term_epochs_max) != (node.ask_price, node.term_epochs_max):
            longest = duration_text(ask.term_epochs_max * params.epoch_ms)
            desk.session.say(f"the node now asks {ask_text(ask.ask_price, params)}, for terms up to {longest}")
    if not stops_storing and roles != list(node.roles):
        await desk.send(SetRoles(node.number, list(roles)), key)
    return await desk.client.find(NODES, number_key(node.number))
