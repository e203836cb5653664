"""What a ledger daemon knows of the hosts: who they are, whether it is one, and which run of which engine they share.

Until the first change the answer is in ledger.toml. After it, it is in the chain of changes, which the daemon learns from its
own state or from others. Source: docs/spec/hosts.md.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import Final

from dds.engines.port import Instance
from dds.ledger.genesis import hash_of
from dds.ledger.host_records import digest_of
from dds.ledger.records import HOST_CHANGES, number_key
from dds.ledger.tree import bucket_of
from dds.ledger_client.following import HostFollower
from dds.ledger_host.members import Member, checked_members
from dds.primitives.errors import ConfigError, DDSError
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.storage.homes.addresses import LedgerAccess
from dds.storage.homes.home import ClientConfig, Home
from dds.storage.homes.known_nodes import load_known_nodes
from dds.storage.ledger_state.ledger_home import LedgerConfig, LedgerHome
from dds.storage.ledger_state.ledger_store import LedgerStore
from dds.wire.codec import decode
from dds.wire.discovery import format_address, parse_address
from dds.wire.ledger import HostChange, HostEntry, HostSet

NAME_BYTES: Final = 4  # of a digest, in the name of an engine's run


@dataclass(frozen=True, slots=True)
class Joining:
    """An approved proposal whose new hosts follow the running engine before they take part."""

    before: HostSet
    hosts: HostSet
    seen_height: int  # a host that has not reached this block knows nothing of it


def member_of(entry: HostEntry) -> Member:
    return Member(NodeID(entry.key), *parse_address(entry.address), entry.replication_port)


def entry_of(member: Member) -> HostEntry:
    return HostEntry(member.node_id, format_address(member.host.lower(), member.port), member.replication_port)


def run_name(hosts: HostSet) -> str:
    """Names the run of an engine that these hosts start."""
    return digest_of(HostChange(hosts))[:NAME_BYTES].hex()


def changes_in(get: Callable[[bytes], bytes | None]) -> list[HostChange]:
    """The chain of changes in a state, given its entries by key."""
    found: list[HostChange] = []
    while (raw := get(HOST_CHANGES.key(number_key(len(found))))) is not None:
        found.append(decode(raw, HostChange))
    return found


def stored_changes(files: LedgerHome) -> list[HostChange]:
    """The chain of changes in the host's database, which nothing else may have open."""
    if not files.store_file.exists():
        return []
    with closing(LedgerStore(files.store_file)) as store:
        return changes_in(lambda key: dict(store.bucket(bucket_of(key))).get(key))


def home_config(files: LedgerHome) -> ClientConfig | None:
    """The configuration of the surrounding home, if that is connected to a ledger."""
    home = Home(files.root.parent)
    with suppress(DDSError):
        if home.config_file.exists() and (config := home.client_config()).ledger:
            return config
    return None


def no_genesis(files: LedgerHome) -> ConfigError:
    hint = (
        "if the ledger was lost, rebuild it from the nodes' copies with 'dds ledger appoint --self --advertise HOST', or from "
        "a ledger backup with 'dds ledger restore FILE'; after 'dds ledger prepare', run 'dds network join INVITATION' for a "
        "running network, or 'dds ledger join TICKET' for a new one"
    )
    return ConfigError(f"{files.genesis_file} is missing", hint=hint)


class Roster:
    """`files` must have a genesis, or be in a home that is connected to the ledger."""

    def __init__(self, files: LedgerHome, key: SigningKey) -> None:
        self.files, self.key, self.config = files, key, files.config()
        self.joining: Joining | None = None
        self.records: Callable[[], Sequence[bytes]] = lambda: ()  # of the nodes that have called lately
        home = home_config(files)
        # A ledger that someone else founded is only ever hosted because the chain of changes says so.
        self.is_founder = not files.standby_file.exists() and (
            files.genesis_file.exists() or files.store_file.exists() or not home
        )
        if self.is_founder or home is None:
            genesis = files.genesis()
            own = f"{id_text(key.public)}@{format_address(self.config.host, self.config.port or 1)}"
            self.network, access = genesis.network, LedgerAccess(self.config.members or (own,), hash_of(genesis))
            home = home if home is not None and home.network == self.network else None
        else:
            self.network, access = home.network, home.ledger_access
        self.access = replace(access, contacts=home.bootstrap if home else (), directory=files.root)
        self.follower = HostFollower(self.access, self.network)
        self.follower.own_key = key.public
        known = Home(files.root.parent).known_nodes_file
        self.follower.records = lambda: [*self.records(), *(load_known_nodes(known) if home else ())]

    @property
    def changes(self) -> Sequence[HostChange]:
        """Never empty for a host that is joining: it knows the founders from the proposal."""
        return self.follower.changes or ((HostChange(self.joining.before),) if self.joining and not self.is_founder else ())

    @property
    def engine(self) -> str:
        return self.changes[-1].hosts.engine if self.changes else self.config.engine

    @property
    def is_host(self) -> bool:
        return self.key.public in self.changes[-1].hosts.keys if self.changes else self.is_founder

    @property
    def is_joining(self) -> bool:
        return not self.is_host and self.joining is not None and self.key.public in self.joining.hosts.keys

    @property
    def runs_program(self) -> bool:
        """Whether the host runs its own NATS server or CometBFT node."""
        return self.engine != "embedded" and bool(self.changes or self.config.members)

    @property
    def hosts(self) -> list[Member]:
        """The present hosts. Empty for a founder that is alone, or whose engine others run."""
        if self.changes:
            return [member_of(each) for each in self.changes[-1].hosts.hosts]
        return list(checked_members(self.engine, self.config.members)) if self.config.members else []

    @property
    def members(self) -> list[Member]:
        """The hosts, and those that are joining them."""
        joining = [member_of(each) for each in self.joining.hosts.hosts] if self.joining else []
        return list({member.node_id: member for member in (*joining, *self.hosts)}.values())

    @property
    def founders(self) -> list[Member]:
        """Generation 0, as far as it takes part in the engine: later hosts on CometBFT only followed."""
        if self.changes:
            return [member_of(each) for each in self.changes[0].hosts.hosts]
        return self.hosts[: self.config.validators or None]

    @property
    def validators(self) -> list[Member]:
        """On CometBFT: the hosts that vote."""
        return self.hosts if self.changes else self.founders

    @property
    def start(self) -> HostChange | None:
        """The change that started the present engine; None if the founders did."""
        return next((each for each in reversed(self.changes) if each.first_height), None)

    @property
    def instance(self) -> Instance:
        if (start := self.start) is None:
            return Instance(founders=tuple(member.node_id for member in self.founders))
        return Instance(run_name(start.hosts), start.first_height, tuple(each.key for each in start.hosts.hosts))

    def engine_config(self) -> LedgerConfig:
        """ledger.toml, with the present engine and hosts."""
        if not self.changes:
            return self.config
        program = self.config.program if self.config.engine == self.engine else ""
        engine = self.changes[-1].hosts.engine
        return replace(self.config, engine=engine, members=tuple(map(str, self.hosts)), program=program)

    def is_present(self, hosts: HostSet) -> bool:
        """Whether a proposal describes the present hosts as this one knows them."""
        if self.follower.changes or not self.is_founder:
            return bool(self.changes) and hosts == self.changes[-1].hosts
        keys = {self.key.public} if self.engine == "embedded" else {member.node_id for member in self.founders}
        return hosts.engine == self.engine and hosts.keys == frozenset(keys)

    def has_state(self) -> bool:
        """Whether the database holds a state of the present engine's run. Nothing else may have it open."""
        start = self.start
        return start is None or digest_of(start) in map(digest_of, stored_changes(self.files))
