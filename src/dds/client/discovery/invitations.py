"""Writes an invitation from what a home knows, and updates a home from one.

Decides which nodes an invitation names and how its contacts merge with a home's: an address that answers wins, so an old
invitation never undoes a newer one. Source: docs/manual/network.md.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, TypeVar

from dds.client.discovery.queries import peers_of
from dds.ledger_client.client import open_ledger
from dds.ledger_client.following import HostFollower
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.errors import ConfigError, DDSError, FormatError, UnavailableError
from dds.primitives.ids import NodeID
from dds.protocol.addresses import all_loopback, is_public, is_wildcard
from dds.protocol.host_chain import Trust
from dds.runtime.tasks import gather_all
from dds.storage.homes.addresses import LEDGER_HOSTS_MAX, LedgerAccess, parse_node_address
from dds.storage.homes.home import BOOTSTRAP_COUNT_MAX, ClientConfig, NodeConfig
from dds.storage.homes.known_hosts import addresses_of, present_hosts
from dds.transport.client import PeerClient
from dds.wire.discovery import NODE, NodeRecord, format_address, open_record, parse_address, relays_of
from dds.wire.invitation import CONTACTS_MAX, VERSION, Contact, Invitation

Config = TypeVar("Config", ClientConfig, NodeConfig)

INVITED_NODES_MAX: Final = 8  # more than the six that class standard may lose
PROBED_NODES_MAX: Final = 32
PROBE_TIMEOUT_S: Final = 8.0


@dataclass(frozen=True, slots=True)
class Survey:
    """Which contacts of an invitation answered, and further nodes that they know."""

    invitation: Invitation
    ledger_hosts: Sequence[Contact]
    nodes: Sequence[Contact]
    others: Sequence[Contact] = ()
    trust: Trust | None = None  # what follows from its ledger hosts: they may have been replaced since


async def write_invitation(config: ClientConfig, remembered: Sequence[bytes] = ()) -> Invitation:
    """Build an invitation that names storage nodes that are reachable now. `remembered`: signed node records.

    A node behind relays is named only if no other answers: it is reachable only while they are, and at their addresses.

    Raises:
        UnavailableError: no node answers, or the genesis is neither pinned nor available.
    """
    name, hosts = config.network, await _present_contacts(config)
    first = [*map(contact_of, config.bootstrap[:PROBED_NODES_MAX]), *_storage_nodes(name, remembered)]
    answers = await _ask_nodes(name, first)
    signed = [raw for records in answers.values() for raw in records]
    for is_relayed in (False, True):
        known = _storage_nodes(name, signed, is_relayed=is_relayed)
        answers |= await _ask_nodes(name, [each for each in known if each not in first])
        if nodes := _one_per_node(each for each in known if each in answers)[:INVITED_NODES_MAX]:
            break
    else:
        raise UnavailableError(f"no storage node of network {name!r} answers at its public address", hint="see: dds doctor")
    genesis = config.ledger_access.genesis or await genesis_of(config)
    if hosts and genesis is None:
        raise UnavailableError("the ledger does not answer, so its genesis is unknown", hint="see: dds ledger status")
    return Invitation(VERSION, name, genesis, hosts, (*nodes, *_in_other_family(nodes, known)), None, config.public_gateways)


def _in_other_family(answered: Sequence[Contact], known: Sequence[Contact]) -> list[Contact]:
    """A second public address of each node, for newcomers with only IPv4 or only IPv6. It is not tried from here."""
    hosts = {each: parse_address(each.address)[0] for each in known}
    is_ipv6 = {each.node_id: ":" in hosts[each] for each in answered}
    public = (each for each in known if each.node_id in is_ipv6 and is_public(hosts[each]))
    return _one_per_node(each for each in public if (":" in hosts[each]) != is_ipv6[each.node_id])


async def _present_contacts(config: ClientConfig) -> tuple[Contact, ...]:
    follower = HostFollower(config.ledger_access, config.network)
    if config.ledger:
        await follower.look()
    return tuple(map(contact_of, follower.hosts))[:CONTACTS_MAX]


async def survey(invitation: Invitation) -> Survey:
    """Probe the invitation's contacts.

    Raises:
        UnavailableError: no node named by it or by its ledger answers. ConfigError: a ledger host serves another ledger.
    """
    name = invitation.network
    access = LedgerAccess(tuple(map(str, invitation.ledger_hosts)), invitation.genesis, tuple(map(str, invitation.nodes)))
    follower = HostFollower(access, name)

    async def ask_hosts() -> list[bytes | None]:
        if access:
            await follower.look()
        return await gather_all([_genesis_at(name, host) for host in follower.hosts])

    answers, hashes = await asyncio.gather(_ask_nodes(name, invitation.nodes), ask_hosts())
    hosts = list(map(contact_of, follower.hosts))
    if any(found not in (None, invitation.genesis) for found in hashes):
        raise ConfigError(
            "a ledger host serves a different ledger than the one in the invitation", hint="ask for a new invitation"
        )
    live_hosts = [host for host, found in zip(hosts, hashes, strict=True) if found]
    if not answers:  # ledger hosts pass on the records of registered nodes
        listed = [raw for records in (await _ask_nodes(name, live_hosts)).values() for raw in records]
        answers = await _ask_nodes(name, _storage_nodes(name, listed))
        answers = answers or await _ask_nodes(name, _storage_nodes(name, listed, is_relayed=True))
    if not answers:
        raise UnavailableError(
            f"no node in the invitation answers ({', '.join(each.address for each in invitation.nodes)})",
            hint="check this machine's connection, or ask any member for a fresh invitation: dds network invite",
        )
    others = _storage_nodes(name, (raw for records in answers.values() for raw in records))
    others = [each for each in others if is_local([each]) == is_local(list(answers))][:INVITED_NODES_MAX]
    return Survey(invitation, live_hosts, list(answers), others, follower.trust)


async def require_same_network(config: ClientConfig | NodeConfig, invitation: Invitation) -> None:
    """Raise ConfigError if the configuration belongs to another network, even one of the same name."""
    hint, access = "a home belongs to one network: choose another home with --home or DDS_HOME", config.ledger_access
    if config.network != invitation.network:
        raise ConfigError(f"this home belongs to network {config.network!r}, not {invitation.network!r}", hint=hint)
    genesis = access.genesis or await genesis_of(config)
    shares_host = any(host.node_id in access.signers for host in invitation.ledger_hosts)
    if access and not (genesis == invitation.genesis if genesis else shares_host):
        raise ConfigError(f"the invitation is for another network named {config.network!r}: its ledger differs", hint=hint)


def merged(config: Config, found: Survey, own_node: bytes = b"") -> Config:
    """Return `config` with the invitation's contacts. The entry for `own_node`, the node on this machine, is kept."""
    config = replace(config, bootstrap=_merged_nodes(config.bootstrap, found, own_node))
    if isinstance(config, ClientConfig) and found.invitation.gateways:
        config = replace(config, public_gateways=found.invitation.gateways)
    if found.invitation.genesis is None or (isinstance(config, NodeConfig) and not config.ledger):  # that takes --node
        return config
    hosts: tuple[str, ...] = _merged_hosts(config.ledger_access.hosts, found)
    return replace(config, ledger=hosts[0], ledger_hosts=hosts[1:], ledger_genesis=found.invitation.genesis.hex())


def _merged_nodes(configured: Sequence[str], found: Survey, own_node: bytes) -> tuple[str, ...]:
    known = [contact_of(text) for text in configured]
    own = [each for each in known if each.node_id == own_node]
    rest = [each for each in (*found.nodes, *known, *found.others, *found.invitation.nodes) if each.node_id != own_node]
    return tuple(map(str, _one_per_node([*own, *rest])[:BOOTSTRAP_COUNT_MAX]))


def remember_hosts(config: ClientConfig | NodeConfig, found: Survey) -> None:
    """Save the changes of the ledger's hosts beside `config`, which `merged` has made."""
    if found.trust is not None and config.ledger:
        follower = HostFollower(config.ledger_access, config.network)
        follower.adopt(found.trust.changes)
        if found.trust.configured.quorum > 1:
            follower.require_quorum()


def _merged_hosts(configured: Sequence[str], found: Survey) -> tuple[str, ...]:
    if found.trust is not None and found.trust.changes:  # the chain of changes names exactly the present ones
        return tuple(
            map(str, _one_per_node([*found.ledger_hosts, *map(contact_of, addresses_of(found.trust.changes[-1].hosts))]))
        )
    hosts = [*found.ledger_hosts, *map(contact_of, configured), *found.invitation.ledger_hosts]
    return tuple(map(str, _one_per_node(hosts)[:LEDGER_HOSTS_MAX]))


def contact_of(text: str) -> Contact:
    node, host, port = parse_node_address(text)
    return Contact(node, format_address(host.lower(), port))


def is_local(contacts: Sequence[Contact]) -> bool:
    """Whether all the contacts are reachable only from this machine."""
    return all(all_loopback([at]) or is_wildcard(at[0]) for at in (parse_address(each.address) for each in contacts))


async def genesis_of(config: ClientConfig | NodeConfig) -> bytes | None:
    """The genesis hash that the configured ledger hosts report; None if none answers."""
    found = await gather_all([_genesis_at(config.network, host) for host in present_hosts(config.ledger_access)])
    return next(filter(None, found), None)


async def _genesis_at(network: str, host: str) -> bytes | None:
    with suppress(DDSError, TimeoutError):
        async with asyncio.timeout(PROBE_TIMEOUT_S), open_ledger(host, network=network) as ledger:
            return (await ledger.head()).genesis_hash
    return None


async def _ask_nodes(network: str, contacts: Sequence[Contact]) -> dict[Contact, list[bytes]]:
    """Fetch node records from each contact that answers at exactly that address."""

    async def ask(contact: Contact) -> list[bytes] | None:
        with suppress(DDSError):
            async with PeerClient(None, network=network) as client:
                client.learn(NodeID(contact.node_id), [parse_address(contact.address)])
                return await peers_of(client, NodeID(contact.node_id), timeout_s=PROBE_TIMEOUT_S)
        return None

    distinct = list(dict.fromkeys(contacts))
    answers = await gather_all([ask(contact) for contact in distinct])
    return {contact: records for contact, records in zip(distinct, answers, strict=True) if records is not None}


def _storage_nodes(network: str, signed: Iterable[bytes], *, is_relayed: bool = False) -> list[Contact]:
    """Return a random sample of those with or without relays, so that invitations do not all depend on the same nodes."""
    records: list[NodeRecord] = []
    for raw in set(signed):
        with suppress(FormatError):
            records.append(open_record(raw, NODE, network))
    newest = {record.node_id: record for record in sorted(records, key=lambda record: record.seq)}
    storing = [record for record in newest.values() if STORAGE_ROLES.intersection(record.roles)]
    storing = [record for record in storing if bool(relays_of(record)) == is_relayed]
    random.SystemRandom().shuffle(storing)
    return [Contact(record.node_id, address) for record in storing for address in record.addresses][:PROBED_NODES_MAX]


def _one_per_node(contacts: Iterable[Contact]) -> list[Contact]:
    first: dict[bytes, Contact] = {}
    for contact in contacts:
        first.setdefault(contact.node_id, contact)
    return list(first.values())
