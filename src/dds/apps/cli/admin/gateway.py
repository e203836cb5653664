"""`dds gateway run`: serves content to browsers and IPFS tools. The server is assembled in gateway/hosting.py."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds import platforms
from dds.apps.cli.admin.gateway_page import reader, token
from dds.apps.cli.admin.gateway_users import (
    BlobOption,
    KeyQuotaOption,
    KeyRateOption,
    TotalQuotaOption,
    TotalRateOption,
    TypesOption,
    UploadsOption,
    admit,
    block,
    import_blobs,
    refuse,
    repair,
    users,
)
from dds.apps.cli.admin.server_setup import gateway_setup, with_options_of
from dds.apps.cli.common.session import Session, command, group, with_client
from dds.primitives.errors import InputError
from dds.primitives.money import format_tokens
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.session import ClientSession
    from dds.gateway.hosting import Settings
    from dds.storage.homes.server_config import GatewayConfig

PORT: Final = 8080
READ_LIMIT: Final = "2"  # tokens in 30 days: about 1 TiB at the nodes' default price
HostOption = Annotated[str, typer.Option("--host", metavar="ADDRESS", help="The address to listen on.")]
PortOption = Annotated[
    int | None,
    typer.Option("--port", metavar="PORT", min=0, max=65535, help=f"0 picks a free port. [default: {PORT}, or a free one]"),
]
DomainOption = Annotated[
    list[str] | None,
    typer.Option("--domain", metavar="NAME", help="A DNS name of this gateway; content is served at CID.ipfs.NAME."),
]
DnsOption = Annotated[
    str,
    typer.Option("--dns", metavar="RESOLVER", help="Resolver for DNSLink names: 'system' or IP[:PORT].", show_default=False),
]
ProxyOption = Annotated[
    list[str] | None,
    typer.Option(
        "--trusted-proxy", metavar="ADDRESS", help="Accept X-Forwarded headers from this IP or network instead of loopback."
    ),
]
DenylistOption = Annotated[
    list[str] | None,
    typer.Option("--denylist", metavar="URL|FILE", help="Subscribe to a list in the IPFS compact denylist format."),
]


RequestLogOption = Annotated[
    Path | None,
    typer.Option("--request-log", metavar="FILE", help="Append a line of JSON for each request. The file is rotated."),
]


def app() -> typer.Typer:
    """The `gateway` group."""
    made = group("gateway", "Serve content to browsers and IPFS tools.")
    command(made)(run)
    command(made, "setup")(with_options_of(run, gateway_setup))
    command(made)(token)
    command(made)(reader)
    command(made)(refuse)
    command(made)(admit)
    command(made)(block)
    command(made)(users)
    command(made, "import")(import_blobs)
    command(made)(repair)
    return made


def run(
    session: Session,
    host: HostOption = "127.0.0.1",
    port: PortOption = None,
    domain: DomainOption = None,
    dns: DnsOption = "",
    trusted_proxy: ProxyOption = None,
    denylist: DenylistOption = None,
    uploads: UploadsOption = None,
    max_upload: BlobOption = "",
    key_quota: KeyQuotaOption = "",
    total_quota: TotalQuotaOption = "",
    key_rate: KeyRateOption = None,
    total_rate: TotalRateOption = None,
    allow_type: TypesOption = None,
    only_own: Annotated[
        bool, typer.Option("--only-own", help="Serve only this home's content and its users' uploads.")
    ] = False,
    read_limit: Annotated[
        str,
        typer.Option(metavar="AMOUNT", help=f"The most to pay for reads in any 30 days, in tokens. [default: {READ_LIMIT}]"),
    ] = "",
    visitor_rate: Annotated[
        int | None,
        typer.Option(metavar="N", min=0, help="Uncached requests a minute from one address; 0: any. [default: 6000]"),
    ] = None,
    name: Annotated[str, typer.Option("--name", metavar="TEXT", help="The server's name, for visitors.")] = "",
    contact: Annotated[str, typer.Option("--contact", metavar="TEXT", help="Where visitors report abuse.")] = "",
    request_log: RequestLogOption = None,
    workers: Annotated[int, typer.Option(metavar="N", min=0, help="Processes that serve; 0: one for each core.")] = 1,
    publisher: Annotated[
        list[str] | None,
        typer.Option(
            "--publisher", metavar="WHO", help="Serve only this home and these: an account, a site's address or 'anyone'."
        ),
    ] = None,
    certificate_limit: Annotated[
        int | None,
        typer.Option(
            metavar="N", min=0, help="New HTTPS certificates that the domain can get in a week; 0: any. [default: 50]"
        ),
    ] = None,
    wildcard: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR",
            file_okay=False,
            help="Has fullchain.pem and privkey.pem for *.ipfs.DOMAIN and *.ipns.DOMAIN; lifts that limit.",
        ),
    ] = None,
) -> None:
    """Serve content over HTTP until interrupted.

    Options that are left out come from gateway.toml, which 'dds gateway setup' writes.
    The gateway is read-only unless 'dds gateway token' has created a token for its web page, or --uploads lets users
    publish under their own keys, with Blossom and IPNS. Their storage is paid from the home's wallet without asking.
    SIGHUP or SIGUSR2 restarts it with the present settings and release, without refusing a connection.
    """
    options = {key: value for key, value in locals().items() if key != "session"}  # first, while only parameters are defined

    from dds.gateway.configured import limit_reads
    from dds.gateway.hosting import host_gateway
    from dds.runtime.services import UNIT_VARIABLE
    from dds.runtime.succession import Succession

    config, settings = _load(session, options)
    if platforms.IS_WINDOWS and config.workers != 1:
        raise InputError("on Windows a gateway has one process", hint="leave out --workers")
    succession = Succession(settings.host, settings.ports)
    settings = replace(settings, port=succession.port, predecessor=succession.predecessor)
    host = settings.host
    policy = settings.uploads

    async def work(client: ClientSession) -> None:
        if (read_units := limit_reads(client, config)) is not None:
            session.say(f"paying at most {format_tokens(read_units)} in any 30 days for reads beyond the free allowance")
        async with host_gateway(client, session.open_home(), settings) as hosted:
            address = f"http://{browser_name(host)}:{hosted.port}"
            session.result({"address": address, "host": host, "port": hosted.port}, address)
            session.say("open it in a browser, alone or with a site's /ipns/k51... or /ipfs/CONTENTID; press Ctrl-C to stop")
            if not is_loopback(host) and not settings.only_own:
                session.say("anyone who can reach this machine can read through the gateway, at this home's expense")
            if policy is not None:
                who, most = "anyone" if policy.is_open else "admitted keys", human_bytes(policy.total_bytes_max)
                session.say(f"{who} can upload at this home's expense, up to {most} in all; see: dds gateway users")
            await succession.serve(
                hosted.gate, hosted.supervise_unattended if UNIT_VARIABLE in os.environ else hosted.supervise
            )

    with succession:
        with_client(session, work)


def _load(session: Session, options: Mapping[str, object]) -> tuple[GatewayConfig, Settings]:
    """Read gateway.toml, and apply the command's options to it. Raises ConfigError or InputError."""
    from dds.gateway.configured import settings_of
    from dds.runtime.http_server import DRAIN_S
    from dds.storage.homes.home import Home, home_path
    from dds.storage.homes.server_config import GatewayConfig, gateway_config, with_options

    home = Home(home_path(session.home))
    saved = gateway_config(home)
    config = saved or GatewayConfig()
    if options["only_own"]:
        config = replace(config, publisher=())
    config = with_options(config, options if saved is None else {name: options[name] for name in session.given})
    ports = (PORT, 0) if saved is None and options["port"] is None else (config.port,)  # a proxy knows only one port
    return config, replace(settings_of(config, home), ports=ports, drain_s=DRAIN_S)


def browser_name(host: str) -> str:
    """Return the host name for a browser on this machine."""
    if is_loopback(host) or host in ("0.0.0.0", "::"):  # noqa: S104 - nothing is bound here
        return "localhost"
    return f"[{host}]" if ":" in host else host


def is_loopback(host: str) -> bool:
    from ipaddress import ip_address

    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
