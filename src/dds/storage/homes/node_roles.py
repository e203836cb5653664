"""The settings of node.toml whose defaults depend on the node's roles. Source: docs/manual/node.md, "Archive nodes"."""

from __future__ import annotations

from dataclasses import replace

from dds.placement.roles import ARCHIVE_READS_DIVISOR, only_archives
from dds.storage.homes.home import NodeConfig, Role


def with_roles(config: NodeConfig, roles: tuple[Role, ...]) -> NodeConfig:
    """Give a node these roles, and their free allowance for readers unless its operator has chosen another."""
    usual = NodeConfig(config.name, config.network).free_read_bytes_per_day
    before, after = (usual // ARCHIVE_READS_DIVISOR if only_archives(each) else usual for each in (config.roles, roles))
    allowance = after if config.free_read_bytes_per_day == before else config.free_read_bytes_per_day
    return replace(config, roles=roles, free_read_bytes_per_day=allowance)
