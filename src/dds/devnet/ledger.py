"""The genesis of a devnet's ledger.

Sets the initial balances (test tokens), the witnesses and the key locations: operators' keys are wallets in the devnet's home
(`dds wallet show --wallet operator-3`), and the creator's account is the home's identity. devnet/engines.py runs the ledger's
processes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from dds.devnet.parameters import ledger_params
from dds.ledger.genesis import Genesis, GenesisAccount, GenesisNode, GenesisOperator, new_genesis
from dds.ledger.params import Params
from dds.ledger.records import PARAMS
from dds.placement.roles import usual_ask
from dds.primitives.ids import parse_id
from dds.primitives.money import TOKEN
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import Home, NodeHome, load_node_config, private_directory
from dds.storage.homes.keyfile import load_or_create_key
from dds.wire.ledger import CONSENT_TAG, RegisterNode

if TYPE_CHECKING:
    from dds.devnet.shape import Member
    from dds.ledger_client.client import LedgerClient


CREATOR_BALANCE: Final = 10_000 * TOKEN
OPERATOR_BALANCE: Final = 1_000 * TOKEN
OPERATOR_BOND: Final = 1_000 * TOKEN
NODE_POOL: Final = 100 * TOKEN
TERM_EPOCHS_MAX: Final = 100_000_000


def make_genesis(
    home: Home,
    network: str,
    members: Sequence[Member],
    *,
    capacity_bytes: int,
    epoch_ms: int,
    production: bool = False,
    founders: int | None = None,
) -> Genesis:
    """Build the initial state: a funded creator, bonded operators, and nodes with collateral pools. Creates the keys that it
    names. With `founders`, only that many nodes are included, and the others are left to `register`.
    """
    private_directory(home.wallets_dir)
    names = list(dict.fromkeys(member.operator for member in members))
    accounts = {name: load_or_create_key(home.wallets_dir / f"{name}.key").public for name in names}
    regions = {name: sorted({each.region for each in members if each.operator == name}) for name in names}
    params = ledger_params(wall_clock_ms(), epoch_ms, production=production)
    return new_genesis(
        network=network,
        params=params,
        accounts=(
            GenesisAccount(home.identity().public, CREATOR_BALANCE),
            *(GenesisAccount(account, OPERATOR_BALANCE) for account in accounts.values()),
        ),
        operators=tuple(GenesisOperator(accounts[name], OPERATOR_BOND, tuple(regions[name])) for name in names),
        nodes=tuple(_node(member, accounts[member.operator], capacity_bytes, params) for member in members[:founders]),
    )


async def register(home: Home, member: Member, node: NodeHome, ledger: LedgerClient) -> None:
    """Register a node as the genesis would have, by its operator's transaction. Raises like `LedgerClient.submit`."""
    operator, params = load_or_create_key(home.wallets_dir / f"{member.operator}.key"), await ledger.find(PARAMS, b"")
    assert params is not None
    new = _node(member, operator.public, load_node_config(node.config_file).capacity_bytes, params)
    consent = load_or_create_key(node.key_file).sign_tagged(CONSENT_TAG, (await ledger.signed_networks())[0], operator.public)
    offer = new.capacity_bytes, new.payout, new.ask_price, new.term_epochs_max, new.pool
    await ledger.submit(operator, RegisterNode(new.node_id, consent, list(new.roles), new.region, new.subnet, *offer))


def _node(member: Member, operator: bytes, capacity_bytes: int, params: Params) -> GenesisNode:
    """Each node is paid to its own account, so that its earnings can be told from those of its operator's other nodes."""
    node_id = parse_id(member.id)
    return GenesisNode(
        node_id=node_id,
        operator=operator,
        payout=node_id,
        roles=tuple(sorted(member.roles)),
        region=member.region,
        subnet=member.subnet,
        capacity_bytes=capacity_bytes,
        ask_price=usual_ask(params.price_start, member.roles),
        term_epochs_max=TERM_EPOCHS_MAX,
        pool=NODE_POOL,
    )
