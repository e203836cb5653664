"""Honest operators and their nodes: outages, deaths and replacements, asks that follow the market, and collecting pay.

An operator replaces a dead node with one of the same size, but never retires the dead one on the ledger.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from dds.ledger.genesis import GenesisAccount, GenesisNode, GenesisOperator
from dds.ledger.params import Params
from dds.ledger.records import ACCOUNTS, EARNINGS, NODES, NUMBERS, OPERATORS, number_key
from dds.primitives.money import TOKEN
from dds.protocol.ask_price import default_range, price_for
from dds.wire.ledger import CONSENT_TAG, CollectPay, RegisterNode, ReportRollback, SetAsk
from harness.sim.decade import scenario as rates
from harness.sim.decade.network import CAPACITY_BYTES, Host, Network
from harness.sim.decade.scenario import Scenario
from harness.sim.ledger import key_of

BALANCE: Final = 1_000 * TOKEN
BOND: Final = 2 * Params().bond_min
POOL: Final = TOKEN
TERM_EPOCHS_MAX: Final = rates.LIFE_EPOCHS


def first_hosts(scenario: Scenario, sizes: Sequence[int] = ()) -> list[Host]:
    operators = [key_of(f"operator {number}") for number in range(scenario.operators)]
    return [
        Host(
            key_of(f"node {at}"),
            operators[at % len(operators)],
            f"region-{at % rates.REGIONS}",
            at < min(rates.WITNESSES, len(operators)),
            at,
            capacity_bytes=sizes[at] if sizes else CAPACITY_BYTES,
        )
        for at in range(scenario.nodes)
    ]


def genesis_entries(hosts: list[Host]) -> tuple[list[GenesisAccount], list[GenesisOperator], list[GenesisNode]]:
    accounts = list(dict.fromkeys(host.operator.public for host in hosts))
    nodes = [
        GenesisNode(
            node_id=host.key.public,
            operator=host.operator.public,
            payout=host.operator.public,
            roles=tuple(_roles(host)),
            region=host.region,
            subnet=_subnet(host),
            capacity_bytes=host.capacity_bytes,
            ask_price=Params().price_start,
            term_epochs_max=TERM_EPOCHS_MAX,
            pool=POOL,
        )
        for host in hosts
    ]
    return [GenesisAccount(each, BALANCE) for each in accounts], [GenesisOperator(each, BOND, ()) for each in accounts], nodes


def _roles(host: Host) -> list[str]:
    return ["ssn", "witness"] if host.is_witness else ["ssn"]


def _subnet(host: Host) -> str:
    return host.key.public[:8].hex()


class Operators:
    def __init__(self, network: Network, hosts: list[Host]) -> None:
        self.network = network
        self.living: dict[Host, None] = {}
        self.accounts = list(dict.fromkeys(host.operator.public for host in hosts))
        self._planned: dict[int, list[Callable[[], None]]] = defaultdict(list)  # by epoch
        self._born = len(hosts)
        self._uncollected: list[Host] = []  # died since the last collection
        self._moved: dict[str, str] = {}  # a lost region, and where its operators go instead
        for host in hosts:
            network.hosts[host.number] = host
            self._begin(host)
        self._wealth = {account: self._liquid(account) for account in self.accounts}

    def step(self) -> None:
        for action in self._planned.pop(self.network.epoch, ()):
            action()

    def _after(self, epochs: float, action: Callable[[], None]) -> None:
        self._planned[self.network.epoch + 1 + int(epochs)].append(action)

    def _about(self, mean_epochs: int) -> float:
        return self.network.rng.expovariate(1 / mean_epochs)

    # -- lives --------------------------------------------------------------------------------------------------------------

    def _begin(self, host: Host) -> None:
        self.living[host] = None
        self.network.set_online(host, True)
        self._after(self._about(self.network.scenario.life_epochs), partial(self._die, host))
        if not self.network.scenario.is_as_modelled:
            self._after(self._about(rates.OUTAGE_EVERY_EPOCHS), partial(self._go_offline, host))

    def _go_offline(self, host: Host) -> None:
        rng = self.network.rng
        if not host.is_dead:
            self.network.set_online(host, False)
            self.network.counts["outages"] += 1
            is_long = rng.random() < rates.LONG_OUTAGE_CHANCE
            epochs = (
                rng.uniform(rates.DAY_EPOCHS, rates.LONG_OUTAGE_EPOCHS_MAX) if is_long else self._about(rates.OUTAGE_EPOCHS)
            )
            self._after(epochs, partial(self._come_back, host))

    def _come_back(self, host: Host) -> None:
        if not host.is_dead:
            self.network.set_online(host, True)
            self._after(self._about(rates.OUTAGE_EVERY_EPOCHS), partial(self._go_offline, host))

    def _die(self, host: Host) -> None:
        if not host.is_dead:
            self.network.kill(host)
            self.network.counts["nodes died"] += 1
            del self.living[host]
            self._uncollected.append(host)
            epochs = self.network.rng.uniform(rates.DAY_EPOCHS, rates.REPLACED_EPOCHS_MAX)
            self._after(rates.WEEK_EPOCHS if self.network.scenario.is_as_modelled else epochs, partial(self._replace, host))

    def _replace(self, dead: Host) -> None:
        host = Host(key_of(f"node {self._born}"), dead.operator, self._moved.get(dead.region, dead.region), dead.is_witness)
        host.capacity_bytes = dead.capacity_bytes
        self._born += 1
        self._register(host)
        self._begin(host)

    def _register(self, host: Host) -> None:
        network, account = self.network, host.operator.public
        consent = host.key.sign_tagged(CONSENT_TAG, network.ledger.chain.network, account)
        offer = host.capacity_bytes, account, self._ask(host, self._used_bytes()), TERM_EPOCHS_MAX, POOL
        network.send(host.operator, RegisterNode(host.key.public, consent, _roles(host), host.region, _subnet(host), *offer))
        found = network.ledger.find(NUMBERS, host.key.public)
        host.number = -1 if found is None else found.number
        if found is not None:
            network.hosts[host.number] = host

    # -- disasters ----------------------------------------------------------------------------------------------------------

    def lose_region(self) -> None:
        """Destroy all of a region's nodes at once, with their disks."""
        region = self.network.rng.choice(sorted({host.region for host in self.living}))
        self._moved[region] = f"region-{rates.REGIONS}"
        for host in [host for host in self.living if host.region == region]:
            self._die(host)

    def lose_half_the_witnesses(self) -> None:
        witnesses = [host for host in self.living if host.is_witness]
        for host in self.network.rng.sample(witnesses, (len(witnesses) + 1) // 2):
            self._die(host)

    def report_rollback(self) -> None:
        """Tell the nodes of a restore. Those that joined since the backup register again."""
        network = self.network
        known = network.ledger.chain.nodes
        for host in [network.hosts.pop(number) for number in sorted(network.hosts) if number >= known]:
            network.online &= ~(1 << host.number)
            network.witnesses.pop(host.number, None)
            host.number = -1
        for host in [host for host in self.living if host.number < 0]:
            self._register(host)
            network.set_online(host, host.is_online)
        for host in {host.operator.public: host for host in self.living if host.is_online}.values():
            network.send(host.key, ReportRollback())

    # -- money --------------------------------------------------------------------------------------------------------------

    def _used_bytes(self) -> dict[Host, int]:
        nodes = {host: self.network.ledger.find(NODES, number_key(host.number)) for host in self.living if host.number >= 0}
        return {host: node.promised_bytes for host, node in nodes.items() if node is not None}

    def _ask(self, host: Host, used: dict[Host, int]) -> int:
        """About the market's level if the node is as full as the network; the default range follows its free space."""
        network = self.network
        level = round(network.scenario.market_level(network.epoch) * (1 + network.rng.uniform(-1, 1) * rates.ASK_SPREAD))
        if not network.scenario.is_filled:
            return level
        lowest, highest = default_range(level, sum(used.values()), sum(each.capacity_bytes for each in used))
        return price_for(lowest, highest, used.get(host, 0), host.capacity_bytes)

    def follow_market(self) -> None:
        used = self._used_bytes()
        for host in self.living:
            if host.is_online and host.number >= 0:
                self.network.send(host.key, SetAsk(host.number, self._ask(host, used), host.capacity_bytes, TERM_EPOCHS_MAX))

    def collect_pay(self) -> None:
        """Collect the nodes' pay. The frequency does not change the total."""
        dead, self._uncollected = self._uncollected, []
        for host in (*self.living, *dead):
            if host.number >= 0 and self.network.ledger.find(EARNINGS, number_key(host.number)) is not None:
                self.network.send(host.operator, CollectPay(host.number))

    def gains(self) -> list[int]:
        """By operator: pay collected, less collateral forfeited and fines."""
        fines = dict(zip(self.accounts, self.fines(), strict=True))
        return [self._liquid(account) - self._wealth[account] - fines[account] for account in self.accounts]

    def fines(self) -> list[int]:
        operators = (self.network.ledger.find(OPERATORS, account) for account in self.accounts)
        return [BOND - operator.bond for operator in operators if operator is not None]

    def _liquid(self, account: bytes) -> int:
        ledger = self.network.ledger
        operator, own = ledger.find(OPERATORS, account), ledger.find(ACCOUNTS, account)
        assert operator is not None and own is not None, "the genesis has them"
        nodes = (ledger.find(NODES, number_key(number)) for number in operator.nodes)
        return own.balance + sum(node.pool_free + node.pool_locked for node in nodes if node is not None)
