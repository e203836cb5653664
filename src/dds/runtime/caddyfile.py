"""The Caddyfile for a home's public servers. Caddy obtains and renews the certificates. Works with Caddy 2.6 and later."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import PurePath
from typing import Final

from dds.storage.homes.server_config import HTTPS_PORT, GatewayConfig, S3Config, ServerConfig

RETRY_S: Final = 15  # a request waits this long for a server that is starting
WILDCARD_FILES: Final = ("fullchain.pem", "privkey.pem")  # as Certbot names them


def caddyfile(gateway: GatewayConfig | None, s3: S3Config | None) -> str:
    servers = [each for each in (gateway, s3) if each is not None]
    options = list(dict.fromkeys(line for each in servers for line in each.caddy_option))
    options += [f"https_port {each.https_port}" for each in servers[:1] if each.https_port != HTTPS_PORT]
    sites = []
    if gateway is not None:
        # Without `ask`, any visitor could make Caddy request a certificate for any name.
        options += _block("on_demand_tls", [f"ask http://{gateway.local_address}/tls-check"])
        sites += _site(gateway, list(gateway.domain))
        sites += _wildcards(gateway)
        sites += ["", *_block("https://", [*_block("tls", ["on_demand"]), *_proxy(gateway)])]
    if s3 is not None:
        sites += _site(s3, [*s3.domain, *(f"{bucket}.{domain}" for domain in s3.domain for bucket in s3.bucket)])
    return "\n".join(["# Written by 'dds gateway setup' and 'dds s3 setup'.", *_block("", options), *sites, ""])


def wildcard_names(domains: Sequence[str]) -> list[str]:
    return [f"*.{kind}.{domain}" for domain in domains for kind in ("ipfs", "ipns")]


def _wildcards(gateway: GatewayConfig) -> list[str]:
    if not gateway.wildcard:
        return []
    files = " ".join(f"`{PurePath(gateway.wildcard, name)}`" for name in WILDCARD_FILES)
    return _site(gateway, wildcard_names(gateway.domain), f"tls {files}")


def _site(server: ServerConfig, names: list[str], *directives: str) -> list[str]:
    addresses = ", ".join(f"https://{name}:{server.https_port}" for name in names)
    return ["", *_block(addresses, [*directives, *_proxy(server)])] if names else []


def _proxy(server: ServerConfig) -> list[str]:
    """With `compression`, Go would ask for gzip on its own and decompress the reply, which changes a stored object's bytes."""
    transport = _block("transport http", ["compression off"])
    return _block(f"reverse_proxy {server.local_address}", [f"lb_try_duration {RETRY_S}s", *transport])


def _block(head: str, lines: list[str]) -> list[str]:
    return [f"{head} {{".lstrip(), *(f"\t{line}" for line in lines), "}"] if lines else []
