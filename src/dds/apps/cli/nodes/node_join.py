"""`dds node join`: stake for this home's node and register it on the ledger.

By default it stakes the bond that the operator's nodes need together, and collateral for the node's full capacity at the
current price ceiling. Unless a price is given, the node's ask follows its free space. A node that is already registered
is left unchanged. A capacity that was only proposed shrinks to what the operator can stake for.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, WalletOption, YesOption, confirm, with_ledger
from dds.apps.cli.common.ledger_text import parse_span
from dds.apps.cli.common.node_home import load
from dds.apps.cli.common.session import Session
from dds.apps.cli.money.stake import AskOption, TermOption, asked_price
from dds.apps.cli.nodes.capacity import is_proposal, prospects_json, tell_prospects
from dds.apps.cli.nodes.node_init import connect_home
from dds.apps.cli.nodes.node_name import publish_own_name
from dds.apps.cli.nodes.node_standing import tell_missing
from dds.ledger.requirements import capacity_least
from dds.ledger_client.node_standing import NodeStanding, offered_bytes, price_now, read_standing
from dds.placement.roles import SSN, STORAGE_ROLES, TERM_OFFERED, only_archives, usual_ask
from dds.primitives.errors import ConfigError, DDSError, LedgerRefused
from dds.primitives.ids import account_text, short_id
from dds.primitives.money import format_tokens, parse_tokens
from dds.primitives.node_names import node_label
from dds.primitives.units import human_bytes
from dds.protocol.ledger_words import ask_text, node_text, roles_text
from dds.protocol.offer import affordable_capacity, bond_needed, pool_needed, pool_to_add
from dds.storage.homes.addresses import NO_LEDGER_HINT

if TYPE_CHECKING:
    from dds.ledger.records import Node, Operator
    from dds.primitives.keys import SigningKey
    from dds.storage.homes.home import NodeConfig


@dataclass(frozen=True, slots=True)
class Terms:
    """The operator's price and stake. None selects the default."""

    bond: str | None = None
    pool: str | None = None
    ask: str | None = None
    term: str | None = None
    payout: str | None = None
    wallet: str | None = None
    yes: bool = False
    is_expected: bool = False  # Enter accepts the stake


def join(
    session: Session,
    bond: Annotated[
        str | None,
        typer.Option("--bond", metavar="AMOUNT", help="Amount to add to the operator's bond. [default: the shortfall]"),
    ] = None,
    pool: Annotated[
        str | None,
        typer.Option(
            "--pool", metavar="AMOUNT", help="Amount to add to the node's collateral. [default: enough for its full capacity]"
        ),
    ] = None,
    ask: AskOption = None,
    term: TermOption = None,
    payout: Annotated[
        str | None,
        typer.Option("--payout", metavar="ACCOUNT", help="Account that receives the node's pay. [default: the operator]"),
    ] = None,
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Stake for the node and register it on the ledger.

    The wallet becomes the node's operator. This command does not check that other nodes can reach the node; 'dds network join
    INVITATION --node' does. If the node is already registered, it only shows the node's standing.
    """
    found = join_ledger(session, Terms(bond, pool, ask, term, payout, wallet, yes))
    assert found.node is not None, "it is registered now"
    data = {**found.to_dict(), "prospects": prospects_json(session, load(session)[1], found.node.number)}
    session.result(data, f"{node_text(found.node, found.name)}: {roles_text(found.node.roles)}\nearns  {found.text()}")
    tell_missing(session, found)


def join_ledger(session: Session, terms: Terms) -> NodeStanding:
    """
    Raises:
        ConfigError: there is no node, or it is not a paid one.
        LedgerRefused: the operator has too little money, or the rules refuse.
    """
    from dds.storage.homes.home import write_node_config
    from dds.storage.homes.keyfile import load_or_create_key

    files, config = load(session)
    if not config.ledger:
        raise ConfigError(f"{files.config_file} names no ledger, so the node is not paid", hint=NO_LEDGER_HINT)
    key = load_or_create_key(files.key_file, files.store_dir)
    home = session.open_home()
    if files.root == home.node.root:
        connect_home(home, config, key.public)

    async def work(desk: LedgerSession) -> NodeStanding:
        found = await read_standing(desk.client, config, key.public)
        is_open = is_proposal(files, config) and not STORAGE_ROLES.isdisjoint(config.roles)
        if found.node is None:
            asking = await _with_asking_range(desk, config, terms)
            if is_open and terms.bond is None and terms.pool is None:
                asking = await _within_means(desk, asking, terms)
            await _register(desk, asking, key, terms)
            found = await read_standing(desk.client, asking, key.public)
        else:
            asking = config
        if is_open and found.node is not None:  # also after an interruption, or on a new machine with the node's key
            asking = replace(asking, capacity_bytes=found.node.capacity_bytes)
        if not asking.public_name:  # a node that is rebuilt from its key has one on the ledger
            asking = replace(asking, public_name=found.name)
        if asking != config:
            write_node_config(files.config_file, asking)
            found = await read_standing(desk.client, asking, key.public)
        files.proposal_file.unlink(missing_ok=True)
        if asking.public_name != found.name:
            try:
                if await publish_own_name(desk, key, asking.public_name):
                    found = replace(found, name=asking.public_name)
            except DDSError as error:  # the node has joined all the same
                session.say(f"warning: {error.message}; {error.hint}")
        return found

    return with_ledger(session, work, wallet=terms.wallet, node=config)


async def _with_asking_range(desk: LedgerSession, config: NodeConfig, terms: Terms) -> NodeConfig:
    """Set the asking range: none for a fixed price, otherwise that of node.toml or the default."""
    if terms.ask is not None:
        return replace(config, ask_price_min=0, ask_price_max=0)
    if config.ask_price_max or STORAGE_ROLES.isdisjoint(config.roles):
        return config
    return await with_default_range(desk, config)


async def with_default_range(desk: LedgerSession, config: NodeConfig) -> NodeConfig:
    """Ask what the node's lane pays. The archive's price may not have had sellers yet, so the storage nodes' bounds it."""
    from dds.ledger.records import NODES, NodeStatus, number_key
    from dds.protocol.ask_price import default_range, joining_range

    chain = await desk.chain()
    nodes = await desk.find_many(NODES, [number_key(number) for number in range(chain.nodes)])

    def range_of(roles: Sequence[str]) -> tuple[int, int]:
        lanes = STORAGE_ROLES.intersection(roles)
        peers = [each for each in nodes if each and each.status == NodeStatus.ACTIVE and lanes.intersection(each.roles)]
        return joining_range(price_now(chain, roles), peers)

    lowest, highest = range_of(config.roles)
    if only_archives(config.roles):
        lowest, highest = min((lowest, highest), default_range(usual_ask(range_of([SSN])[0], config.roles), 0, 1))
    return replace(config, ask_price_min=lowest, ask_price_max=highest)


async def _asked(desk: LedgerSession, config: NodeConfig, terms: Terms) -> int:
    if terms.ask is not None:
        return await asked_price(desk, terms.ask, sorted(set(config.roles)))
    return config.ask_price_min or price_now(await desk.chain(), config.roles)


async def _operator(desk: LedgerSession) -> tuple[Operator | None, int]:
    """The staker's entry, and the bytes that its nodes offer."""
    from dds.ledger.records import NODES, OPERATORS, number_key

    operator: Operator | None = await desk.client.find(OPERATORS, await desk.staker())
    siblings = await desk.find_many(NODES, [number_key(number) for number in (operator.nodes if operator else ())])
    return operator, offered_bytes(siblings)


async def _within_means(desk: LedgerSession, config: NodeConfig, terms: Terms) -> NodeConfig:
    """Lower a proposed capacity until bond and collateral cover all of it."""
    from dds.apps.cli.money.gifts import balance_of

    params, price, wanted = await desk.params(), await _asked(desk, config, terms), config.capacity_bytes
    (operator, offered), balance = await _operator(desk), await balance_of(desk, desk.key)
    bonded = operator.bond if operator else 0
    size = affordable_capacity(params, wanted, price, balance, bonded=bonded, offered_bytes=offered)
    size = size or params.capacity_bytes_min  # so that the error names the least that is missing
    if size < wanted:
        stake = max(0, bond_needed(params, offered + wanted) - bonded) + pool_needed(params, wanted, price)
        desk.session.say(
            f"{human_bytes(wanted)} would need a stake of {format_tokens(stake)}, and the account has "
            f"{format_tokens(balance)}, so the node offers {human_bytes(size)}; for more later: dds node set --capacity SIZE"
        )
    return replace(config, capacity_bytes=size)


async def _register(desk: LedgerSession, config: NodeConfig, key: SigningKey, terms: Terms) -> None:
    from dds.ledger_client.registered_nodes import network_spelling
    from dds.wire.ledger import CONSENT_TAG, REGIONS_MAX, Bond, RegisterNode

    if await desk.left(lambda body: isinstance(body, RegisterNode) and body.node_id == key.public):
        return  # the stake was paid before that was sent, so do not pay it again
    params, roles, price = await desk.params(), sorted(set(config.roles)), await _asked(desk, config, terms)
    if config.capacity_bytes < (least := capacity_least(params, roles)):  # the ledger refuses only after the bond
        raise ConfigError(
            f"a storage node must offer at least {human_bytes(least)}, not {human_bytes(config.capacity_bytes)}",
            hint="raise it with: dds node set --capacity SIZE",
        )
    epochs = parse_span(terms.term or TERM_OFFERED, params)
    payout = await desk.payout(terms.payout)
    operator, offered = await _operator(desk)
    stores = not STORAGE_ROLES.isdisjoint(roles)
    offered += config.capacity_bytes * stores
    bonded = operator.bond if operator else 0
    bond = parse_tokens(terms.bond) if terms.bond is not None else max(0, bond_needed(params, offered) - bonded)
    pool = parse_tokens(terms.pool) if terms.pool is not None else pool_needed(params, config.capacity_bytes * stores, price)
    await _require_money(desk, bond, pool)
    offer = f"{human_bytes(config.capacity_bytes)} at {ask_text(price, params)}" if stores else "no space"
    offer += f", rising to {ask_text(config.ask_price_max, params)} as it fills" if stores and config.ask_price_max else ""
    stake = f"{format_tokens(bond)} as the operator's bond and {format_tokens(pool)} as collateral"
    desk.session.say(f"node {node_label(key.public, config.public_name)} offers {offer}")
    await tell_prospects(desk, config, None)
    if stores:
        _warn_of_shortfall(
            desk, bond_needed(params, offered) - bonded - bond, pool_needed(params, config.capacity_bytes, price) - pool
        )
    await desk.warn_of_draining(bond + pool)
    confirm(desk.session, f"stake {stake}? Both can be slashed", yes=terms.yes or bond + pool == 0, default=terms.is_expected)
    region = await network_spelling(desk.client, config.region)
    regions = sorted({*(operator.regions if operator else ()), region})
    if operator and len(regions) > REGIONS_MAX:
        regions = list(operator.regions)
    if bond or operator is None or regions != list(operator.regions):
        await desk.send(Bond(bond, regions))
    consent = key.sign_tagged(CONSENT_TAG, (await desk.client.signed_networks())[0], await desk.staker())
    await desk.send(
        RegisterNode(
            key.public, consent, list(roles), region, config.subnet, config.capacity_bytes, payout, price, epochs, pool
        )
    )
    desk.session.say(f"staked: {stake}")


def _warn_of_shortfall(desk: LedgerSession, bond: int, pool: int, node: object = "NODE") -> None:
    if bond > 0:
        todo = f"add {format_tokens(bond)} with: dds stake bond AMOUNT"
        desk.session.say(f"warning: the bond is too small for this capacity, so the node is selected less often; {todo}")
    if pool > 0:
        todo = f"add {format_tokens(pool)} with: dds stake fund {node} AMOUNT"
        desk.session.say(f"warning: the collateral may run out before the capacity does; {todo}")


async def _lacking(desk: LedgerSession, node: Node, capacity_bytes: int) -> tuple[Operator, int, int]:
    """The node's operator, and the bond and collateral that this capacity lacks."""
    from dds.ledger.records import NODES, OPERATORS, number_key

    params, operator = await desk.params(), await desk.client.find(OPERATORS, node.operator)
    assert operator is not None, "it has a node"
    others = await desk.find_many(NODES, [number_key(number) for number in operator.nodes if number != node.number])
    bond = max(0, bond_needed(params, offered_bytes(others) + capacity_bytes) - operator.bond)
    return operator, bond, pool_to_add(params, node, capacity_bytes, price_now(await desk.chain(), node.roles))


async def tell_worth(desk: LedgerSession, node: Node, config: NodeConfig) -> None:
    """After a change of capacity: what the network can use of it, and what stake it lacks."""
    await tell_prospects(desk, config, node.number)
    _, bond, pool = await _lacking(desk, node, config.capacity_bytes)
    _warn_of_shortfall(desk, bond, pool, node.number)


async def stake_for(desk: LedgerSession, node: Node, capacity_bytes: int, *, yes: bool) -> None:
    """Add what the operator's bond and the node's collateral lack for a larger capacity."""
    from dds.wire.ledger import Bond, FundPool

    operator, bond, pool = await _lacking(desk, node, capacity_bytes)
    if not bond + pool:
        return
    stake = " and ".join(f"{format_tokens(each)} more {name}" for name, each in (("bond", bond), ("collateral", pool)) if each)
    if await desk.staker() != node.operator:
        desk.session.say(f"to fill the space, operator {short_id(node.operator)} needs {stake}: dds stake bond, dds stake fund")
        return
    await _require_money(desk, bond, pool, "the larger capacity")
    await desk.warn_of_draining(bond + pool)
    confirm(desk.session, f"stake {stake}? Both can be slashed", yes=yes)
    if bond:
        await desk.send(Bond(bond, list(operator.regions)))
    if pool:
        await desk.send(FundPool(node.number, pool))
    desk.session.say(f"staked: {stake}")


async def _require_money(desk: LedgerSession, bond: int, pool: int, what: str = "joining") -> None:
    from dds.ledger.records import ACCOUNTS

    account = await desk.client.find(ACCOUNTS, desk.key.public)
    has, needed = (account.balance if account else 0), bond + pool
    if has < needed:
        who = account_text(desk.key.public)
        raise LedgerRefused(
            "insufficient-balance",
            f"{what} requires {format_tokens(needed)}: {format_tokens(bond)} of bond, {format_tokens(pool)} "
            f"of collateral; the account {who} has {format_tokens(has)}",
            hint=f"ask a member to send the rest, then try again: dds wallet send {who} AMOUNT",
        )
