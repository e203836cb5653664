"""A devnet's shape: the names, locations and roles of its nodes.

They are derived from a few numbers, without I/O. Labels are assigned round robin, separately for each kind of node, so that
with the defaults (20 nodes, 5 regions, 10 operators) no region has more than 4 storage nodes and no operator more than 2: any
16 of them satisfy the placement rules. 12 archive nodes of at least 6 operators in at least 3 regions satisfy those of the
archive class. devnet/devnet.py runs the nodes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final, Literal, cast, get_args

from dds.primitives.errors import InputError
from dds.storage.homes.home import Role

NODES_MAX: Final = 200
EPOCH_MS: Final = 30_000  # every node proves all its data each epoch, so shorter ones cost a loaded laptop a core
EPOCH_MS_MIN: Final = 1_000
LATENCY_MS_MAX: Final = 10_000
HOME_REGION: Final = "region-0"  # the region of the devnet's own home

Ledger = Literal["embedded", "nats", "abci"]
RolesOf = tuple[tuple[str, tuple[Role, ...]], ...]  # a node's name, and the roles that replace its default ones


@dataclass(frozen=True, slots=True)
class Member:
    """One node's entry in devnet.json."""

    name: str
    id: str
    region: str
    operator: str
    subnet: str
    roles: tuple[Role, ...]
    address: str


@dataclass(frozen=True, slots=True)
class Shape:
    """A devnet's size and composition."""

    nodes: int = 20  # storage nodes (ssn)
    regions: int = 5
    operators: int = 10
    ledger: Ledger = "embedded"
    epoch_ms: int = EPOCH_MS  # the ledger's epoch
    asn: int = 0  # additional archive nodes
    ecn: int = 0  # additional edge caches
    latency_ms: int = 0  # simulated round-trip time between two regions
    roles: RolesOf = ()
    production: bool = False  # default parameters throughout; only the clock is scaled (parameters.py)

    @property
    def total(self) -> int:
        return self.nodes + self.asn + self.ecn

    def described(self) -> str:
        beside = "".join(f", {count} {kind}" for kind, count in (("asn", self.asn), ("ecn", self.ecn)) if count)
        latency = f", {self.latency_ms} ms between regions" if self.latency_ms else ""
        roles = "".join(f", {name}={'+'.join(roles)}" for name, roles in self.roles)
        preset = ", production parameters" if self.production else ""
        return (
            f"{self.nodes} nodes{beside}, {self.regions} regions, {self.operators} operators{latency}{roles}, "
            f"ledger {self.ledger} with epochs of {self.epoch_ms / 1000:g} s{preset}"
        )


@dataclass(frozen=True, slots=True)
class Site:
    """One node of a shape."""

    name: str
    region: str
    operator: str
    subnet: str
    roles: tuple[Role, ...]


def places(shape: Shape) -> list[Site]:
    """List a shape's nodes: storage nodes, then archive nodes, then edges. No two share a subnet.

    Raises:
        InputError: the numbers or roles are invalid.
    """
    _check_numbers(shape)
    given = dict(shape.roles)
    made = []
    for index, (name, number, roles) in enumerate(_kinds(shape)):
        chosen = given.pop(name, roles)
        # witnesses keep their role: without them the ledger would pay nobody
        witness: tuple[Role, ...] = ("witness",) if "witness" in roles and "witness" not in chosen else ()
        region, operator = f"region-{number % shape.regions}", f"operator-{number % shape.operators}"
        made.append(Site(name, region, operator, f"subnet-{index}", (*chosen, *witness)))
    _check_roles(shape.roles, given, made)
    return made


def _kinds(shape: Shape) -> Iterator[tuple[str, int, tuple[Role, ...]]]:
    """Name, number within its kind, roles. The first storage node of each operator is a witness too."""
    for number in range(shape.nodes):
        is_witness = number < shape.operators
        yield _name("node", number, shape.nodes), number, ("ssn", "witness") if is_witness else ("ssn",)
    for number in range(shape.asn):
        yield _name("asn", number, shape.asn), number, ("asn",)
    for number in range(shape.ecn):
        yield _name("edge", number, shape.ecn), number, ("ecn",)


def _name(kind: str, number: int, count: int) -> str:
    return f"{kind}-{number:0{max(2, len(str(count - 1)))}}"


def _check_numbers(shape: Shape) -> None:
    if not shape.nodes >= 1 or min(shape.asn, shape.ecn) < 0 or shape.total > NODES_MAX:
        raise InputError(f"a devnet must have 1 to {NODES_MAX} nodes, not {shape.total}")
    for what, count in (("regions", shape.regions), ("operators", shape.operators)):
        if not 1 <= count <= shape.nodes:
            raise InputError(f"{shape.nodes} nodes can have 1 to {shape.nodes} {what}, not {count}")
    if shape.ledger not in get_args(Ledger):
        raise InputError(f"unknown ledger engine: {shape.ledger[:20]!r}", hint="choose one of " + ", ".join(get_args(Ledger)))
    if shape.epoch_ms < EPOCH_MS_MIN:
        raise InputError(f"an epoch must last at least {EPOCH_MS_MIN} ms, not {shape.epoch_ms}")
    if not 0 <= shape.latency_ms <= LATENCY_MS_MAX:
        raise InputError(f"the round-trip time between regions must be 0 to {LATENCY_MS_MAX} ms, not {shape.latency_ms}")


def _check_roles(roles: RolesOf, unknown: Mapping[str, object], made: list[Site]) -> None:
    for name in unknown:
        raise InputError(
            f"there is no node {name[:64]!r} in this devnet", hint=f"node names look like {made[0].name} and {made[-1].name}"
        )
    allowed = [role for role in get_args(Role) if role != "origin"]  # an origin belongs to a person's home
    for name, chosen in roles:
        for role in chosen or ("",):
            if role not in allowed or chosen.count(role) > 1:
                raise InputError(
                    f"{name} cannot have the roles {','.join(chosen)!r}",
                    hint=f"choose from these, each at most once: {', '.join(allowed)}",
                )


def parse_roles(texts: list[str]) -> RolesOf:
    """Parse `NAME=ROLE[,ROLE]` items. If a name is repeated, the last one counts.

    Raises:
        InputError: not of that form. Whether names and roles exist is checked with the shape.
    """
    found: dict[str, tuple[Role, ...]] = {}
    for text in texts:
        name, equals, roles = text.partition("=")
        if not (name and equals and roles):
            raise InputError(
                f"invalid role assignment: {text[:80]!r}", hint="use NAME=ROLE[,ROLE], for example node-03=ssn,ecn"
            )
        found[name] = cast("tuple[Role, ...]", tuple(roles.split(",")))  # checked with the shape
    return tuple(found.items())
