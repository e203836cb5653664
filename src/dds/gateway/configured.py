"""Turns gateway.toml, or the same options of a command, into a gateway's settings. A node's role uses it too."""

from __future__ import annotations

import os

from dds.client.session import ClientSession
from dds.gateway.board import WORKERS_MAX
from dds.gateway.hosting import Settings
from dds.gateway.publishers import ANYONE, parse_publisher
from dds.gateway.upload_options import upload_policy
from dds.primitives.money import parse_tokens
from dds.runtime.proxies import Proxies
from dds.storage.homes.home import Home
from dds.storage.homes.server_config import READ_LIMIT, GatewayConfig, located


def settings_of(config: GatewayConfig, home: Home) -> Settings:
    """Also checks the values that are read later, so that a mistake shows before anything is written or stopped.

    Raises:
        InputError, ConfigError
    """
    parse_tokens(config.read_limit or READ_LIMIT)
    Proxies(config.trusted_proxy)
    if config.dns:
        from dds.gateway.dnslink import DnsLinks  # its library is loaded only if DNSLink is on

        DnsLinks(config.dns)
    publishers = tuple(map(parse_publisher, config.publisher))
    limits = config.max_upload, config.key_quota, config.total_quota, config.key_rate, config.total_rate, config.allow_type
    return Settings(
        host=config.host,
        ports=(config.port,),
        domains=config.domain,
        dns=config.dns,
        trusted_proxies=config.trusted_proxy,
        uploads=upload_policy(config.uploads or None, *limits),
        denylists=located(config.denylist, home.root),
        only_own=(config.only_own or bool(publishers)) and ANYONE not in publishers,
        publishers=tuple(each for each in publishers if each != ANYONE),
        name=config.name,
        contact=config.contact,
        visitor_rate=config.visitor_rate,
        request_log=home.root / os.path.expanduser(config.request_log) if config.request_log else None,
        workers=min(config.workers or os.cpu_count() or 1, WORKERS_MAX),
        reads_on_demand=True,
        certificate_limit=0 if config.wildcard else config.certificate_limit,
    )


def limit_reads(client: ClientSession, config: GatewayConfig) -> int | None:
    """Let the client pay for reads up to the limit, and return it in base units. None if the home's own terms apply."""
    home = client.home.client_config()
    if client.network.purse is None or not home.ledger or (home.reading_deposit and not config.read_limit):
        return None
    units = parse_tokens(config.read_limit or READ_LIMIT)
    client.network.purse.pay_up_to(units, client.network.now_ms)
    return units
