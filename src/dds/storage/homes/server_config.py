"""gateway.toml and s3.toml: the options of `dds gateway run` and `dds s3 run`, under the same names and with the same values.

Each also has what the Caddyfile needs. Source: docs/manual/configuration.md.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Any, Final, Literal, TypeVar

from msgspec import Meta

from dds.storage.disk.config_file import load_config
from dds.storage.homes.config_types import DOMAINS_COUNT_MAX, DnsResolver, Domain, Host, IpNetworks, Port
from dds.storage.homes.home import Home, NodeConfig

HTTPS_PORT: Final = 443
READ_LIMIT: Final = "2"  # tokens in 30 days: about 1 TiB at the nodes' default price
CERTIFICATES_A_WEEK: Final = 50  # new ones, which Let's Encrypt gives one registered domain
LOOPBACK: Final = ("127.0.0.0/8", "::1")

Line = Annotated[str, Meta(pattern=r"^[^\x00-\x1f\x7f]{0,2000}\Z", description="one line of text in quotes")]
Count = Annotated[int, Meta(ge=0, le=1 << 40)]
Domains = Annotated[tuple[Domain, ...], Meta(max_length=DOMAINS_COUNT_MAX)]


@dataclass(frozen=True, slots=True)
class ServerConfig:
    """The keys of both files. An empty text stands for the option's default."""

    domain: Domains = ()
    host: Host = "127.0.0.1"
    port: Port = 0
    trusted_proxy: IpNetworks = LOOPBACK
    read_limit: Line = ""
    request_log: Line = ""  # relative to the home
    https_port: Annotated[int, Meta(ge=1, le=65_535)] = HTTPS_PORT  # of the proxy
    caddy_option: tuple[Line, ...] = ()

    def public_url(self, name: str) -> str:
        return f"https://{name}" + ("" if self.https_port == HTTPS_PORT else f":{self.https_port}")

    @property
    def local_address(self) -> str:
        """Where a program on the same machine reaches the server."""
        host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(self.host, self.host)  # noqa: S104 - nothing is bound here
        return f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}"


@dataclass(frozen=True, slots=True)
class GatewayConfig(ServerConfig):
    port: Port = 8080
    dns: DnsResolver = ""
    only_own: bool = False
    publisher: tuple[Line, ...] = ()
    denylist: tuple[Line, ...] = ()
    name: Line = ""
    contact: Line = ""
    visitor_rate: Count = 6000
    workers: Count = 1
    uploads: Annotated[Literal["", "anyone", "listed"], Meta(description='"anyone", "listed", or "" for none')] = ""
    max_upload: Line = ""
    key_quota: Line = ""
    total_quota: Line = ""
    key_rate: Count = 0  # 0: the default
    total_rate: Count = 0
    allow_type: tuple[Line, ...] = ()
    certificate_limit: Count = CERTIFICATES_A_WEEK  # 0: any number
    wildcard: Line = ""  # a directory with fullchain.pem and privkey.pem for the subdomains


@dataclass(frozen=True, slots=True)
class S3Config(ServerConfig):
    port: Port = 8090
    bucket: Domains = ()  # those that get a certificate for BUCKET.DOMAIN
    hide_keys: bool = False
    read_only: bool = False
    term: Line = ""
    max_price: Line = ""
    class_name: Line = ""
    k: Count = 0  # 0: by the class
    m: Count = 0
    abort_uploads_after: Line = ""
    renew_limit: Line = ""


C = TypeVar("C", bound=ServerConfig)


def server_file(home: Home, server: str) -> Path:
    return home.root / f"{server}.toml"


def gateway_config(home: Home) -> GatewayConfig | None:
    """None if the home has no such file. Raises ConfigError."""
    path = server_file(home, "gateway")
    return load_config(path, GatewayConfig) if path.exists() else None


def s3_config(home: Home) -> S3Config | None:
    """None if the home has no such file. Raises ConfigError."""
    path = server_file(home, "s3")
    return load_config(path, S3Config) if path.exists() else None


def gateway_of_node(node: NodeConfig) -> GatewayConfig:
    """What the gateway role uses in a home without gateway.toml."""
    return GatewayConfig(
        node.gateway_domains, node.gateway_host, node.gateway_port, node.gateway_trusted_proxies, dns=node.gateway_dns
    )


def with_options(config: C, options: Mapping[str, Any]) -> C:
    """Apply a command's options; None and an empty list change nothing. Their paths are relative to the working directory."""
    changes: dict[str, Any] = {}
    for name, value in options.items():
        match value:
            case Path():
                changes[name] = str(value.absolute())
            case []:
                pass
            case [*sources] if name == "denylist":
                changes[name] = located(tuple(sources), Path())
            case [*values]:
                changes[name] = tuple(values)
            case str():
                changes[name] = str(value)  # of an enumeration, too
            case int():
                changes[name] = value
    return replace(config, **changes)


def located(sources: tuple[str, ...], directory: Path) -> tuple[str, ...]:
    """Make the files among these URLs and files absolute."""
    return tuple(each if "://" in each else str((directory / Path(each).expanduser()).absolute()) for each in sources)
