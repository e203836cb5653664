"""`dds gateway run`: serves content to browsers and IPFS tools. The server is assembled in gateway/hosting.py."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.admin.gateway_page import reader, token
from dds.apps.cli.common.session import Session, command, group, with_client
from dds.apps.cli.nodes.node_refuse import refuse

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


def app() -> typer.Typer:
    """The `gateway` group."""
    made = group("gateway", "Serve content to browsers and IPFS tools.")
    command(made)(run)
    command(made)(token)
    command(made)(reader)
    command(made)(refuse)
    return made


def run(
    session: Session,
    host: HostOption = "127.0.0.1",
    port: PortOption = None,
    domain: DomainOption = None,
    dns: DnsOption = "",
    trusted_proxy: ProxyOption = None,
) -> None:
    """Serve content over HTTP until interrupted.

    The gateway is read-only unless 'dds gateway token' has created a token for its web page.
    """

    async def work(client: ClientSession) -> None:
        import asyncio

        from dds.gateway.hosting import Settings, hosting
        from dds.runtime.http_server import DRAIN_S
        from dds.runtime.proxies import LOOPBACK

        ports = (PORT, 0) if port is None else (port,)
        settings = Settings(host, ports, domain or (), dns, trusted_proxy or LOOPBACK, DRAIN_S)
        async with hosting(client, session.open_home(), settings) as bound:
            address = f"http://{browser_name(host)}:{bound}"
            session.result({"address": address, "host": host, "port": bound}, address)
            session.say(f"open this address or {address}/ipfs/CONTENTID in a browser; press Ctrl-C to stop")
            if not is_loopback(host):
                session.say("anyone who can reach this machine can read through the gateway, at this home's expense")
            await asyncio.Event().wait()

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
