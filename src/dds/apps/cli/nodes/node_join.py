"""`dds node join`: stake for this home's node and register it on the ledger.

By default it stakes the bond that the operator's nodes need together, and collateral for the node's full capacity at the
current price ceiling. Unless a price is given, the node's ask follows its free space. A node that is already registered
is left unchanged.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, WalletOption, YesOption, confirm, with_ledger
from dds.apps.cli.common.ledger_text import parse_span
from dds.apps.cli.common.node_home import load
from dds.apps.cli.common.session import Session
from dds.apps.cli.money.stake import TERM_DEFAULT, AskOption, TermOption, asked_price, price_now
from dds.apps.cli.nodes.node_init import connect_home
from dds.apps.cli.nodes.node_standing import NodeStanding, offered_bytes, read_standing, tell_missing
from dds.placement.roles import SSN, STORAGE_ROLES, only_archives, usual_ask
from dds.primitives.errors import ConfigError, LedgerRefused
from dds.primitives.ids import account_text, short_id
from dds.primitives.money import TOKEN, format_tokens, mul_div_ceil, parse_tokens
from dds.primitives.units import GIB, human_bytes
from dds.protocol._ledger_words import ask_text, node_text, roles_text

if TYPE_CHECKING:
    from dds.ledger.params import Params
    from dds.ledger.records import Node, Operator
    from dds.primitives.keys import SigningKey
    from dds.storage.homes.home import NodeConfig

TIB: Final = GIB << 10
POOL_STEP: Final = TOKEN // 100  # the proposed collateral is a multiple of this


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
    session.result(found.to_dict(), f"{node_text(found.node)}: {roles_text(found.node.roles)}\nearns  {found.text()}")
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
        raise ConfigError(
            f"{files.config_file} names no ledger, so the node is not paid",
            hint='add this line to it: ledger = "NODEID@host:port"',
        )
    key = load_or_create_key(files.key_file, files.store_dir)
    home = session.open_home()
    if files.root == home.node.root:
        connect_home(home, config, key.public)

    async def work(desk: LedgerSession) -> NodeStanding:
        found = await read_standing(desk.client, config, key.public)
        if found.node is None:
            asking = await _with_asking_range(desk, config, terms)
            await _register(desk, asking, key, terms)
            if asking != config:
                write_node_config(files.config_file, asking)
            found = await read_standing(desk.client, config, key.public)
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
    from dds.protocol.ask_price import default_range

    chain = await desk.chain()
    nodes = await desk.find_many(NODES, [number_key(number) for number in range(chain.nodes)])

    def range_of(roles: Sequence[str]) -> tuple[int, int]:
        lanes = STORAGE_ROLES.intersection(roles)
        peers = [each for each in nodes if each and each.status == NodeStatus.ACTIVE and lanes.intersection(each.roles)]
        used = sum(min(each.promised_bytes, each.capacity_bytes) for each in peers)
        return default_range(price_now(chain, roles), used, sum(each.capacity_bytes for each in peers))

    lowest, highest = range_of(config.roles)
    if only_archives(config.roles):
        lowest, highest = min((lowest, highest), default_range(usual_ask(range_of([SSN])[0], config.roles), 0, 1))
    return replace(config, ask_price_min=lowest, ask_price_max=highest)


async def _register(desk: LedgerSession, config: NodeConfig, key: SigningKey, terms: Terms) -> None:
    from dds.ledger.records import NODES, OPERATORS, number_key
    from dds.ledger_client.registered_nodes import network_spelling
    from dds.wire.ledger import CONSENT_TAG, REGIONS_MAX, Bond, RegisterNode

    if await desk.left(lambda body: isinstance(body, RegisterNode) and body.node_id == key.public):
        return  # the stake was paid before that was sent, so do not pay it again
    params, chain = await desk.params(), await desk.chain()
    roles = sorted(set(config.roles))
    price = (
        await asked_price(desk, terms.ask, roles) if terms.ask is not None else config.ask_price_min or price_now(chain, roles)
    )
    epochs = parse_span(terms.term or TERM_DEFAULT, params)
    payout = await desk.payout(terms.payout)
    operator: Operator | None = await desk.client.find(OPERATORS, await desk.staker())
    siblings = await desk.find_many(NODES, [number_key(number) for number in (operator.nodes if operator else ())])
    stores = not STORAGE_ROLES.isdisjoint(roles)
    offered = offered_bytes(siblings) + config.capacity_bytes * stores
    bonded = operator.bond if operator else 0
    bond = parse_tokens(terms.bond) if terms.bond is not None else max(0, bond_needed(params, offered) - bonded)
    pool = parse_tokens(terms.pool) if terms.pool is not None else pool_needed(params, config.capacity_bytes * stores, price)
    await _require_money(desk, bond, pool)
    offer = f"{human_bytes(config.capacity_bytes)} at {ask_text(price, params)}" if stores else "no space"
    offer += f", rising to {ask_text(config.ask_price_max, params)} as it fills" if stores and config.ask_price_max else ""
    stake = f"{format_tokens(bond)} as the operator's bond and {format_tokens(pool)} as collateral"
    desk.session.say(f"node {short_id(key.public)} offers {offer}")
    await desk.warn_of_draining(bond + pool)
    confirm(desk.session, f"stake {stake}? Both can be slashed", yes=terms.yes or bond + pool == 0)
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


async def stake_for(desk: LedgerSession, node: Node, capacity_bytes: int, *, yes: bool) -> None:
    """Add what the operator's bond and the node's collateral lack for a larger capacity."""
    from dds.ledger.records import NODES, OPERATORS, number_key
    from dds.wire.ledger import Bond, FundPool

    params, operator = await desk.params(), await desk.client.find(OPERATORS, node.operator)
    assert operator is not None, "it has a node"
    others = await desk.find_many(NODES, [number_key(number) for number in operator.nodes if number != node.number])
    bond = max(0, bond_needed(params, offered_bytes(others) + capacity_bytes) - operator.bond)
    pool = max(0, pool_needed(params, capacity_bytes, node.ask_price) - node.pool_free - node.pool_locked)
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


def bond_needed(params: Params, offered: int) -> int:
    """Return the bond for this many bytes of one operator. With less, its nodes' selection weight shrinks."""
    return max(params.bond_min, mul_div_ceil(offered, params.bond_need_per_tib, TIB))


def pool_needed(params: Params, capacity_bytes: int, price: int) -> int:
    """Return the collateral for a full node at the highest possible price."""
    from dds.ledger import rent

    return -(-rent.collateral(params, capacity_bytes, price * params.price_ceiling_multiple) // POOL_STEP) * POOL_STEP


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
