"""`dds gateway run`: contents for browsers and IPFS tools, served on this machine. What, and how: gateway/hosting.py."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.gateway_page import reader, token
from dds.apps.cli.session import Session, command, group, with_client

if TYPE_CHECKING:
    from dds.client.client import Client

PORT: Final = 8080
HostOption = Annotated[str, typer.Option("--host", metavar="ADDRESS", help="Where it listens; only this machine by default.")]
PortOption = Annotated[
    int | None,
    typer.Option("--port", metavar="PORT", min=0, max=65535, help=f"0 takes a free one. [default: {PORT}, or a free one]"),
]
DomainOption = Annotated[
    list[str] | None,
    typer.Option("--domain", metavar="NAME", help="A name that leads here: each content gets an address CID.ipfs.NAME."),
]
DnsOption = Annotated[
    str,
    typer.Option("--dns", metavar="RESOLVER", help="Ask it for DNSLink names: 'system', or IP[:PORT].", show_default=False),
]


def app() -> typer.Typer:
    """The `gateway` group."""
    made = group("gateway", "Open contents in a browser, and with IPFS tools.")
    command(made)(run)
    command(made)(token)
    command(made)(reader)
    return made


def run(
    session: Session, host: HostOption = "127.0.0.1", port: PortOption = None, domain: DomainOption = None, dns: DnsOption = ""
) -> None:
    """Serve contents over HTTP until it is interrupted. It only reads, until 'dds gateway token' lets its page store."""

    async def work(client: Client) -> None:
        import asyncio

        from dds.gateway.hosting import Settings, hosting

        settings = Settings(host, (PORT, 0) if port is None else (port,), domain or (), dns)
        async with hosting(client, session.open_home(), settings) as bound:
            address = f"http://{_name(host)}:{bound}"
            session.result({"address": address, "host": host, "port": bound}, address)
            session.say(f"open it in a browser, or {address}/ipfs/CONTENTID; Ctrl-C ends it")
            if not is_loopback(host):
                session.say("whoever reaches this machine can read through it; what that costs, this home pays")
            await asyncio.Event().wait()

    with_client(session, work)


def _name(host: str) -> str:
    """What a browser on this machine opens."""
    if is_loopback(host) or host in ("0.0.0.0", "::"):  # noqa: S104 - nothing is bound here
        return "localhost"
    return f"[{host}]" if ":" in host else host


def is_loopback(host: str) -> bool:
    from ipaddress import ip_address

    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
