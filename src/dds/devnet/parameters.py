"""How a devnet differs from a production network: by the parameters set here, and by nothing else.

The default preset shortens waits so that payment and repair can be watched. The production preset keeps every default and
scales only the clock: the epoch, and each configured duration by the same factor. `differences` compares what is on disk with
the defaults, so it also lists settings that were edited later. Source: docs/manual/devnet.md, "Parameters".
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any, Final, Literal

from msgspec import structs

from dds.devnet.shape import Shape
from dds.ledger.params import Params, devnet_params
from dds.storage.homes.home import ClientConfig, NodeConfig
from dds.storage.homes.node_roles import with_roles

TRASH_WINDOW_S: Final = 10
SCRUB_ROUND_S: Final = 60  # so that damage is found soon
SCALED: Final = ("trash_window_s", "edge_ttl_s", "scrub_period_s", "scrub_round_s", "probe_period_s")  # durations in node.toml
SETTLE_EPOCHS: Final = 2  # so that pay is seen soon

# A member's identity and location. Every network has its own, so these are not differences.
IDENTITY: Final = frozenset({
    "name", "public_name", "network", "port", "dht_port", "roles", "region", "operator", "subnet", "bootstrap", "dht_bootstrap",
    "ledger", "ledger_hosts", "ledger_genesis", "genesis_ms", "directory",
})  # fmt: skip

Scope = Literal["ledger", "node", "home"]


@dataclass(frozen=True, slots=True)
class Difference:
    """One parameter that is not at its production default."""

    scope: Scope  # the genesis, node.toml or config.toml
    name: str
    value: Any
    production: Any
    nodes: tuple[str, ...] = ()  # the nodes that have this value, unless all do


def ledger_params(genesis_ms: int, epoch_ms: int, *, production: bool) -> Params:
    if production:
        return Params(genesis_ms=genesis_ms, epoch_ms=epoch_ms, grace_ms=_scaled(Params().grace_ms, epoch_ms))
    return devnet_params(genesis_ms, epoch_ms)


def node_config(shape: Shape, defaults: NodeConfig) -> NodeConfig:
    """`defaults` with the shape's preset applied."""
    if shape.production:
        durations: dict[str, Any] = {name: _scaled(getattr(defaults, name), shape.epoch_ms) for name in SCALED}
        return replace(defaults, **durations)
    return replace(
        defaults,
        settle_epochs=SETTLE_EPOCHS,
        trash_window_s=TRASH_WINDOW_S,
        scrub_round_s=SCRUB_ROUND_S,
        repair_after_losses=1,
        repair_brake_periods=0,  # six of twenty nodes would be an outage
    )


def home_config(shape: Shape, defaults: ClientConfig) -> ClientConfig:
    """`defaults` with the shape's preset applied."""
    if shape.production:
        return defaults
    return replace(defaults, accept_quotes=True)


def _scaled(duration: int, epoch_ms: int) -> int:
    """Scale a production duration to the same number of epochs of `epoch_ms`, in the same unit."""
    return -(-duration * epoch_ms // Params().epoch_ms)


def differences(params: Params | None, nodes: Mapping[str, NodeConfig], home: ClientConfig | None) -> list[Difference]:
    """List every parameter that is not at its default. `nodes` is keyed by name."""
    found = [] if params is None else list(_compare("ledger", structs.asdict(params), structs.asdict(Params())))
    names: dict[Difference, list[str]] = {}
    for name, config in nodes.items():
        usual = with_roles(NodeConfig(config.name, config.network), config.roles)
        for each in _compare("node", asdict(config), asdict(usual)):
            names.setdefault(each, []).append(name)
    found += [each if len(which) == len(nodes) else replace(each, nodes=tuple(which)) for each, which in names.items()]
    return found if home is None else [*found, *_compare("home", asdict(home), asdict(ClientConfig(home.network)))]


def _compare(scope: Scope, actual: Mapping[str, Any], defaults: Mapping[str, Any]) -> Iterator[Difference]:
    for name, value in actual.items():
        if name not in IDENTITY and value != defaults[name]:
            yield Difference(scope, name, value, defaults[name])
