"""`dds cache`: show and clear the home's disk cache (storage/node_state/home_cache.py)."""

from __future__ import annotations

from typing import Final

import typer

from dds.apps.cli.common.session import Session, command, group
from dds.primitives.units import human_bytes

_USERS: Final = {"gateway": "the gateway", "all": "the gateway, dds get, dds export and Python programs", "off": "nothing"}


def app() -> typer.Typer:
    """The `cache` group."""
    made = group("cache", "Show or clear the disk cache.")
    command(made)(status)
    command(made)(clear)
    return made


def status(session: Session) -> None:
    """Show the size of the disk cache and what uses it.

    The keys 'cache' and 'cache_bytes_max' in config.toml configure it.
    """
    from dds.storage.node_state.home_cache import cache_usage

    home = session.open_home()
    config, usage = home.client_config(), cache_usage(home.cache_dir)
    data = {
        "mode": config.cache,
        "blocks": usage.blocks,
        "bytes": usage.size_bytes,
        "bytes_max": config.cache_bytes_max,
        "directory": str(home.cache_dir),
    }
    lines = [
        f"size       {human_bytes(usage.size_bytes)} of {human_bytes(config.cache_bytes_max)}",
        f"blocks     {usage.blocks:,}",
        f"used by    {_USERS[config.cache]}",
        f"directory  {home.cache_dir}",
    ]
    session.result(data, lines)


def clear(session: Session) -> None:
    """Delete everything in the disk cache.

    This is safe while a gateway or a download is running.
    """
    from dds.storage.node_state.home_cache import cache_usage, clear_cache

    directory = session.open_home().cache_dir
    usage = cache_usage(directory)
    clear_cache(directory)
    session.result({"blocks": usage.blocks, "bytes": usage.size_bytes}, f"freed {human_bytes(usage.size_bytes)}")
