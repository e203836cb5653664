"""The settings of node.toml that depend on the node's roles. Source: docs/manual/node.md, "Archive nodes"."""

from __future__ import annotations

from dataclasses import replace

from dds.placement.roles import ARCHIVE_READS_DIVISOR, STORAGE_ROLES, only_archives
from dds.primitives.errors import ConfigError
from dds.storage.homes.addresses import NO_LEDGER_HINT
from dds.storage.homes.home import NodeConfig, Role


def with_roles(config: NodeConfig, roles: tuple[Role, ...]) -> NodeConfig:
    """Give a node these roles, and their free allowance for readers unless its operator has chosen another."""
    usual = NodeConfig(config.name, config.network).free_read_bytes_per_day
    before, after = (usual // ARCHIVE_READS_DIVISOR if only_archives(each) else usual for each in (config.roles, roles))
    allowance = after if config.free_read_bytes_per_day == before else config.free_read_bytes_per_day
    return replace(config, roles=roles, free_read_bytes_per_day=allowance)


def require_ledger(config: NodeConfig) -> None:
    """Raise ConfigError for a storage node or witness without a ledger. The other roles keep nothing for others."""
    if not config.ledger and not {*STORAGE_ROLES, "witness"}.isdisjoint(config.roles):
        raise ConfigError("a storage node or witness needs a ledger, and this node has none", hint=NO_LEDGER_HINT)
