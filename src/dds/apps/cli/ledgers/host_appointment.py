"""`dds ledger appoint`: the operators replace a ledger whose hosts are gone.

Each operator checks the nominee's state against the nodes' copies before it signs. Source: docs/manual/hosts.md.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, WalletOption, ledger_home, with_ledger
from dds.apps.cli.common.session import Session, command_hint
from dds.apps.cli.ledgers.ledger_blocks import block_progress
from dds.ledger_client.poll import bond_share
from dds.primitives.errors import ConfigError, InputError, IntegrityError, RemoteError, UnavailableError
from dds.primitives.ids import account_text, id_text, short_id
from dds.runtime.services import ledger_service

if TYPE_CHECKING:
    from dds.ledger_client.following import HostFollower
    from dds.ledger_host.members import Member
    from dds.protocol.host_chain import ProvenVoters
    from dds.transport.client import PeerClient
    from dds.wire.ledger_hosts import Nomination

TIMEOUT_S: Final = 30.0
CLOCK_AHEAD_MS_MAX: Final = 3_600_000  # of the nominee's clock
START_TRIES: Final = 30  # a second apart, until the appointed host serves
RISKS: Final = (
    "if the others are not gone for good, the network splits in two: each part has its own balances and contracts, and they "
    "cannot be merged",
    "this home and its node will trust {host} with all balances, and with what nodes may delete",
    "nobody follows by themselves: every node and publisher must run this command, or join again with a new invitation",
)
AGAIN_HINT: Final = "have its operator run 'dds ledger appoint --self' again"


def appoint(
    session: Session,
    address: Annotated[
        str | None, typer.Argument(metavar="NODEID@host:port", help="The volunteer's address, as printed by --self.")
    ] = None,
    volunteer: Annotated[bool, typer.Option("--self", help="Offer this machine as the new host, and sign for it.")] = False,
    advertise: Annotated[
        str | None, typer.Option(metavar="HOST[:PORT]", help="With --self: the address that other machines connect to.")
    ] = None,
    host: Annotated[str | None, typer.Option(help="With --self: the address to listen on. [default: all addresses]")] = None,
    no_start: Annotated[
        bool, typer.Option("--no-start", help="With --self: only prepare the host. Start it with 'dds ledger run', then sign.")
    ] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="Withdraw this machine's offer.")] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Go on although the ledger still runs, or a node has later blocks. They are lost.")
    ] = False,
    wallet: WalletOption = None,
    without_majority: Annotated[
        bool,
        typer.Option(
            "--without-majority",
            help="If over a third of the votes is gone for good: start the volunteer's host anyway, or follow it. Every member "
            "runs this, the volunteer first.",
        ),
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="With --without-majority: accept the risks without asking.")] = False,
) -> None:
    """Replace a ledger whose hosts are gone for good.

    One member runs this with --self and --advertise: it rebuilds the ledger from the nodes' copies, and prints its address.
    Node operators then run it with that address. When two thirds of the votes have, the new host starts, and all nodes and
    homes follow it. While the ledger runs, use 'dds ledger propose' instead.
    """
    if (address is not None) + volunteer + cancel != 1 or volunteer != (advertise is not None):
        raise InputError(
            "pass a volunteer's address, or --self with --advertise HOST:PORT", hint="see: dds ledger appoint --help"
        )
    if cancel:
        _cancel(session)
        return
    if volunteer:
        address = _volunteer(session, advertise, host, force=force)
        if no_start:
            session.result({"ledger": address, "appointed": False}, address)
            session.say(f"run 'dds ledger run'; operators then sign with: dds ledger appoint {address}")
            return
        ledger_service(session.open_home()).start()
    assert address is not None
    if without_majority:
        with_ledger(session, lambda desk: _go_on(desk, address, force=force, yes=yes), wallet=wallet)
        return
    with_ledger(session, lambda desk: _sign(desk, address, is_own=volunteer, force=force), wallet=wallet)


def _cancel(session: Session) -> None:
    from dds.storage.ledger_state.ledger_home import LedgerHome

    service = ledger_service(session.open_home())
    path = LedgerHome(service.root).nomination_file
    if not path.exists():
        raise InputError("this machine is not waiting to be appointed")
    was_running = service.stop()
    path.unlink(missing_ok=True)
    if was_running:
        service.start()
    session.result({"cancelled": True}, "this machine no longer offers to host the ledger")


def _volunteer(session: Session, advertise: str | None, host: str | None, *, force: bool) -> str:
    """Nominate this machine, with its daemon stopped. Returns its address."""
    from dataclasses import replace

    from dds.ledger_host.endpoint import LEDGER_PORT, choose_endpoint
    from dds.ledger_host.members import Member
    from dds.ledger_host.succession.nomination import nominate
    from dds.storage.disk.clock import wall_clock_ms
    from dds.storage.homes.home import private_directory
    from dds.storage.homes.keyfile import load_or_create_key
    from dds.storage.ledger_state.ledger_home import LedgerConfig, LedgerHome

    service = ledger_service(ledger_home(session))
    files, endpoint = LedgerHome(service.root), choose_endpoint(host, 0, advertise, default_port=LEDGER_PORT)

    async def work(desk: LedgerSession) -> Member:
        follower = await _without_ledger(desk, force=force)
        own = Member.parse(
            f"{id_text(load_or_create_key(private_directory(files.root) / files.key_file.name).public)}@{endpoint.advertised}"
        )
        service.stop()
        session.say("rebuilding the ledger from the nodes' copies")
        with block_progress(session, None) as report:
            await nominate(files, follower, own, wall_clock_ms(), report)
        return own

    own = with_ledger(session, work)
    files.write_config(
        replace(files.config() if files.config_file.exists() else LedgerConfig(), host=endpoint.host, port=endpoint.port)
    )
    session.say(f"open TCP port {own.port}; to start this host at boot, run: {command_hint('service install', session)}")
    return str(own)


async def _without_ledger(desk: LedgerSession, *, force: bool) -> HostFollower:
    """
    Raises:
        ConfigError: the ledger works.
    """
    follower = desk.client.follower
    assert follower is not None
    await follower.look()
    if not force and (working := [each for each in await desk.client.survey.run() if each.state == "ok"]):
        address = next(at for at in follower.hosts if at.startswith(id_text(working[0].host)))
        hint = "change the hosts of a running ledger with 'dds ledger propose'; if they refuse transactions, pass --force"
        raise ConfigError(f"the ledger is running on {address}", hint=hint)
    return follower


async def _sign(desk: LedgerSession, address: str, *, is_own: bool, force: bool) -> None:
    from dds.ledger.host_records import endorse, endorsers
    from dds.ledger_host.members import Member
    from dds.runtime.dates import date_text
    from dds.transport.client import PeerClient
    from dds.wire.ledger_hosts import NOMINATION_PATH, OFFER_BYTES_MAX, Nomination

    session, follower, nominee = desk.session, desk.client.follower, Member.parse(address.strip())
    assert follower is not None
    if not is_own:
        await follower.look()
        if follower.changes and follower.changes[-1].hosts.keys == {nominee.node_id}:
            session.result({"ledger": str(nominee), "appointed": True}, f"{nominee} is the ledger's host already")
            return
        await _without_ledger(desk, force=force)
    async with PeerClient(None, network=desk.client.network) as peers:
        found = await _nomination(peers, nominee)
        base = await _checked(found, nominee, follower, peers, force=force or is_own)
        if base.voters.bond_of(base.voters.signed_by([desk.key.public])):
            signed = endorse(desk.key, desk.client.network, found.changes[-1])
            found = await peers.call(
                nominee.node_id, NOMINATION_PATH, signed, Nomination, max_bytes=OFFER_BYTES_MAX, timeout_s=TIMEOUT_S
            )
        elif not is_own:
            hint = "if a wallet of this home is the operator, pass --wallet NAME"
            raise InputError(
                f"account {account_text(desk.key.public)} is not a bonded operator with a node that has earned a vote",
                hint=hint,
            )
    signers = base.voters.signed_by(endorsers(found.changes[-1], desk.client.network))
    bond, total, is_done = base.voters.bond_of(signers), base.voters.total, base.voters.are_majority(signers)
    data = {"ledger": str(nominee), "height": base.head.height, "bond": bond, "total_bond": total, "appointed": is_done}
    session.result(data, str(nominee))
    session.say(
        f"it continues from block {base.head.height:,} of {date_text(base.head.time_ms)}; {bond_share(bond, total)} has signed"
    )
    if not is_done:
        session.say(f"two thirds are needed; other operators sign with: dds ledger appoint {nominee}")
        session.say("if too many of them are gone for good, see --without-majority")
    elif await _serves(desk, nominee):
        session.say("the new host is running, and all members follow it; publishers should now run: dds recover")
    else:
        session.say(f"the new host is appointed, but not in use yet; see its log, and: {command_hint('ledger hosts', session)}")


async def _go_on(desk: LedgerSession, address: str, *, force: bool, yes: bool) -> None:
    """Start the volunteer's host without a majority if it is on this machine, and make this home and its node follow it."""
    from dds.ledger.host_records import endorse, endorsers, is_by_survivors
    from dds.ledger_client.following import HostFollower
    from dds.ledger_client.survey import host_offer
    from dds.ledger_host.members import Member
    from dds.protocol.host_chain import rank
    from dds.storage.homes.home import load_node_config
    from dds.storage.homes.keyfile import load_key
    from dds.storage.ledger_state.ledger_home import LedgerHome
    from dds.transport.client import PeerClient
    from dds.wire.ledger_hosts import NOMINATION_PATH, OFFER_BYTES_MAX, Nomination

    session, follower, nominee, network = desk.session, desk.client.follower, Member.parse(address.strip()), desk.client.network
    assert follower is not None
    await follower.look()
    files = LedgerHome(ledger_service(desk.home).root)
    key = load_key(files.key_file) if files.nomination_file.exists() else None
    own = key if key is not None and key.public == nominee.node_id else None
    # The present host volunteers too, when most witnesses are gone. Its ledger then runs, but as a later generation.
    is_present = follower.trust.signers.keys == {nominee.node_id}
    is_later = is_present and not own and rank((await host_offer(str(nominee), network)).changes) > rank(follower.changes)
    if own or is_later or not (follower.changes and is_present):
        await _without_ledger(desk, force=force or is_present)
        async with PeerClient(None, network=network) as peers:
            found = await _nomination(peers, nominee) if own else Nomination((await host_offer(str(nominee), network)).changes)
            if not (own or (found.changes and is_by_survivors(found.changes[-1], network))):
                raise UnavailableError(
                    "the volunteer has not started without a majority", hint="it must run this command first"
                )
            base = await _checked(found, nominee, follower, peers, force=force or is_later)  # nodes have its new blocks
            signers = base.voters.signed_by(endorsers(found.changes[-1], network) | ({desk.key.public} if own else set()))
            _accept_risks(session, bond_share(base.voters.bond_of(signers), base.voters.total), nominee, yes=yes)
            keys = [each for each in (desk.key,) if base.voters.bond_of(base.voters.signed_by([each.public]))]
            for each in () if own is None else keys if base.voters.are_majority(signers) else (*keys, own):
                signed = endorse(each, network, found.changes[-1])
                found = await peers.call(
                    nominee.node_id, NOMINATION_PATH, signed, Nomination, max_bytes=OFFER_BYTES_MAX, timeout_s=TIMEOUT_S
                )
        follower.adopt(found.changes)
    if (file := desk.home.node.config_file).exists() and (node := load_node_config(file)).ledger and node.network == network:
        HostFollower(node.ledger_access, network).adopt(follower.changes)
    if not await _serves(desk, nominee, by_all=False):
        raise UnavailableError("this home follows the new host, but it does not serve yet", hint="see its log")
    session.result({"ledger": str(nominee), "appointed": True}, str(nominee))
    session.say(f"this home follows the new host; every other member runs: dds ledger appoint {nominee} --without-majority")
    session.say("operators should do so within a day: after that, their nodes count as down")
    session.say("publishers then run: dds recover")


def _accept_risks(session: Session, share: str, nominee: Member, *, yes: bool) -> None:
    import sys

    from dds.apps.cli.common.asking import ask_yes

    risks = [f"only {share} has signed", *(each.format(host=f"{nominee.host}:{nominee.port}") for each in RISKS)]
    for risk in risks:
        session.say(f"warning: {risk}")
    if not yes and (session.json or not sys.stdin.isatty()):
        raise InputError("going on without a majority needs confirmation", hint="pass --yes to accept the risks", risks=risks)
    if not yes:
        ask_yes("Go on?", abort=True)


async def _nomination(peers: PeerClient, nominee: Member) -> Nomination:
    from dds.wire.codec import decode
    from dds.wire.ledger_hosts import NOMINATION_PATH, OFFER_BYTES_MAX, Nomination

    peers.learn(nominee.node_id, [(nominee.host, nominee.port)])
    try:
        raw = await peers.get(nominee.node_id, NOMINATION_PATH, max_bytes=OFFER_BYTES_MAX, timeout_s=TIMEOUT_S)
    except RemoteError as error:
        hint = "it must run 'dds ledger appoint --self' first, and its port must be open. "
        hint += "If it has started already, 'dds ledger hosts' finds it, or says how to accept it"
        raise UnavailableError(f"{nominee.host}:{nominee.port} offers no ledger: {error.message}", hint=hint) from None
    return decode(raw, Nomination, max_bytes=OFFER_BYTES_MAX)


async def _checked(
    found: Nomination, nominee: Member, follower: HostFollower, peers: PeerClient, *, force: bool
) -> ProvenVoters:
    """Return the state that the nominee continues from.

    Raises:
        IntegrityError: it is not this ledger's newest.
    """
    from dds.ledger_client.copies import find_copies
    from dds.protocol.host_chain import checked_nomination
    from dds.storage.disk.clock import wall_clock_ms

    base = checked_nomination(follower.trust, found.changes, nominee.node_id)
    if found.changes[-1].hosts.appointed_ms > max(wall_clock_ms(), base.head.time_ms) + CLOCK_AHEAD_MS_MAX:
        raise IntegrityError("the volunteer's clock is ahead of this machine's", hint=f"set both clocks, and {AGAIN_HINT}")
    newest = next(iter([] if force else await find_copies(follower, peers)), None)
    if newest is not None and (newest.head.time_ms, newest.head.height) > base.age:
        problem = f"it has block {base.head.height:,}, but node {short_id(newest.node)} has block {newest.head.height:,}"
        raise IntegrityError(f"the volunteer's ledger is out of date: {problem}", hint=AGAIN_HINT)
    return base


async def _serves(desk: LedgerSession, nominee: Member, *, by_all: bool = True) -> bool:
    import asyncio

    from dds.ledger_client.survey import host_offer

    assert desk.client.follower is not None
    for _ in range(START_TRIES):
        with suppress(RemoteError):
            offer = await host_offer(str(nominee), desk.client.network)
            if offer.voters and offer.changes:
                await desk.client.follower.look({nominee.node_id: offer})
                await desk.client.follower.look(tell=True)
                if desk.client.signers == {nominee.node_id} and not (by_all and desk.client.follower.behind):
                    return True
        await asyncio.sleep(1)
    return False
