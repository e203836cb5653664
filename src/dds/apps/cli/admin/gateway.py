"""`dds gateway run`: serves content to browsers and IPFS tools. The server is assembled in gateway/hosting.py."""

from __future__ import annotations

import os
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
    upload_policy,
    users,
)
from dds.apps.cli.common.session import Session, command, group, with_client
from dds.primitives.errors import InputError
from dds.primitives.money import format_tokens, parse_tokens
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.session import ClientSession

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
) -> None:
    """Serve content over HTTP until interrupted.

    The gateway is read-only unless 'dds gateway token' has created a token for its web page, or --uploads lets users
    publish under their own keys, with Blossom and IPNS. Their storage is paid from the home's wallet without asking.
    SIGUSR2 restarts it without refusing a connection.
    """
    import asyncio

    from dds.gateway._board import WORKERS_MAX
    from dds.gateway._visitors import REQUESTS_PER_MINUTE
    from dds.gateway._workers import inherited_port, on_restart_signal, restart

    policy = upload_policy(uploads, max_upload, key_quota, total_quota, key_rate, total_rate, allow_type or ())
    read_units, shared = parse_tokens(read_limit or READ_LIMIT), None if platforms.IS_WINDOWS else inherited_port()
    if shared is None and workers != 1:
        raise InputError("on Windows a gateway has one process", hint="leave out --workers")

    async def work(client: ClientSession) -> None:
        from dds.gateway.hosting import Settings, host_gateway
        from dds.runtime.http_server import DRAIN_S
        from dds.runtime.proxies import LOOPBACK

        ports, config = (PORT, 0) if port is None else (port,), client.home.client_config()
        settings = Settings(
            *(host, ports, domain or (), dns, trusted_proxy or LOOPBACK, DRAIN_S, policy, denylist or ()),
            only_own=only_own,
            name=name,
            contact=contact,
            visitor_rate=REQUESTS_PER_MINUTE if visitor_rate is None else visitor_rate,
            request_log=request_log,
            workers=min(workers or os.cpu_count() or 1, WORKERS_MAX),
            port=shared,
            reads_on_demand=True,
        )
        if client.network.purse is not None and config.ledger and (read_limit or not config.reading_deposit):
            client.network.purse.pay_up_to(read_units, client.network.now_ms)
            session.say(f"paying at most {format_tokens(read_units)} in any 30 days for reads beyond the free allowance")
        async with host_gateway(client, session.open_home(), settings) as hosted:
            serving = asyncio.create_task(hosted.supervise())
            if shared is not None:
                on_restart_signal(serving.cancel)
            address = f"http://{browser_name(host)}:{hosted.port}"
            session.result({"address": address, "host": host, "port": hosted.port}, address)
            session.say(f"open this address or {address}/ipfs/CONTENTID in a browser; press Ctrl-C to stop")
            if not is_loopback(host) and not only_own:
                session.say("anyone who can reach this machine can read through the gateway, at this home's expense")
            if policy is not None:
                who, most = "anyone" if policy.is_open else "admitted keys", human_bytes(policy.total_bytes_max)
                session.say(f"{who} can upload at this home's expense, up to {most} in all; see: dds gateway users")
            try:
                await asyncio.wait([serving])
            finally:
                serving.cancel()
            if shared is None or not serving.cancelled():
                serving.result()
            shared.stays_open = True

    with_client(session, work)
    assert shared is not None
    restart(shared)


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
