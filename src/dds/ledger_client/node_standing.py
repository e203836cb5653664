"""Reads a node's standing from the ledger, with proofs, and decides whether it earns. standing_text.py has the checks."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from dds.ledger_client.witness_health import dispute_alarm, read_witness_health, roles_words
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol.ledger_words import period_text, roles_text
from dds.protocol.verdict import AUDITS, EARN, REACH, STORE, Check, Finding

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from dds.ledger.params import Params
    from dds.ledger.records import Chain, Node, Standing
    from dds.ledger_client.client import LedgerClient
    from dds.storage.homes.home import NodeConfig

JOIN_CHECKED: Final = "network join INVITATION --node"  # unlike `node join`, it checks reachability before it stakes
OBSERVED_WITHIN_EPOCHS: Final = 2  # of its registration, if witnesses reach it
FIRST_AUDIT_EPOCHS: Final = 3  # from a share's arrival
MISSED_PROBLEM: Final = 3  # audits in a row; a reboot costs fewer
FINDINGS: Final = {  # by check: its code and aspect in the verdict. The other checks describe what is ordinary
    "ledger": ("registration", EARN),
    "readable": ("unreadable", REACH),
    "online": ("offline", AUDITS),
    "absence": ("away", EARN),
    "score": ("missed-audits", AUDITS),
    "serving": ("not-serving", REACH),
    "uptime": ("suspended", EARN),
    "bond": ("bond", EARN),
    "pool": ("collateral", EARN),
    "ask": ("price", EARN),
    "witnesses": ("witnesses", AUDITS),
    "seat": ("seat", EARN),
    "offer": ("capacity", STORE),
    "roles": ("roles", STORE),
}
OF_STORAGE: Final = frozenset({"pool", "ask"})
STOPPING: Final = frozenset({"ledger", "witnesses", "readable"})  # checks whose failure stops all pay, whatever the node holds


@dataclass(frozen=True, slots=True)
class NodeStanding:
    """One node's standing on the ledger."""

    params: Params
    node: Node | None = None  # None: it is not registered
    standing: Standing | None = None
    checks: list[Check] = field(default_factory=list)
    name: str = ""  # as others see it

    @property
    def missing(self) -> list[Check]:
        """The problems that keep it from earning or from getting new data."""
        return [check for check in self.checks if check.grade == "fail"]

    @property
    def earns(self) -> bool:
        """Whether it is paid for what it holds, regardless of whether it gets more."""
        return self._passed > 0 and self._missed == 0 and self._holds > 0 and not self._stopped

    @property
    def _holds(self) -> int:
        return self.node.assignments if self.node else 0

    @property
    def _leaves(self) -> bool:
        from dds.ledger_client.standing_text import is_leaving

        return self.node is not None and is_leaving(self.node)

    @property
    def _passed(self) -> int:
        return self.standing.passed if self.standing else 0

    @property
    def _missed(self) -> int:
        return self.standing.missed_in_row if self.standing else 0

    @property
    def _stopped(self) -> bool:
        return any(check.name in STOPPING for check in self.missing)

    def text(self) -> str:
        """Say whether it earns, or what it is waiting for."""
        if self._stopped or (self.missing and not self._holds):
            return "no: " + "; ".join(check.found for check in self.missing)
        if not self._holds and self._leaves:
            return "no: the node is leaving and holds no more shares"
        if not self._holds and self.standing is not None and (self.standing.is_paused or self.standing.absence):
            return "no: the node holds no paid shares, and accepts no new data now"
        if not self._holds:
            return "not yet: the node holds no paid shares; it can be selected for the next uploads"
        shares = f"{self._holds:,} share{'s' * (self._holds != 1)}"
        if self._missed:
            return f"no: the node holds {shares} but missed the last {self._missed} audits; run 'dds doctor'"
        if not self._passed:
            return (
                f"soon: the node holds {shares}; its first audit is due within {period_text(FIRST_AUDIT_EPOCHS, self.params)}"
            )
        return f"yes: the node holds {shares} and has passed {counted(self._passed, 'audit')}"

    def findings(self) -> list[Finding]:
        """The ledger's part of the verdict."""
        found, is_excused = [], self.standing is not None and self.standing.absence is not None
        stores = self.node is None or not STORAGE_ROLES.isdisjoint(self.node.roles)
        for check in self.checks:
            is_ordinary = check.grade == "ok" or (check.name, check.grade) == ("witnesses", "warn")
            is_moot = (check.name in OF_STORAGE and not stores) or (check.name == "score" and (is_excused or not self._holds))
            if check.name in FINDINGS and not is_ordinary and not is_moot:
                code, aspect = FINDINGS[check.name]
                is_problem = check.grade == "fail" or (check.name == "score" and self._missed >= MISSED_PROBLEM)
                until_ms = check.detail.get("until_ms") if isinstance(check.detail, dict) else None
                found.append(Finding(code, check.found, check.todo, aspect, is_problem, until_ms))
        return found

    def to_do(self) -> list[str]:
        """Return one command or piece of advice for each problem."""
        return [check.todo for check in self.missing if check.todo]

    def to_dict(self) -> dict[str, object]:
        number = None if self.node is None else self.node.number
        return {
            "number": number,
            "earns": self.earns,
            "standing": self.text(),
            "missing": self.missing,
            "node_name": self.name or None,
        }


async def read_standing(ledger: LedgerClient, config: NodeConfig, node_id: bytes) -> NodeStanding:
    """
    Raises:
        DDSError: the ledger cannot be asked.
    """
    from dds.ledger.records import (
        CHAIN,
        NAMES,
        NODES,
        NUMBERS,
        OPERATORS,
        PARAMS,
        SEATS,
        STANDINGS,
        SURVEY,
        number_key,
    )
    from dds.ledger_client.names import shown_name
    from dds.ledger_client.standing_text import is_leaving, seat_checks, standing_checks

    params, chain, entry = await ledger.find_many([(PARAMS, b""), (CHAIN, b""), (NUMBERS, node_id)])
    assert params is not None
    assert chain is not None, "genesis puts both there"
    node = None if entry is None else await ledger.find(NODES, number_key(entry.number))
    if node is None:
        unregistered = Check("ledger", "fail", "the node is not registered on the ledger", f"dds {JOIN_CHECKED}")
        return NodeStanding(params, checks=[unregistered])
    epoch = chain.epoch
    key = number_key(node.number)
    standing, operator, seat, survey, named = await ledger.find_many(
        [(STANDINGS, key), (OPERATORS, node.operator), (SEATS, key), (SURVEY, b""), (NAMES, node_id)]
    )
    name = shown_name(named)
    siblings = await ledger.find_many([(NODES, number_key(number)) for number in (operator.nodes if operator else ())])
    price = price_now(chain, node.roles)
    checks = standing_checks(node, standing, operator, offered_bytes(siblings), params, epoch, price, name)
    if is_leaving(node) and not node.assignments:
        return NodeStanding(params, node, standing, checks, name)
    witnesses = await read_witness_health(ledger, params, epoch)
    alarm = witnesses.alarm(params, node.roles) or await dispute_alarm(ledger, node.number, standing, params, epoch)
    checks.append(alarm or check_witnesses(node, witnesses.seats))
    checks += [*seat_checks(node, seat, params, epoch), *check_offer(node, config)]
    if survey is not None and not STORAGE_ROLES.isdisjoint(node.roles):
        checks.append(check_location(node, epoch))
    return NodeStanding(params, node, standing, checks, name)


def offered_bytes(nodes: Iterable[Node | None]) -> int:
    """Sum the declared capacity of an operator's active storage nodes, all of which its bond must cover."""
    from dds.ledger.records import NodeStatus

    return sum(
        node.capacity_bytes
        for node in nodes
        if node is not None and node.status == NodeStatus.ACTIVE and not STORAGE_ROLES.isdisjoint(node.roles)
    )


def check_witnesses(node: Node, committee: int) -> Check:
    """Check that witnesses judge proofs: no epoch is paid without a verdict."""
    if committee:
        return Check("witnesses", "ok", f"{committee} are checking the nodes' proofs")
    if "witness" in node.roles:
        return Check(
            "witnesses", "warn", "no witness checks proofs yet; this node becomes one soon, usually within an hour", "wait"
        )
    text = "the network has no witness, so no proofs are checked and no node is paid"
    return Check("witnesses", "fail", text, f"dds node set {roles_words([*node.roles, 'witness'])}")


def check_location(node: Node, epoch: int) -> Check:
    """Report where the witnesses have observed a storage node."""
    from dds.placement.subnet import UNOBSERVED

    if node.subnet != UNOBSERVED:
        return Check("location", "ok", f"witnesses reach it in subnet {node.subnet}; it counts in region {node.region}")
    if epoch <= node.registered_epoch + OBSERVED_WITHIN_EPOCHS:
        return Check("location", "ok", "witnesses will observe its subnet soon, usually within an hour")
    text = "most witnesses do not reach the node directly at one address, so it counts as sharing a subnet and gets less data"
    return Check("location", "warn", text, "open its TCP port, then run: dds node set --advertise HOST:PORT")


def check_offer(node: Node, config: NodeConfig) -> list[Check]:
    """Report differences between the ledger and node.toml."""
    checks = []
    roles = sorted(set(config.roles))
    if roles != list(node.roles):
        text = f"the roles are {roles_text(node.roles)} on the ledger, but {roles_text(roles)} in node.toml"
        checks.append(Check("roles", "warn", text, f"dds node set {roles_words(roles)}"))
    if node.capacity_bytes > config.capacity_bytes and not STORAGE_ROLES.isdisjoint(roles):
        text = (
            f"the capacity is {human_bytes(node.capacity_bytes)} on the ledger but "
            f"{human_bytes(config.capacity_bytes)} in node.toml"
        )
        checks.append(Check("offer", "warn", text, f"dds node set --capacity {config.capacity_bytes}"))
    return checks


def price_now(chain: Chain, roles: Sequence[str]) -> int:
    """Return the current price for a node with these roles: that of its cheaper lane, so that it is selected in both."""
    from dds.ledger.records import LANES

    return min(chain.lane(role).price for role in ([each for each in LANES if each in roles] or LANES[:1]))
