"""`dds network`: found a network, invite others, join one. Source: docs/manual/network.md."""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.ledger_session import WalletOption, YesOption, with_ledger
from dds.apps.cli.common.session import Session, command, command_hint, group, run_async
from dds.apps.cli.money.wallet import positive_tokens
from dds.apps.cli.nodes.node_name import NodeNameOption
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.ids import account_text
from dds.primitives.money import TOKEN, format_tokens, parse_tokens

if TYPE_CHECKING:
    from dds.client.discovery.invitations import Survey
    from dds.storage.homes.home import Home
    from dds.wire.invitation import Invitation

LEDGER_PORT: Final = 4000
SUPPLY: Final = "1000000"
FOUNDER_PART: Final = 10  # the founder gets a tenth of the supply
FOUNDER_UNITS_MIN: Final = 10_000 * TOKEN  # enough for 50 invitations with a stake
GIFTS_MAX: Final = 100

AdvertiseOption = Annotated[
    str | None,
    typer.Option(
        metavar="HOST[:PORT]", help="DNS name or IP address that other machines connect to. [default: this machine's address]"
    ),
]
PortOption = Annotated[int | None, typer.Option(min=1, max=65_535, help="The node's TCP and UDP port. [default: 4001]")]
CapacityOption = Annotated[
    str | None,
    typer.Option(
        metavar="SIZE",
        help="Disk space that the node offers. [default: 80 % of the free space, if your tokens cover the stake]",
    ),
]
RegionOption = Annotated[str | None, typer.Option(help="Region that this machine is in. [default: local]")]
OperatorOption = Annotated[
    str | None, typer.Option(help="Operator name; use the same one on all your machines. [default: the account]")
]
NoQuestionsOption = Annotated[
    bool, typer.Option("--yes", "-y", help="Ask nothing: accept a node's stake, and leave the safeguards to 'dds setup'.")
]


def app() -> typer.Typer:
    """The `network` group."""
    made = group("network", "Create a network, invite others, or join one.")
    for run in (create, invite, join, gateways):
        command(made)(run)
    return made


def create(
    session: Session,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the new network.")],
    advertise: AdvertiseOption = None,
    port: PortOption = None,
    ledger_port: Annotated[int, typer.Option(min=1, max=65_535, help="The ledger's TCP port.")] = LEDGER_PORT,
    capacity: CapacityOption = None,
    region: RegionOption = None,
    operator: OperatorOption = None,
    supply: Annotated[
        str, typer.Option(metavar="AMOUNT", help="Initial token supply in ECHO, for your account and the fund.")
    ] = SUPPLY,
    fund: Annotated[
        str | None,
        typer.Option(
            metavar="AMOUNT",
            help="The part of the supply that operators spend by a vote. [default: nine tenths, but you keep at least 10000]",
        ),
    ] = None,
    yes: NoQuestionsOption = False,
    node_name: NodeNameOption = None,
) -> None:
    """Create a network and print an invitation.

    Starts the ledger and the first paid node in the background. At a terminal it then offers the safeguards of 'dds setup'.
    Safe to repeat. If this home already hosts a ledger, such as a replicated one, the network uses that ledger.
    """
    from dds.apps.cli.admin.network_ledger import run_ledger
    from dds.apps.cli.admin.network_node import NodeOptions, label, plan_node, run_node, takes_proposal
    from dds.apps.cli.admin.setup import is_at_terminal, offer_safeguards
    from dds.ledger.params import Params

    name, units = label("the network's name", name), positive_tokens(supply)
    common = max(0, units - max(units // FOUNDER_PART, FOUNDER_UNITS_MIN)) if fund is None else parse_tokens(fund)
    home = session.open_home(create=True)
    is_guided = not yes and is_at_terminal(session)
    options = NodeOptions(advertise, port, capacity, region, operator, name=node_name, is_guided=is_guided)
    planned, is_proposed = plan_node(session, home, name, options), takes_proposal(home, options)
    least = replace(planned, capacity_bytes=Params().capacity_bytes_min)  # joining fits a proposal to the founder's tokens
    run_ledger(session, home, least if is_proposed else planned, ledger_port, units, common)
    node = run_node(session, home, planned, yes=True, is_proposed=is_proposed, is_guided=is_guided)
    session.say(f"members must reach this machine: open or forward TCP {ledger_port}, and TCP and UDP {node['port']}")
    inviting = command_hint("network invite --gift 200 --count 2", session)
    session.say(f"storing requires at least three nodes; to invite more, run: {inviting}")
    _print(session, _invitation(session, home), node=node)
    if is_guided:
        offer_safeguards(session)
        session.say("")
        session.say(f"next: invite two more nodes, unless you have: {inviting}")


def invite(
    session: Session,
    gift: Annotated[
        str | None,
        typer.Option(
            metavar="AMOUNT",
            help="Amount in ECHO for the first person to use the invitation. A node's stake is a little over 100.",
        ),
    ] = None,
    count: Annotated[int, typer.Option(min=1, max=GIFTS_MAX, help="Number of invitations, each with its own gift.")] = 1,
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Print a new invitation to this home's network.

    Any member can invite. An unclaimed gift stays in a wallet of this home; see 'dds wallet list'.
    """
    from msgspec.structs import replace as with_fields

    from dds.apps.cli.money.gifts import fund_gifts, gift_wallet

    if gift is None and session.given & {"count", "wallet"}:
        raise InputError(
            "--count and --wallet require --gift", hint="any number of people can use an invitation without a gift"
        )
    amount = 0 if gift is None else positive_tokens(gift)
    invitation = _invitation(session, session.open_home())
    if not amount:
        _print(session, invitation)
        return
    for key in with_ledger(session, lambda desk: fund_gifts(desk, amount, count, yes=yes), wallet=wallet):
        _print(session, with_fields(invitation, gift=key.seed), gift=amount, wallet=gift_wallet(key))
    session.say(f"send each invitation privately: the first person to use it gets {format_tokens(amount)}")


def join(
    session: Session,
    words: Annotated[
        list[str], typer.Argument(metavar="INVITATION", help="An invitation from any member. Use - for standard input.")
    ],
    node: Annotated[
        bool, typer.Option("--node", help="Also start a storage node, check that it is reachable, and stake for it.")
    ] = False,
    advertise: AdvertiseOption = None,
    port: PortOption = None,
    capacity: CapacityOption = None,
    region: RegionOption = None,
    operator: OperatorOption = None,
    yes: NoQuestionsOption = False,
    archive: Annotated[
        bool, typer.Option("--archive", help="The node stores only archived content. It asks less, and serves fewer reads.")
    ] = False,
    node_name: NodeNameOption = None,
) -> None:
    """Join a network with an invitation.

    This connects the home for reading and storing. With --node it also runs a storage node that earns tokens. At a terminal it
    then offers the safeguards of 'dds setup'. Join again with a newer invitation to update the home's addresses.
    """
    from dds.apps.cli.admin.network_node import (
        NodeOptions,
        existing_node,
        label,
        node_key,
        plan_node,
        run_node,
        takes_proposal,
        update_node,
    )
    from dds.apps.cli.admin.setup import is_at_terminal, offer_safeguards
    from dds.client.discovery.invitations import merged, remember_hosts, require_same_network, survey
    from dds.storage.homes.home import ClientConfig, write_client_config

    if not node and (stray := session.given & {"advertise", "archive", "port", "capacity", "operator", "node_name"}):
        raise InputError(f"--{min(stray).replace('_', '-')} requires --node", hint="add --node")
    invitation, home = _read(words), session.open_home(create=True)
    if not (is_restoring := home.is_restore_unfinished()):
        home.expect_identity(False)
    known, daemon = home.client_config() if home.config_file.exists() else ClientConfig(invitation.network), existing_node(home)
    run_async(require_same_network(known, invitation))
    if daemon is not None:
        run_async(require_same_network(daemon, invitation))
    known = replace(known, region=label("--region", region or known.region))
    is_guided = not yes and is_at_terminal(session)
    options = NodeOptions(advertise, port, capacity, region, operator, archive, node_name, is_guided)
    planned = plan_node(session, home, invitation.network, options) if node and not is_restoring else None
    found, own = run_async(survey(invitation), verbose=session.verbose), node_key(home).public if daemon else b""
    is_first = not home.config_file.exists()
    write_client_config(home.config_file, merged(known, found, own))
    remember_hosts(home.client_config(), found)
    if not is_restoring:
        _finish_restore(session, home, is_first=is_first)
    if daemon is not None and planned is None:
        remember_hosts(merged(daemon, found, own), found)
        update_node(session, home, merged(daemon, found, own))
    if is_restoring:
        _lead_back_to_restore(session, home, invitation, wants_node=node)
        return
    data = {"network": invitation.network, "account": home.identity().public, **_tokens(session, home, found, is_needed=node)}
    is_proposed = takes_proposal(home, options)
    data["node"] = planned and run_node(session, home, planned, yes=yes, is_proposed=is_proposed, is_guided=is_guided)
    kind = "an archive" if archive else "a storage"
    session.result(data, f"joined {invitation.network}" + (f" with {kind} node" if node else ""))
    if is_guided:
        offer_safeguards(session)


def _finish_restore(session: Session, home: Home, *, is_first: bool) -> None:
    """A root that has moved would get the gift, and list only what it had before."""
    from dds.client.keys.switching import finish_restore

    try:
        name = run_async(finish_restore(home), verbose=session.verbose)
    except UnavailableError as error:
        if is_first:
            home.config_file.unlink()
        keep = command_hint("key restore FILE --root", session)
        hint = f"repeat this command later; if you have never run 'dds key protect', first run: {keep}"
        raise UnavailableError(error.message, hint=hint) from None
    if name:
        session.say(f"this identity has moved to the working key {name}, which now replaces the root key in this home")


def _lead_back_to_restore(session: Session, home: Home, invitation: Invitation, *, wants_node: bool) -> None:
    """A new identity would get the gift and the stake, show an empty list, and stand in the way of the restored one."""
    from dds.storage.homes.home import EXPECTED_NAME

    finish = f"finish the restore with: {command_hint('key restore FILE', session)}"
    if wants_node:
        raise InputError("this home has joined, but a node needs your identity", hint=f"{finish}; then repeat this command")
    data = {"network": invitation.network, "account": None, "gift": 0, "balance": None, "node": None}
    session.result(data, f"joined {invitation.network}")
    session.say(f"next: {finish}")
    if invitation.gift:
        session.say("to claim the invitation's gift, join again afterwards")
    session.say(f"to start with a new identity instead, delete {home.root / EXPECTED_NAME} and join again")


def gateways(
    session: Session,
    urls: Annotated[list[str] | None, typer.Argument(metavar="URL...", help="Such as https://example.net.")] = None,
    clear: Annotated[bool, typer.Option("--clear", help="Name no gateway.")] = False,
) -> None:
    """Show or set the network's public gateways.

    'dds publish' and the gateway's page give links at the first one. This home's invitations pass them on.
    """
    import msgspec

    from dds.storage.homes.home import write_client_config
    from dds.wire.invitation import GATEWAYS_MAX, Gateways

    home = session.open_home()
    config = home.client_config()
    if urls and clear:
        raise InputError("give either URLs or --clear")
    if urls or clear:
        spelled = [(each if "://" in each else f"https://{each}").strip().lower().rstrip("/") for each in urls or ()]
        try:
            config = replace(config, public_gateways=msgspec.convert(list(dict.fromkeys(spelled)), Gateways))
        except msgspec.ValidationError:
            raise InputError(f"give up to {GATEWAYS_MAX} URLs of the form https://HOST, without a path") from None
        write_client_config(home.config_file, config)
        session.say("members get this when they join with a new invitation, or run this command")
    session.result({"gateways": config.public_gateways}, list(config.public_gateways))


def _read(words: list[str]) -> Invitation:
    from dds.primitives.encoding import decode_text
    from dds.wire.invitation import TEXT_CHARS_MAX, parse_invitation

    if words == ["-"]:
        raw = sys.stdin.buffer.read(4 * TEXT_CHARS_MAX)  # up to 4 bytes per character
        return parse_invitation(decode_text(raw, "the invitation"))
    return parse_invitation("".join(words))


def _tokens(session: Session, home: Home, found: Survey, *, is_needed: bool) -> dict[str, object]:
    """Claim the gift and report the balance. A reader needs no ledger."""
    from dds.apps.cli.money.gifts import balance_of, claim_gift
    from dds.ledger_client.names import remember_names

    seed, account = found.invitation.gift, account_text(home.identity().public)
    if not found.ledger_hosts:
        problem = "the ledger is not responding: this home can read, but cannot store or stake"
        if found.invitation.ledger_hosts and (seed or is_needed):
            raise UnavailableError(problem, hint="repeat the command when the ledger is back; a gift stays valid until then")
        if found.invitation.ledger_hosts:
            session.say(f"warning: {problem}")
        return {"gift": 0, "balance": None}
    gift = with_ledger(session, lambda desk: claim_gift(desk, seed)) if seed else 0
    balance = with_ledger(session, lambda desk: balance_of(desk, desk.key))
    with_ledger(session, lambda desk: remember_names(desk.client))  # so that a later failure can name the nodes
    if seed:
        session.say(
            f"received a gift of {format_tokens(gift)}"
            if gift
            else "the invitation's gift has already been claimed, here or elsewhere"
        )
    session.say(f"account {account} has {format_tokens(balance)}")
    if not (balance or is_needed):
        session.say(f"storing costs tokens; ask a member to run: dds wallet send {account} AMOUNT")
    return {"gift": gift, "balance": balance}


def _invitation(session: Session, home: Home) -> Invitation:
    from dds.client.discovery.invitations import is_local, write_invitation
    from dds.protocol.safety import OPEN_A_PORT
    from dds.storage.homes.known_nodes import load_known_nodes

    made = run_async(write_invitation(home.client_config(), load_known_nodes(home.known_nodes_file)), verbose=session.verbose)
    if any(contacts and is_local(contacts) for contacts in (made.nodes, made.ledger_hosts)):
        session.say("warning: the invitation contains loopback addresses, so it works on this machine only")
    elif len({each.node_id for each in made.nodes}) < 2:  # it names the nodes that answer at an open port
        session.say(f"only one node has an open port, so nothing can be read while it is down; {OPEN_A_PORT}")
    return made


def _print(session: Session, invitation: Invitation, **more: object) -> None:
    from dds.wire.invitation import invitation_text

    text = invitation_text(invitation)
    data = {
        "invitation": text,
        "network": invitation.network,
        "genesis": invitation.genesis and invitation.genesis.hex(),
        "ledger_hosts": list(map(str, invitation.ledger_hosts)),
        "nodes": list(map(str, invitation.nodes)),
    }
    session.result({**data, **more}, text)
