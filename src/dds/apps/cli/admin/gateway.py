"""`dds gateway run`: serves content to browsers and IPFS tools. The server is assembled in gateway/hosting.py."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.admin.gateway_page import reader, token
from dds.apps.cli.admin.gateway_users import (
    BlobOption,
    KeyQuotaOption,
    KeyRateOption,
    TotalQuotaOption,
    TotalRateOption,
    UploadsOption,
    admit,
    block,
    repair,
    upload_policy,
    users,
)
from dds.apps.cli.common.session import Session, command, group, with_client
from dds.apps.cli.nodes.node_refuse import refuse
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.session import ClientSession

PORT: Final = 8080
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
) -> None:
    """Serve content over HTTP until interrupted.

    The gateway is read-only unless 'dds gateway token' has created a token for its web page, or --uploads lets users
    publish under their own keys, with Blossom and IPNS. Their storage is paid from the home's wallet without asking.
    """
    policy = upload_policy(uploads, max_upload, key_quota, total_quota, key_rate, total_rate)

    async def work(client: ClientSession) -> None:
        from dds.gateway.hosting import Settings, host_gateway
        from dds.runtime.http_server import DRAIN_S
        from dds.runtime.proxies import LOOPBACK

        ports = (PORT, 0) if port is None else (port,)
        settings = Settings(host, ports, domain or (), dns, trusted_proxy or LOOPBACK, DRAIN_S, policy, denylist or ())
        async with host_gateway(client, session.open_home(), settings) as hosted:
            address = f"http://{browser_name(host)}:{hosted.port}"
            session.result({"address": address, "host": host, "port": hosted.port}, address)
            session.say(f"open this address or {address}/ipfs/CONTENTID in a browser; press Ctrl-C to stop")
            if not is_loopback(host):
                session.say("anyone who can reach this machine can read through the gateway, at this home's expense")
            if policy is not None:
                who, most = "anyone" if policy.is_open else "admitted keys", human_bytes(policy.total_bytes_max)
                session.say(f"{who} can upload at this home's expense, up to {most} in all; see: dds gateway users")
            await hosted.supervise()

    with_client(session, work)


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
