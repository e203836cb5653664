"""A ledger of operators with equal bonds, on which a test plays the operators and the hosts."""

from __future__ import annotations

from pathlib import Path

from dds.engines.replica import Replica
from dds.ledger.genesis import Genesis, GenesisAccount, GenesisNode, GenesisOperator, new_genesis
from dds.ledger.host_records import Ballot, digest_of, endorse, starts_engine
from dds.ledger.params import Params
from dds.ledger.records import ACCOUNTS, BALLOT, CHAIN, Account
from dds.ledger_host.roster import changes_in
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.protocol.host_chain import PROVEN, Signers, Trust, open_voters
from dds.wire import ledger as wire
from dds.wire.codec import encode
from dds.wire.ledger_api import EntriesReply, ProvenEntry, cosign_head, sign_head
from dds.wire.ledger_hosts import HostsOffer

NETWORK = "village"
START_MS = 1_700_000_000_000
BOND = 100 * TOKEN
OPERATORS = [SigningKey(bytes([1, number]) * 16) for number in range(4)]
NODES = [SigningKey(bytes([2, number]) * 16) for number in range(4)]
HOSTS = [SigningKey(bytes([3, number]) * 16) for number in range(9)]
FOUNDER = HOSTS[0]


def village_genesis(operators: int = 4, genesis_ms: int = START_MS) -> Genesis:
    """All four have money; the first `operators` have a bond and a node."""
    return new_genesis(
        NETWORK,
        Params(genesis_ms=genesis_ms),
        tuple(GenesisAccount(key.public, 100 * BOND) for key in OPERATORS),
        tuple(GenesisOperator(key.public, BOND, ("here",)) for key in OPERATORS[:operators]),
        tuple(
            GenesisNode(node.public, key.public, key.public, ("ssn", "witness"), "here", "here", 1 << 40, 1, 1000, BOND)
            for key, node in zip(OPERATORS[:operators], NODES, strict=False)
        ),
    )


def entries(keys):
    return tuple(
        sorted((wire.HostEntry(key.public, f"h{key.seed[1]}.test:4100", 4101) for key in keys), key=lambda each: each.key)
    )


class Village:
    def __init__(self, path: Path, operators: int = 4, engine: str = "embedded", founders=(FOUNDER,)) -> None:
        self.replica = Replica.open(path, village_genesis(operators), engine=engine)
        self.founders = wire.HostSet(self.replica.genesis_hash, 0, 0, b"", engine, entries(founders))
        self.now_ms = START_MS

    def signed(self, key, body) -> bytes:
        account = self.replica.find(ACCOUNTS, key.public) or Account()
        return wire.sign_tx(key, self.replica.find(CHAIN).network, account.nonce, body)

    def send(self, key, body) -> str:
        """Returns the code of the refusal, if any."""
        return self.block([self.signed(key, body)])

    def block(self, txs=(), own=()) -> str:
        self.now_ms += 1000
        results = self.replica.apply(self.replica.height + 1, self.now_ms, list(txs), own=own).results
        self.replica.commit()
        return results[0].code if results else ""

    @property
    def changes(self):
        return tuple(changes_in(self.replica.get))

    @property
    def last(self) -> wire.HostChange:
        return self.changes[-1] if self.changes else wire.HostChange(self.founders)

    @property
    def present(self):
        return [key for key in HOSTS if key.public in self.last.hosts.keys]

    @property
    def proposals(self):
        return (self.replica.find(BALLOT) or Ballot()).proposals

    def next_hosts(self, engine, keys, appointed_ms=None) -> wire.HostSet:
        old = self.last.hosts
        return wire.HostSet(
            old.genesis, old.generation + 1, appointed_ms or old.appointed_ms, digest_of(self.last), engine, entries(keys)
        )

    def propose(self, engine, keys, voters=OPERATORS[:3]) -> bytes:
        hosts = self.next_hosts(engine, keys)
        for voter in voters:
            assert not self.send(voter, wire.ProposeHosts(hosts, self.founders))
        return digest_of(wire.HostChange(hosts))

    def hand_over(self, key, hosts) -> wire.HandOverHosts:
        first = self.replica.height + 2 if starts_engine(self.last.hosts, hosts) else 0
        return wire.HandOverHosts(
            digest_of(wire.HostChange(hosts)), first, endorse(key, NETWORK, wire.HostChange(hosts, first)).signature
        )

    def change(self, engine, keys, voters=OPERATORS[:3]) -> None:
        hosts, outgoing, proposal = self.next_hosts(engine, keys), self.present, self.propose(engine, keys, voters)
        for key in (*outgoing, *keys):
            self.send(key, wire.HostReady(proposal))
        for key in outgoing:
            if self.last.hosts != hosts:
                assert not self.send(key, self.hand_over(key, hosts))
        assert self.last.hosts == hosts

    def voters(self, signers=None) -> bytes:
        """A proof of the voters, signed by the present hosts."""
        proven = self.replica.prove_many([table.key() for table, _ in PROVEN])
        first, *others = (sign_head(key, proven.head) for key in signers or self.present)
        return encode(
            EntriesReply(cosign_head(first, others) if others else first, [ProvenEntry(*each) for each in proven.entries])
        )

    def offer(self) -> HostsOffer:
        return HostsOffer(self.changes, self.voters())

    def appointment(self, host, operators, after_ms=1, base_signers=None):
        """The chain that ends with an appointment from the present state. The ledger does not change."""
        hosts = self.next_hosts("embedded", [host], self.now_ms + after_ms)
        bare = wire.HostChange(hosts, self.replica.height + 1)
        signatures = tuple(endorse(key, NETWORK, bare) for key in operators)
        return (
            *(self.changes or (self.last,)),
            wire.HostChange(hosts, bare.first_height, signatures, self.voters(base_signers)),
        )

    def stranger(self) -> Trust:
        """A home that knows only the founders."""
        return Trust(NETWORK, self.replica.genesis_hash, Signers.of(self.founders))

    def member(self) -> Trust:
        """A node that is up to date."""
        return Trust(
            NETWORK, self.replica.genesis_hash, Signers.of(self.founders), self.changes, open_voters(self.voters(), NETWORK)
        )

    def enrol(self, number: int, node: SigningKey | None = None) -> None:
        key, node = OPERATORS[number], node or NODES[number]
        assert not self.send(key, wire.Bond(BOND, ["here"]))
        consent = node.sign_tagged(wire.CONSENT_TAG, self.replica.find(CHAIN).network, key.public)
        assert not self.send(
            key, wire.RegisterNode(node.public, consent, ["ssn"], "here", "here", 1 << 40, key.public, 1, 1000, BOND)
        )
