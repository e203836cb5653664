"""Writes the files of a member of a replicated ledger. The founder, too, joins by a ticket, so all members end up alike."""

from __future__ import annotations

import re
import secrets
from collections.abc import Sequence
from dataclasses import replace

from dds.ledger.genesis import Genesis, genesis_bytes, hash_of, read_genesis
from dds.ledger_host.cluster.membership import VERSION, Ticket
from dds.ledger_host.engines import program_of
from dds.ledger_host.members import Member, checked_members
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.keys import SEED_BYTES, decrypt_with, encrypt_to
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import ClientConfig, Home, load_node_config, write_client_config, write_node_config
from dds.storage.homes.keyfile import create_key, load_key
from dds.storage.ledger_state.ledger_home import LedgerConfig, LedgerHome


def make_ticket(files: LedgerHome, config: LedgerConfig, genesis: Genesis, addresses: Sequence[str]) -> Ticket:
    """Make a ticket for the members of `config` and the hosts at `addresses`.

    Raises:
        InputError: they cannot host a ledger together.
    """
    members = checked_members(config.engine, [*config.members, *addresses])
    names, raw = tuple(map(str, members)), genesis_bytes(genesis)
    if config.engine == "abci":
        return Ticket(VERSION, "abci", raw, names, config.validators or len(members), config.keep, ())
    if not re.fullmatch(r"[A-Za-z0-9_-]+", genesis.network):
        raise InputError(
            f"network name {genesis.network!r} is not a valid NATS stream name", hint="use letters, digits, '-' and '_'"
        )
    secret = load_key(files.cluster_key_file).seed if config.members else secrets.token_bytes(SEED_BYTES)
    return Ticket(VERSION, "nats", raw, names, 0, config.keep, tuple(_encrypted(secret, member) for member in members))


def _encrypted(secret: bytes, member: Member) -> bytes:
    try:
        return encrypt_to(member.node_id, secret)
    except ValueError:
        raise InputError(f"{member} has no valid NodeID", hint="copy what 'dds ledger prepare' printed") from None


def join(home: Home, files: LedgerHome, config: LedgerConfig, ticket: Ticket) -> Member:
    """Make a prepared host a member, or update a member's list, and connect its home. Safe to repeat.

    Raises:
        InputError: the ticket is not for this host, or out of date.
        ConfigError: the home belongs to another ledger, or the engine's program is missing.
    """
    key, genesis = load_key(files.key_file), read_genesis(ticket.genesis)
    members = checked_members(ticket.engine, ticket.members)
    own = next((member for member in members if member.node_id == key.public), None)
    secret = next(filter(None, (decrypt_with(key, box) for box in ticket.secrets)), b"")
    if own is None or (ticket.engine == "nats" and len(secret) != SEED_BYTES):
        hint = "on a member, run 'dds ledger invite --peer ADDRESS' with what 'dds ledger prepare' prints here"
        raise InputError("the ticket does not include this host", hint=hint)
    client = home.client_config() if home.config_file.exists() else ClientConfig(genesis.network)
    _check_home(home, client, genesis, members)
    is_new = not files.genesis_file.exists()
    if is_new:
        program = config.program if config.engine == ticket.engine else ""
        config = replace(config, program=program, engine=ticket.engine, validators=ticket.validators, keep=ticket.keep)
    else:
        _check_update(files, config, genesis, members)
    files.write_config(replace(config, members=ticket.members, program=str(program_of(config))))
    if is_new:
        files.cluster_key_file.unlink(missing_ok=True)  # left by an interrupted attempt
    if secret and not files.cluster_key_file.exists():
        create_key(files.cluster_key_file, secret)
    write_atomic(files.genesis_file, ticket.genesis)
    _connect(home, client, ticket.members, hash_of(genesis).hex())
    return own


def _check_home(home: Home, client: ClientConfig, genesis: Genesis, members: Sequence[Member]) -> None:
    access = client.ledger_access
    is_foreign = bool(access) and access.signers.isdisjoint(member.node_id for member in members)
    if is_foreign or client.network != genesis.network or access.genesis not in (None, hash_of(genesis)):
        raise ConfigError(f"{home.root} is connected to another network or ledger", hint="give the ledger a home of its own")


def _check_update(files: LedgerHome, config: LedgerConfig, genesis: Genesis, members: Sequence[Member]) -> None:
    if files.genesis() != genesis or not config.members:
        raise ConfigError(f"{files.root} already contains a different ledger", hint="give the new one a home of its own")
    known = [Member.parse(text).node_id for text in config.members]
    if [member.node_id for member in members[: len(known)]] != known:
        raise InputError("the ticket lacks hosts that this one knows", hint="get a current one: dds ledger invite")


def _connect(home: Home, client: ClientConfig, hosts: tuple[str, ...], genesis: str) -> None:
    write_client_config(home.config_file, replace(client, ledger=hosts[0], ledger_hosts=hosts[1:], ledger_genesis=genesis))
    if home.node.config_file.exists() and (node := load_node_config(home.node.config_file)).ledger_genesis == genesis:
        write_node_config(home.node.config_file, replace(node, ledger=hosts[0], ledger_hosts=hosts[1:]))
