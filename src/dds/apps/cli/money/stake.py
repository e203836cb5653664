"""`dds stake`: an operator's bond, its nodes, their collateral pools and their asking prices.

An operator is an account with a bond; a node joins it by signing its consent with the node key. Amounts are in tokens. Prices
are base units per MiB-epoch, or tokens per TiB of fragments for 30 days.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from dds.apps.cli.common.ledger_session import (
    LedgerSession,
    UnaskedOption,
    WalletOption,
    YesOption,
    confirm,
    credited,
    refunded,
    told,
    with_ledger,
)
from dds.apps.cli.common.ledger_text import Tokens, facts, parse_price, parse_span, price_warning, table
from dds.apps.cli.common.session import Session, command, fields, group
from dds.apps.cli.money.wallet import positive_tokens
from dds.ledger_client.node_standing import price_now
from dds.ledger_client.standing_text import HAND_OVER, vetting_text
from dds.placement.roles import SSN, TERM_OFFERED, usual_ask
from dds.primitives.errors import InputError, NotFoundError
from dds.primitives.ids import account_text, id_text
from dds.primitives.money import format_tokens, parse_tokens, short_tokens
from dds.primitives.node_names import with_name
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol.ledger_words import ask_text, node_text, span_text

if TYPE_CHECKING:
    from dds.ledger.params import Params
    from dds.ledger.records import Node, Operator

AmountArgument = Annotated[str, typer.Argument(metavar="AMOUNT", help="Amount in ECHO, for example 100 or 0.25.")]
NodeArgument = Annotated[
    str, typer.Argument(metavar="NODE", help="A NodeID, a node number on the ledger, or the name of one of your nodes.")
]
AskOption = Annotated[
    str | None,
    typer.Option(
        "--ask",
        metavar="PRICE",
        help="Asking price: base units per MiB-epoch, or for example '1.5 ECHO' per TiB of fragments for 30 days.",
    ),
]
TermOption = Annotated[
    str | None, typer.Option("--term", metavar="SPAN", help="Longest term to accept: a number of epochs, or for example 365d.")
]
CapacityOption = Annotated[
    str | None, typer.Option("--capacity", metavar="SIZE", help="Disk space to offer, for example 500GiB.")
]
_STATUS: Final = ("active", "retiring", "faulted")  # by ledger.records.NodeStatus


def app() -> typer.Typer:
    """The `stake` group."""
    made = group("stake", "Manage an operator's bond, collateral and prices.")
    for run in (bond, unbond, release, show, register, ask, fund, drain, retire):
        command(made)(run)
    return made


def bond(
    session: Session,
    amount: AmountArgument,
    region: Annotated[
        list[str] | None, typer.Option("--region", help="Region in which you run nodes. Repeatable. [default: unchanged]")
    ] = None,
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Become an operator, or add to your bond.

    To change only the regions, give an AMOUNT of 0 with --region.
    """
    from dds.ledger.records import OPERATORS
    from dds.ledger_client.registered_nodes import network_spelling
    from dds.storage.disk.config_file import checked
    from dds.wire.ledger import Bond, Label

    units, named = parse_tokens(amount), sorted({checked(each, Label) for each in region or ()})

    async def work(desk: LedgerSession) -> None:
        params, known = await desk.params(), await desk.client.find(OPERATORS, await desk.staker())
        have = known.bond if known else 0
        if have + units < params.bond_min:
            need = format_tokens(params.bond_min)
            raise InputError(f"an operator's bond must be at least {need}, but would be {format_tokens(have + units)}")
        regions = sorted({await network_spelling(desk.client, each) for each in named}) or list(known.regions if known else ())
        wait = span_text(params.unbonding_epochs, params)
        question = f"Bond {format_tokens(units)}? It can be slashed, and withdrawing it takes {wait}"
        await desk.warn_of_draining(units)
        confirm(session, question, yes=yes or units == 0)
        done = await desk.send(Bond(units, regions))
        total = found.bond if (found := await desk.client.find(OPERATORS, await desk.staker())) else 0
        where = f", regions {', '.join(regions)}" if regions else ""
        told(session, done, f"bond {format_tokens(total)}{where}", bond=total, regions=regions)

    with_ledger(session, work, wallet=wallet)


def unbond(session: Session, amount: AmountArgument, wallet: WalletOption = None, yes: UnaskedOption = False) -> None:
    """Start withdrawing tokens from your bond.

    AMOUNT may be 'all'. It can still be slashed until the unbonding period ends; then run 'dds stake release'.
    """
    from dds.ledger.records import OPERATORS
    from dds.wire.ledger import Unbond

    asked = None if amount == "all" else positive_tokens(amount)

    async def work(desk: LedgerSession) -> None:
        params, units, done = await desk.params(), asked, None
        if units is None:
            found = await desk.client.find(OPERATORS, await desk.staker())
            units = found.bond if found else 0
            if not units:
                done = await desk.left(lambda body: isinstance(body, Unbond))
                if done is None:
                    raise InputError("there is no bond to withdraw")
                units = sum(event.amount for event in done.events if event.name == "unbonding")
        done = done or await desk.send(Unbond(units))
        text = (
            f"{format_tokens(units)} will be free in {span_text(params.unbonding_epochs, params)}; then run: dds stake release"
        )
        told(session, done, text, amount=units)

    with_ledger(session, work, wallet=wallet)


def release(session: Session, wallet: WalletOption = None, yes: UnaskedOption = False) -> None:
    """Collect the tokens whose unbonding period has ended."""
    from dds.wire.ledger import ReleaseBond

    async def work(desk: LedgerSession) -> None:
        done = await desk.send(ReleaseBond())
        amount, where = refunded(done, desk.key.public)
        told(session, done, f"{format_tokens(amount)} returned{where}", amount=amount)

    with_ledger(session, work, wallet=wallet)


def show(
    session: Session,
    operator: Annotated[
        str | None, typer.Argument(metavar="ACCOUNT", help="The operator's account. [default: your own]")
    ] = None,
    wallet: WalletOption = None,
) -> None:
    """Show an operator's bond and nodes."""
    from dds.ledger.records import NODES, OPERATORS, STANDINGS, number_key
    from dds.ledger_client.names import read_names

    async def work(desk: LedgerSession) -> None:
        account = desk.key.public if operator is None else await desk.operator(operator) or desk.account(operator)
        account = await desk.staker(account)
        found = await desk.client.find(OPERATORS, account)
        if found is None:
            raise NotFoundError(
                f"{account_text(account)} is not an operator", hint="become one with: dds stake bond AMOUNT --region NAME"
            )
        params, epoch = await desk.params(), (await desk.client.head()).epoch
        keys = [number_key(number) for number in found.nodes]
        nodes = [node for node in await desk.find_many(NODES, keys) if node]
        standings = await desk.find_many(STANDINGS, keys)
        scores = [score_text(standing, params) for standing in standings]
        vetting = [vetting_text(node, standing, params, epoch) for node, standing in zip(nodes, standings, strict=True)]
        names = await read_names(desk.client, (node.node_id for node in nodes))
        registered = [
            {**fields(node), "vetting": text, "node_name": names.get(node.node_id)}
            for node, text in zip(nodes, vetting, strict=True)
        ]
        data = {"account": id_text(account), **fields(found), "epoch": epoch, "registered": registered}
        listed = "\n\n" + node_table(nodes, scores, vetting, names) if nodes else ""
        session.result(data, describe(account, found, params, epoch) + listed)

    with_ledger(session, work, wallet=wallet)


def register(
    session: Session,
    ask: AskOption = None,
    term: TermOption = None,
    capacity: CapacityOption = None,
    pool: Annotated[
        str, typer.Option("--pool", metavar="AMOUNT", help="Amount in ECHO to add to the node's collateral pool.")
    ] = "0",
    payout: Annotated[
        str | None,
        typer.Option("--payout", metavar="ACCOUNT", help="Account that receives the node's pay. [default: the operator]"),
    ] = None,
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Register this home's node under your bond.

    Roles, region, subnet and capacity come from node.toml. The asking price defaults to the current market price (the lower one
    for a node with two storage roles), and the term to 365 days.
    """
    from dds.apps.cli.common.node_home import load
    from dds.ledger_client.registered_nodes import network_spelling
    from dds.storage.homes.keyfile import load_key
    from dds.wire.ledger import CONSENT_TAG, RegisterNode

    node, config = load(session)
    node_key, units = load_key(node.key_file), parse_tokens(pool)
    size = session.size(capacity) if capacity is not None else config.capacity_bytes
    roles = sorted(set(config.roles))

    async def work(desk: LedgerSession) -> None:
        params, chain = await desk.params(), await desk.chain()
        usual = min(price_now(chain, roles), usual_ask(chain.lane(SSN).price, roles))
        price = await asked_price(desk, ask, roles) if ask is not None else usual
        epochs = parse_span(term or TERM_OFFERED, params)
        pays = await desk.payout(payout)
        terms = f"{human_bytes(size)} at {ask_text(price, params)}, for terms up to {span_text(epochs, params)}"
        called = config.public_name or config.name
        question = f"Register {called} ({', '.join(roles)}) with {format_tokens(units)} of collateral: {terms}?"
        await desk.warn_of_draining(units)
        confirm(session, question, yes=yes or units == 0)
        consent = node_key.sign_tagged(CONSENT_TAG, (await desk.client.signed_networks())[0], await desk.staker())
        region = await network_spelling(desk.client, config.region)
        body = RegisterNode(node_key.public, consent, list(roles), region, config.subnet, size, pays, price, epochs, units)
        done = await desk.send(body)
        made = await desk.node(id_text(node_key.public))
        told(session, done, f"{node_text(made)}: {terms}", node=made.number, id=id_text(node_key.public), ask_price=price)

    with_ledger(session, work, wallet=wallet)


def ask(
    session: Session,
    node: NodeArgument,
    price: Annotated[
        str | None,
        typer.Option(
            "--price",
            metavar="PRICE",
            help="Asking price: base units per MiB-epoch, or for example '1.5 ECHO' per TiB of fragments for 30 days. "
            "[default: unchanged]",
        ),
    ] = None,
    term: TermOption = None,
    capacity: CapacityOption = None,
    wallet: WalletOption = None,
    yes: UnaskedOption = False,
) -> None:
    """Change a node's price, longest term or capacity.

    Data that the node already holds keeps its agreed price.
    """
    from dds.wire.ledger import SetAsk

    if price is None and term is None and capacity is None:
        raise InputError("nothing to change", hint="give --price, --term or --capacity")
    size = None if capacity is None else session.size(capacity)

    async def work(desk: LedgerSession) -> None:
        found, params = await desk.node(node), await desk.params()
        asked = await asked_price(desk, price, found.roles) if price is not None else found.ask_price
        epochs = parse_span(term, params) if term is not None else found.term_epochs_max
        offered = found.capacity_bytes if size is None else size
        done = await desk.send(SetAsk(found.number, asked, offered, epochs))
        if price is not None:
            _fix_price(session, found.node_id)
        text = (
            f"{await desk.label(found)}: {human_bytes(offered)} at {ask_text(asked, params)}, for terms up to "
            f"{span_text(epochs, params)}"
        )
        told(session, done, text, node=found.number, ask_price=asked)

    with_ledger(session, work, wallet=wallet)


def fund(
    session: Session, node: NodeArgument, amount: AmountArgument, wallet: WalletOption = None, yes: YesOption = False
) -> None:
    """Add tokens to a node's collateral pool.

    Each share that the node stores locks part of the pool.
    """
    from dds.wire.ledger import FundPool

    units = positive_tokens(amount)

    async def work(desk: LedgerSession) -> None:
        found = await desk.node(node)
        await desk.warn_of_draining(units)
        label = await desk.label(found)
        confirm(session, f"Move {format_tokens(units)} into the pool of {label}? It can be slashed", yes=yes)
        done = await desk.send(FundPool(found.number, units))
        found = await desk.node(str(found.number))
        text = f"{label}: {short_tokens(found.pool_free)} free in its pool"
        told(session, done, text, node=found.number, amount=units)

    with_ledger(session, work, wallet=wallet)


def drain(
    session: Session, node: NodeArgument, amount: AmountArgument, wallet: WalletOption = None, yes: UnaskedOption = False
) -> None:
    """Withdraw free tokens from a node's collateral pool.

    AMOUNT may be 'all'.
    """
    from dds.wire.ledger import DrainPool

    asked = None if amount == "all" else positive_tokens(amount)

    async def work(desk: LedgerSession) -> None:
        found = await desk.node(node)
        units, done = found.pool_free if asked is None else asked, None
        if units == 0:
            done = await desk.left(lambda body: isinstance(body, DrainPool) and body.node == found.number)
            if done is None:
                raise InputError(f"the whole pool is locked for shares: {short_tokens(found.pool_locked)}")
            units = credited(done, desk.key.public)
        done = done or await desk.send(DrainPool(found.number, units))
        text = f"withdrew {format_tokens(units)}; {short_tokens(found.pool_locked)} remains locked for shares"
        told(session, done, text, node=found.number, amount=units)

    with_ledger(session, work, wallet=wallet)


def retire(session: Session, node: NodeArgument, wallet: WalletOption = None, yes: YesOption = False) -> None:
    """Retire a node permanently.

    The node accepts no new data, and hands its shares over to other nodes while it runs.
    """
    from dds.wire.ledger import RetireNode

    async def work(desk: LedgerSession) -> None:
        found = await desk.node(node)
        label = await desk.label(found)
        confirm(session, f"Retire {label} permanently? It will hand over {counted(found.assignments, 'share')}", yes=yes)
        done = await desk.send(RetireNode(found.number))
        told(session, done, f"{label} is retired and accepts no new data", node=found.number)
        if found.assignments:
            session.say(f"hint: {HAND_OVER}")

    with_ledger(session, work, wallet=wallet)


def describe(account: bytes, found: Operator, params: Params, epoch: int) -> str:
    """The operator, one fact per line."""
    pairs = [("operator", account_text(account)), ("bond", format_tokens(found.bond))]
    for part in found.unbonding:
        left = part.release_epoch - epoch
        when = f"in {span_text(left, params)}" if left > 0 else "now: dds stake release"
        pairs.append(("unbonding", f"{format_tokens(part.amount)}, free {when}"))
    pairs.append(("regions", ", ".join(found.regions) or "none declared"))
    if found.jailed_until > epoch:
        pairs.append(("jailed", f"until epoch {found.jailed_until:,}, {span_text(found.jailed_until - epoch, params)} more"))
    return facts([*pairs, ("nodes", len(found.nodes))])


def node_table(nodes: list[Node], scores: list[str], vetting: list[str], names: dict[bytes, str] | None = None) -> str:
    """Nodes by number."""
    head = ("node", "state", "region", "ask", "free", "capacity", "shares", "pool free", "locked", "score", "vetting", "NodeID")
    rows = [
        (
            with_name(f"{node.number}", (names or {}).get(node.node_id)),
            _STATUS[node.status] + (f": {node.fault_reason}" if node.fault_reason else ""),
            node.region,
            f"{node.ask_price:,}",
            human_bytes(node.capacity_bytes - node.promised_bytes),
            human_bytes(node.capacity_bytes),
            f"{node.assignments:,}",
            Tokens(node.pool_free),
            Tokens(node.pool_locked),
            score,
            progress,
            id_text(node.node_id),
        )
        for node, score, progress in zip(nodes, scores, vetting, strict=True)
    ]
    return table(head, rows, right=(3, 4, 5, 6, 7, 8, 9))


def _fix_price(session: Session, node_id: bytes) -> None:
    """Fix the price in node.toml if this is the home's node, whose ask would otherwise follow its free space again."""
    from dataclasses import replace

    from dds.storage.homes.home import load_node_config, write_node_config
    from dds.storage.homes.keyfile import load_key

    files = session.open_home().node
    if files.config_file.exists() and files.key_file.exists():
        config = load_node_config(files.config_file)
        if config.ask_price_max and load_key(files.key_file).public == node_id:
            write_node_config(files.config_file, replace(config, ask_price_min=0, ask_price_max=0))
            session.say("the price no longer follows the free space")


def score_text(standing: Any, params: Params) -> str:
    """A node's reputation in per cent."""
    from dds.ledger.records import Standing
    from dds.ledger.rules.weights import reputation_ppm
    from dds.protocol.ledger_words import ppm_text

    return ppm_text(reputation_ppm(standing or Standing(), params))


async def asked_price(desk: LedgerSession, text: str, roles: Sequence[str]) -> int:
    """Parse an asking price, and warn if it is far from the market's."""
    params = await desk.params()
    price = parse_price(text, params)
    if warning := price_warning(text, price, price_now(await desk.chain(), roles), params):
        desk.session.say(warning)
    return price
