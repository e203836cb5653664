"""`dds ledger hosts`, `propose` and `vote`: the operators choose the ledger's hosts.

Source: docs/manual/hosts.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final, Literal

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, WalletOption, told, with_ledger
from dds.apps.cli.common.session import Session, command_hint
from dds.apps.cli.ledgers.ledger_hosts import HostsState, hosts_state
from dds.apps.cli.ledgers.poll import tell_outcome
from dds.ledger_client.poll import SHORT_CHARS, Poll, bond_share, read_poll
from dds.primitives.errors import InputError, NotFoundError, RemoteError, UnavailableError
from dds.primitives.ids import id_text
from dds.primitives.text import printable

if TYPE_CHECKING:
    from dds.ledger.host_records import Proposal
    from dds.wire.ledger import HostChange, HostEntry, HostSet

PREFIX_CHARS_MIN: Final = 4
NODE_PORT: Final = 4001  # a node's default, and the port after that of the ledger of 'dds network create'


@dataclass(frozen=True, slots=True)
class ProposalRow:
    proposal: str
    engine: str
    add: list[str]
    remove: list[str]
    bond: int  # base units that have voted for it
    total_bond: int
    stage: Literal["voting", "approved", "decided"]
    waiting_for: dict[str, str]  # hosts that are not ready, by address, each with the reason if it gives one
    against: int = 0  # the weight of the votes against it
    needs: str = "two thirds are needed"

    def text(self) -> str:
        stage = {"voting": self.needs, "approved": "approved", "decided": "decided, and taking effect"}[self.stage]
        lines = [f"proposal {self.proposal[:SHORT_CHARS]} on {self.engine}: {bond_share(self.bond, self.total_bond)}; {stage}"]
        lines += [f"  add     {address}" for address in self.add] + [f"  remove  {address}" for address in self.remove]
        lines += [f"  waiting for {at.partition('@')[2]}: {printable(why)}" for at, why in self.waiting_for.items()]
        return "\n".join(lines)


def hosts(session: Session) -> None:
    """Show the ledger's hosts, how many may fail, and proposed changes.

    Exits with status 4 if none of them answers.
    """

    async def work(desk: LedgerSession) -> tuple[HostsState, list[ProposalRow], str]:
        assert desk.client.follower is not None
        await desk.client.follower.look()
        found, rows = await hosts_state(desk.client), list[ProposalRow]()
        with suppress(RemoteError):  # the table says why
            if any(row.head_seen for row in found.hosts):
                poll = await read_poll(desk.client)
                rows = [await _row(desk, each, poll) for each in poll.changes]
        return found, rows, desk.client.follower.survivors_host

    found, proposals, survivors = with_ledger(session, work)
    session.result(
        {**found.document(), "proposals": proposals}, "\n\n".join([found.text(), *(each.text() for each in proposals)])
    )
    for each in proposals:
        if each.stage == "voting":
            session.say(f"operators agree with: {command_hint(f'ledger vote {each.proposal[:SHORT_CHARS]}', session)}")
    if not any(row.head_seen for row in found.hosts):
        accept = command_hint(f"ledger appoint {printable(survivors)} --without-majority", session)
        hint = f"a node follows a host that has started without two thirds. If members whom you trust confirm that: {accept}"
        raise UnavailableError("no ledger host answers", hint=hint if survivors else None)


def propose(
    session: Session,
    add: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NODEID@host:port",
            help="A new host, as printed by 'dds ledger prepare', or the new address of a present one. Repeatable.",
        ),
    ] = None,
    remove: Annotated[
        list[str] | None, typer.Option(metavar="HOST", help="A host to remove: its NodeID, or its address. Repeatable.")
    ] = None,
    engine: Annotated[
        Literal["nats", "abci"] | None,
        typer.Option(help="Move a ledger with one host to NATS (three or more hosts) or CometBFT (four or more)."),
    ] = None,
    wallet: WalletOption = None,
) -> None:
    """Propose to add, remove or replace ledger hosts, and vote for that.

    The change takes effect when it has two thirds of the votes, or after a week more than half without opposition, and the new
    hosts are running.
    """
    if not (add or remove):
        raise InputError("no change was given", hint="pass --add, --remove, or both to replace a host")

    async def work(desk: LedgerSession) -> None:
        from dds.ledger.host_records import digest_of
        from dds.wire.ledger import HostChange, ProposeHosts

        before, expelled = await _present(desk)
        proposed = _changed(before, add or (), remove or (), engine, expelled)
        done = await desk.send(ProposeHosts(proposed, None if before.hosts.generation else before.hosts))
        identifier = id_text(digest_of(HostChange(proposed)))
        told(session, done, identifier[:SHORT_CHARS], proposal=identifier)
        await _tell_progress(desk, identifier)

    with_ledger(session, work, wallet=wallet)


def vote(
    session: Session,
    proposal: Annotated[str | None, typer.Argument(metavar="PROPOSAL", help="As shown by 'dds ledger votes'.")] = None,
    withdraw: Annotated[bool, typer.Option("--withdraw", help="Take your votes on hosts back.")] = False,
    wallet: WalletOption = None,
    against: Annotated[bool, typer.Option("--against", help="Oppose it, so that it cannot pass by abstention.")] = False,
) -> None:
    """Vote on a change of the ledger's hosts, or on a payment from the fund.

    An operator can support one change of hosts at a time, so such a vote replaces an earlier one.
    """
    if withdraw == (proposal is not None) or (withdraw and against):
        hint = f"PROPOSAL --against takes back a vote for it; list them with: {command_hint('ledger votes', session)}"
        raise InputError("name one proposal, or pass --withdraw", hint=hint)

    async def work(desk: LedgerSession) -> None:
        from dds.wire.ledger import OpposeHosts, VoteHosts, VotePayout

        if proposal is None:
            own = await desk.staker()
            kept = [id_text(each.identifier) for each in (await read_poll(desk.client)).payouts if own in each.votes]
            told(session, await desk.send(VoteHosts(b"")), "your votes on hosts are withdrawn", proposal=None, payouts=kept)
            for name in kept:
                oppose = command_hint(f"ledger vote {name[:SHORT_CHARS]} --against", session)
                session.say(f"warning: you still support a payment from the fund; to change that: {oppose}")
            return
        wanted, poll = proposal.strip().lower(), await read_poll(desk.client)
        found = [each for each in poll.proposals if id_text(each.identifier).startswith(wanted)]
        if len(found) != 1 or len(wanted) < SHORT_CHARS:
            cause = f"type at least {SHORT_CHARS} characters" if found else "it may have taken effect already"
            hint = f"{cause}; see: {command_hint('ledger votes', session)}"
            raise NotFoundError(f"{proposal[:64]!r} does not name one open proposal", hint=hint)
        identifier, is_payout = found[0].identifier, found[0] in poll.payouts
        body = (
            VotePayout(identifier, not against) if is_payout else OpposeHosts(identifier) if against else VoteHosts(identifier)
        )
        done = await desk.send(body)
        told(session, done, f"voted {'against' if against else 'for'} {wanted[:SHORT_CHARS]}", proposal=id_text(identifier))
        await (tell_outcome(desk, identifier, done) if is_payout or against else _tell_progress(desk, id_text(identifier)))

    with_ledger(session, work, wallet=wallet)


async def _tell_progress(desk: LedgerSession, identifier: str) -> None:
    session = desk.session
    with suppress(RemoteError):  # the ledger may be moving already
        poll = await read_poll(desk.client)
        for each in [each for each in poll.changes if id_text(each.identifier) == identifier]:
            row = await _row(desk, each, poll)
            for line in row.text().splitlines():
                session.say(line)
            if row.stage == "voting":
                session.say(f"other operators agree with: dds ledger vote {identifier[:SHORT_CHARS]}")
                return
    session.say(f"keep the present hosts running until the change shows in: {command_hint('ledger hosts', session)}")


async def _row(desk: LedgerSession, proposal: Proposal, poll: Poll) -> ProposalRow:
    from dds.ledger_client.survey import host_info
    from dds.runtime.tasks import gather_all
    from dds.storage.homes.known_hosts import addresses_of

    voters, is_approved = poll.voters, poll.voters.approve(proposal, poll.epoch)
    old, new = addresses_of(proposal.before), addresses_of(proposal.hosts)
    late = [
        at for at, each in zip(new, proposal.hosts.hosts, strict=True) if each.key in proposal.newcomers - set(proposal.ready)
    ]
    waiting = {}
    for address, info in zip(late, await gather_all([host_info(at, desk.client.network) for at in late]), strict=True):
        if info is None:
            waiting[address] = "it does not answer; run 'dds service start' on that machine, and open its port"
        elif is_approved:
            waiting[address] = info.problem or "it is getting ready"
    return ProposalRow(
        id_text(proposal.identifier),
        proposal.hosts.engine,
        [each for each in new if each not in old],
        [at for at, each in zip(old, proposal.before.hosts, strict=True) if each.key not in proposal.hosts.keys],
        voters.bond_of(proposal.votes),
        voters.total,
        "decided" if proposal.is_decided else "approved" if is_approved else "voting",
        waiting,
        voters.bond_of(proposal.against),
        poll.needs(proposal),
    )


async def _present(desk: LedgerSession) -> tuple[HostChange, Sequence[bytes]]:
    """The last change, or the founders as they describe themselves; and the expelled hosts."""
    from collections import Counter

    from dds.ledger.host_records import Hosting
    from dds.ledger.records import HOST_CHANGES, HOSTING, number_key
    from dds.ledger_client.survey import host_info
    from dds.runtime.tasks import gather_all
    from dds.wire.ledger import HostChange, HostSet

    client = desk.client
    hosting = await client.find(HOSTING) or Hosting()
    if hosting.present is not None and (last := await client.find(HOST_CHANGES, number_key(hosting.present.generation))):
        return last, hosting.expelled
    assert client.follower is not None
    head, addresses = await client.head(), client.follower.hosts
    if head.engine == "embedded":
        own = next(at for at in addresses if at.startswith(id_text(client.host)))
        return HostChange(HostSet(head.genesis_hash, 0, 0, b"", "embedded", (_entry(own),))), ()
    described = Counter(info.hosts for info in await gather_all([host_info(at, client.network) for at in addresses]) if info)
    founders = next((each for each, _ in described.most_common() if each is not None), None)
    if founders is None:
        hint = "add and remove servers with the engine's own tools, or see 'dds ledger appoint --help'"
        raise UnavailableError("these hosts use a NATS cluster or CometBFT nodes that dds does not manage", hint=hint)
    return HostChange(founders), hosting.expelled


def _changed(
    before: HostChange, add: Sequence[str], remove: Sequence[str], engine: str | None, expelled: Sequence[bytes]
) -> HostSet:
    """
    Raises:
        InputError: these hosts cannot follow.
    """
    from msgspec.structs import replace

    from dds.ledger.host_records import digest_of, problem_after
    from dds.ledger_host.roster import member_of
    from dds.wire.ledger import HOSTS_MAX

    old = before.hosts
    gone = {_host_named(old, text).key for text in remove}.union(expelled)
    entries = {each.key: each for each in old.hosts if each.key not in gone} | {each.key: each for each in map(_entry, add)}
    if not 0 < len(entries) <= HOSTS_MAX:
        raise InputError(
            f"a ledger has 1 to {HOSTS_MAX} hosts, not {len(entries)}", hint="pass --add as well, to replace a host"
        )
    listed = tuple(entries[key] for key in sorted(entries))
    hosts = replace(old, generation=old.generation + 1, previous=digest_of(before), engine=engine or old.engine, hosts=listed)
    if problem := problem_after(before, hosts, is_appointment=False):
        hint = "pass --engine nats or --engine abci, or --remove the present host" if hosts.engine == "embedded" else None
        raise InputError(problem, hint=hint or "see the present hosts with: dds ledger hosts")
    if len({member_of(each).is_loopback for each in listed}) > 1:
        raise InputError("other machines cannot reach a host on loopback", hint="pass its public address with --add")
    return hosts


def _entry(address: str) -> HostEntry:
    from dataclasses import replace

    from dds.ledger_host.members import Member
    from dds.ledger_host.roster import entry_of

    member = Member.parse(address.strip())
    return entry_of(replace(member, other_port=NODE_PORT + 1) if member.replication_port == NODE_PORT else member)


def _host_named(present: HostSet, text: str) -> HostEntry:
    name = text.strip().lower().partition("@")[0]
    found = [
        each
        for each in present.hosts
        if name in (each.address, each.address.rpartition(":")[0])
        or (len(name) >= PREFIX_CHARS_MIN and id_text(each.key).startswith(name))
    ]
    if len(found) != 1:
        raise InputError(f"{text[:80]!r} does not name one of the present hosts", hint="list them with: dds ledger hosts")
    return found[0]
