"""`dds node set`: change what this home's node does and offers, in node.toml and, where it is registered, on its ledger.

Decides the order: the ledger first, for it may refuse, then the file; a command that was cut off is run again. The node's own
key signs: an operator may have his wallet elsewhere.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final, cast

import typer

from dds.apps.cli.ledger_session import Desk, with_ledger
from dds.apps.cli.ledger_text import parse_price, parse_span, price_text, span_text
from dds.apps.cli.node_home import load
from dds.apps.cli.session import Session, command_hint, parse_size
from dds.apps.cli.stake import CapacityOption, TermOption
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.ledger.records import Node
    from dds.primitives.keys import SigningKey
    from dds.storage.home import NodeConfig, Role

WITNESS: Final = "witness"
WITNESS_ENDS_EPOCHS: Final = 3  # what it said of an epoch is complete with the secret that it tells two epochs later


def set_node(
    session: Session,
    role: Annotated[
        list[str] | None, typer.Option(help="What it does from now on, all of it; may be given again. [default: as before]")
    ] = None,
    capacity: CapacityOption = None,
    price: Annotated[
        str | None,
        typer.Option("--price", metavar="PRICE", help="What it asks, written as for 'dds stake ask'."),
    ] = None,
    term: TermOption = None,
    advertise: Annotated[
        list[str] | None,
        typer.Option(metavar="HOST:PORT", help="Where others dial it; may be given again. 'auto': this machine's addresses."),
    ] = None,
) -> None:
    """Change what this home's node does, offers and asks. What it holds stays, at the price that it was taken for."""
    from dds.runtime import processes
    from dds.storage.home import write_node_config
    from dds.storage.keyfile import load_or_create_key

    changes_offer = any(each is not None for each in (role, capacity, price, term))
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
        node = with_ledger(session, lambda desk: _on_ledger(desk, key, changed, price, term), node=config)
    if node is None and (price is not None or term is not None):
        raise InputError("it is on no ledger: nobody pays it, whatever it asks", hint=command_hint("node join", session))
    if changed != config:
        write_node_config(files.config_file, changed)
    data = {"roles": changed.roles, "capacity_bytes": changed.capacity_bytes, "node": node, "advertised": changed.advertised}
    session.result(data, f"{'+'.join(changed.roles)}, {human_bytes(changed.capacity_bytes)}")
    if advertise:
        where = ", ".join(changed.advertised) or "this machine's addresses"
        session.say(f"it advertises {where}; a running node tells its peers within seconds")
    if replace(changed, advertised=config.advertised) != config and processes.find([files.root]):
        late = WITNESS in config.roles and WITNESS not in changed.roles and node is not None
        when = f"in {WITNESS_ENDS_EPOCHS} epochs: until then it is fined if it is silent as a witness" if late else "now"
        session.say(f"it runs as before until it is started again; do that {when}")


def _advertised(given: list[str]) -> tuple[str, ...]:
    from dds.node.peers.reach import checked_addresses

    try:
        return () if given == ["auto"] else tuple(checked_addresses(given))
    except ConfigError as error:
        raise InputError(error.message, hint=error.hint) from None


async def _on_ledger(desk: Desk, key: SigningKey, config: NodeConfig, price: str | None, term: str | None) -> Node | None:
    """Make the ledger say what `config` says, and the ask what was asked for; None: it does not know the node."""
    from dds.ledger.records import NODES, NUMBERS, number_key
    from dds.wire.ledger import SetAsk, SetRoles

    entry = await desk.client.find(NUMBERS, key.public)
    node = None if entry is None else await desk.client.find(NODES, number_key(entry.number))
    if node is None:
        return None
    params, roles = await desk.params(), sorted(set(config.roles))
    ask = SetAsk(
        node.number,
        node.ask_price if price is None else parse_price(price, params),
        config.capacity_bytes,
        node.term_epochs_max if term is None else parse_span(term, params),
    )
    stops_storing = STORAGE_ROLES.isdisjoint(roles)  # then it may offer less than a storing node must, and not before
    if stops_storing and roles != list(node.roles):
        await desk.send(SetRoles(node.number, list(roles)), key)
    if (ask.ask_price, ask.capacity_bytes, ask.term_epochs_max) != (node.ask_price, node.capacity_bytes, node.term_epochs_max):
        await desk.send(ask, key)
        desk.session.say(f"it asks {price_text(ask.ask_price, params)}, up to {span_text(ask.term_epochs_max, params)}")
    if not stops_storing and roles != list(node.roles):
        await desk.send(SetRoles(node.number, list(roles)), key)
    return await desk.client.find(NODES, number_key(node.number))
