"""`dds node set`: change a node's roles and offer, in node.toml and on the ledger.

The ledger is updated first, because it may refuse; an interrupted command can be repeated. The node's own key signs, since the
operator's wallet may be on another machine.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final, cast

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
from dds.apps.cli.common.ledger_text import parse_price, parse_span, price_text, span_text
from dds.apps.cli.common.node_home import load
from dds.apps.cli.common.session import Session, command_hint, parse_size
from dds.apps.cli.common.witness_health import roles_words
from dds.apps.cli.money.stake import CapacityOption, TermOption
from dds.apps.cli.nodes.node_standing import JOIN_CHECKED
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.ledger.records import Node
    from dds.primitives.keys import SigningKey
    from dds.storage.homes.home import NodeConfig, Role

WITNESS: Final = "witness"
WITNESS_ENDS_EPOCHS: Final = 3  # a witness completes its report on an epoch by revealing a secret two epochs later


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
) -> None:
    """Change the node's roles, capacity, price or address.

    Data that the node already holds keeps its agreed price.
    """
    from dds.runtime import processes
    from dds.storage.homes.home import write_node_config
    from dds.storage.homes.keyfile import load_or_create_key

    if (price_min is None) != (price_max is None) or (price is not None and price_min is not None):
        raise InputError("give either --price, or both --price-min and --price-max")
    changes_offer = any(each is not None for each in (role, capacity, price, price_min, term))
    if not changes_offer and not advertise:
        raise InputError("nothing to change", hint="give --role, --capacity, --price, --term or --advertise")
    files, config = load(session)
    changed = replace(
        config,
        roles=cast("tuple[Role, ...]", tuple(dict.fromkeys(role))) if role else config.roles,
        capacity_bytes=config.capacity_bytes if capacity is None else parse_size(capacity),
        advertised=_advertised(advertise) if advertise else config.advertised,
    )
    key = load_or_create_key(files.key_file, files.store_dir)
    node = None
    if config.ledger and changes_offer:
        if price_min is not None and price_max is not None:
            changed = with_ledger(session, lambda desk: _with_range(desk, changed, price_min, price_max), node=config)
        elif price is not None:
            changed = replace(changed, ask_price_min=0, ask_price_max=0)
        node = with_ledger(session, lambda desk: _on_ledger(desk, key, changed, price, term), node=config)
    if node is None and (price is not None or price_min is not None or term is not None):
        raise InputError(
            "the node is not registered on a ledger, so it has no price or term",
            hint=f"register it with: {command_hint(JOIN_CHECKED, session)}",
        )
    if changed != config:
        write_node_config(files.config_file, changed)
    data = {"roles": changed.roles, "capacity_bytes": changed.capacity_bytes, "node": node, "advertised": changed.advertised}
    session.result(data, f"{'+'.join(changed.roles)}, {human_bytes(changed.capacity_bytes)}")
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
    if (changed.roles, changed.capacity_bytes) != (config.roles, config.capacity_bytes) and processes.find([files.root]):
        late = WITNESS in config.roles and WITNESS not in changed.roles and node is not None
        when = f"in {WITNESS_ENDS_EPOCHS} epochs; an earlier restart is fined for missed witness reports" if late else "now"
        session.say(f"the change takes effect after a restart; restart the node {when}")


def _advertised(given: list[str]) -> tuple[str, ...]:
    from dds.node.peers.reach import checked_addresses

    try:
        return () if given == ["auto"] else tuple(checked_addresses(given))
    except ConfigError as error:
        raise InputError(error.message, hint=error.hint) from None


async def _with_range(desk: LedgerSession, config: NodeConfig, price_min: str, price_max: str) -> NodeConfig:
    params = await desk.params()
    lowest, highest = parse_price(price_min, params), parse_price(price_max, params)
    if lowest >= highest:
        raise InputError("--price-max must be above --price-min", hint="for a fixed price, use --price")
    return replace(config, ask_price_min=lowest, ask_price_max=highest)


async def _on_ledger(
    desk: LedgerSession, key: SigningKey, config: NodeConfig, price: str | None, term: str | None
) -> Node | None:
    """Update the ledger from `config` and the requested ask. Returns None if the ledger does not know the node."""
    from dds.ledger.records import NODES, NUMBERS, number_key
    from dds.protocol.ask_price import next_price
    from dds.wire.ledger import SetAsk, SetRoles

    entry = await desk.client.find(NUMBERS, key.public)
    node = None if entry is None else await desk.client.find(NODES, number_key(entry.number))
    if node is None:
        return None
    params, roles = await desk.params(), sorted(set(config.roles))
    asked = node.ask_price if price is None else parse_price(price, params)
    if config.ask_price_max:
        asked = next_price(asked, config.ask_price_min, config.ask_price_max, node.promised_bytes, config.capacity_bytes)
    ask = SetAsk(
        node.number,
        asked,
        config.capacity_bytes,
        node.term_epochs_max if term is None else parse_span(term, params),
    )
    stops_storing = STORAGE_ROLES.isdisjoint(roles)  # only then may it offer less than a storage node's minimum
    if stops_storing and roles != list(node.roles):
        await desk.send(SetRoles(node.number, list(roles)), key)
    if (ask.ask_price, ask.capacity_bytes, ask.term_epochs_max) != (node.ask_price, node.capacity_bytes, node.term_epochs_max):
        await desk.send(ask, key)
        desk.session.say(
            f"the node now asks {price_text(ask.ask_price, params)}, for terms up to {span_text(ask.term_epochs_max, params)}"
        )
    if not stops_storing and roles != list(node.roles):
        await desk.send(SetRoles(node.number, list(roles)), key)
    return await desk.client.find(NODES, number_key(node.number))
