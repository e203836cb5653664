"""Checks a home's public servers as a visitor reaches them: the DNS record, the port, the certificate, the proxy and the page.

Each answer through the proxy is compared with the server's own, so a record that points to another server shows.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPMessage
from typing import Final, NamedTuple

import dns.exception

from dds.apps.cli.admin.doctor_sizes import check_sizes
from dds.client.discovery.domains import SYSTEM
from dds.client.named_links import find_address
from dds.gateway.certificates import ORIGIN_HEADER
from dds.gateway.configured import settings_of
from dds.gateway.dnslink import DnsLinks
from dds.gateway.errors import Refusal
from dds.gateway.names import RECORD_ENDING, Names
from dds.primitives.errors import DDSError
from dds.primitives.ipns_names import is_dns_name
from dds.primitives.text import printable
from dds.protocol.verdict import Check, Grade
from dds.runtime.service_control import proxy_log_command, service_command
from dds.runtime.services import Service, gateway_node, gateway_service, node_service, s3_service
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import Home
from dds.storage.homes.server_config import GatewayConfig, S3Config, ServerConfig, gateway_config, s3_config

CONNECT_S: Final = 5.0
ANSWER_S: Final = 45.0  # the first handshake for a name waits for its certificate
BODY_BYTES_MAX: Final = 300
ADDRESSES_MAX: Final = 4  # of one name
EMPTY_CID: Final = "bafkqaaa"
PROXY_HINT: Final = "install this home's Caddyfile and reload Caddy; it logs why a certificate is missing"


class _Reply(NamedTuple):
    status: int
    headers: HTTPMessage
    text: str  # the start of the body
    valid_until: str  # of the certificate


class _Broken(Exception):
    """Ends the checks of one name."""

    def __init__(self, step: str, found: str, todo: str, grade: Grade = "fail") -> None:
        self.check = Check(step, grade, printable(found), todo)


def examine_servers(home: Home, sites: Sequence[str]) -> Iterator[Check]:
    """`sites`: domains and addresses to check besides those in names/."""
    try:
        gateway = gateway_config(home)
        if gateway is not None:
            settings_of(gateway, home)
            yield from check_sizes(gateway, "gateway.toml")
            yield from _until_broken(_gateway(home, gateway, sites))
        elif sites:
            yield Check("gateway", "fail", "this home has no gateway.toml", "set it up: dds gateway setup DOMAIN")
        if (s3 := s3_config(home)) is not None:
            yield from _until_broken(_s3(home, s3, gateway.dns if gateway else ""))
    except DDSError as error:
        yield Check("config", "fail", error.message, error.hint or "")


def _until_broken(checks: Iterator[Check]) -> Iterator[Check]:
    try:
        yield from checks
    except _Broken as broken:
        yield broken.check


def _gateway(home: Home, config: GatewayConfig, sites: Sequence[str]) -> Iterator[Check]:
    if not config.port:
        return  # it takes another at each start
    yield _running(config, _gateway_runner(home), "gateway", "/healthz")
    for domain in config.domain:
        yield from _until_broken(_domain(home, config, domain.lower().strip(".")))
    named = [each.name for each in home.names_dir.glob("*") if is_dns_name(each.name) and each.suffix != RECORD_ENDING]
    for site in dict.fromkeys([*sites, *sorted(set(named) - set(config.domain))]):
        yield from _until_broken(_site(home, config, site))


def _s3(home: Home, config: S3Config, resolver: str) -> Iterator[Check]:
    if not config.port:
        return
    yield _running(config, s3_service(home, ()), "s3", "/_health")
    for domain in config.domain:
        yield from _until_broken(_visit(config, resolver, domain, "/_health", "Content-Type"))
        for bucket in config.bucket:
            yield from _until_broken(_visit(config, resolver, f"{bucket}.{domain}", "/", "Content-Type"))


def _gateway_runner(home: Home) -> Service:
    return gateway_service(home) if gateway_node(home) is None else node_service(home)


def _running(config: ServerConfig, service: Service, server: str, path: str) -> Check:
    try:
        reply = _ask_server(config, config.local_address, path)
    except _Broken as broken:
        raise _Broken(server, broken.check.found, f"start it: {service_command('start', service)}") from None
    if reply.status != HTTPStatus.OK:
        todo = "see its log, and check that no other program has the port"
        return Check(server, "fail", f"{config.local_address} answers {path} with status {reply.status}", todo)
    return Check(server, "ok", f"running at {config.local_address}")


def _domain(home: Home, config: GatewayConfig, domain: str) -> Iterator[Check]:
    yield from _visit(config, config.dns, domain, f"/tls-check?domain={domain}", "ETag")
    addresses = _addresses(config.dns, domain)
    url = config.public_url(domain)
    told = _ask_proxy(config, addresses[0], domain, f"/tls-check?domain={domain}").headers
    if (seen := told.get(ORIGIN_HEADER, url)) != url:
        todo = "the proxy must pass on Host and set X-Forwarded-Proto, and its address must be in trusted_proxy"
        raise _Broken("https", f"the gateway takes {url} for {seen}, so its links are wrong", todo)
    for kind in "ipfs", "ipns":
        if not set(_addresses(config.dns, f"*.{kind}.{domain}")) & set(addresses):
            yield Check("dns", "warn", f"*.{kind}.{domain} and {domain} have different addresses", "point both to this machine")
    if _link(home, config, domain):
        todo = f"give the gateway another name: dds gateway setup gateway.{domain}"
        raise _Broken(
            "site", f"{domain} has a DNSLink, but shows the gateway's page because it is the gateway's name", todo, "warn"
        )


def _site(home: Home, config: GatewayConfig, site: str) -> Iterator[Check]:
    if (address := find_address(site) if "k51" in site else "") and config.domain:
        host = f"{address}.ipns.{config.domain[0]}"
    else:
        host = site.lower().rpartition("://")[2].partition("/")[0].partition(":")[0].rstrip(".")
        if not is_dns_name(host):
            raise _Broken("site", f"not a site: {site[:80]!r}", "give its domain or its /ipns/ address")
        if not _link(home, config, host):
            todo = f"add a TXT record for _dnslink.{host}: dnslink=/ipns/ADDRESS"
            raise _Broken("dns", f"{host} has no DNSLink", todo if config.dns else 'set dns = "system" in gateway.toml')
    page = _ask_server(config, host, "/")
    if page.status >= HTTPStatus.BAD_REQUEST:
        todo = "if another member publishes it, add them, and reload the gateway: dds gateway setup --publisher ACCOUNT"
        raise _Broken("site", f"the gateway answers {host} with status {page.status}: {page.text}", todo)
    if page.status == HTTPStatus.OK and "X-Ipfs-Path" not in page.headers:
        reload = service_command("reload", _gateway_runner(home))
        todo = f"a site cannot have the gateway's name; if it has another, reload the gateway: {reload}"
        raise _Broken("site", f"{host} shows the gateway's own page", todo)
    yield from _visit(config, config.dns, host, "/", "X-Ipfs-Roots")
    yield Check("site", "ok", f"{config.public_url(host)}/ shows the site")


def _link(home: Home, config: GatewayConfig, name: str) -> bool:
    try:
        return asyncio.run(Names(home.names_dir, DnsLinks(config.dns).find if config.dns else None).link(name)) is not None
    except Refusal as refusal:
        raise _Broken("dns", refusal.message, "check the key dns in gateway.toml") from None


def _visit(config: ServerConfig, resolver: str, host: str, path: str, header: str) -> Iterator[Check]:
    """Each address of `host` must answer with the server's own status and `header`."""
    addresses = _addresses(resolver, host)
    yield Check("dns", "ok", f"{host} is at {', '.join(addresses)}")
    own = _ask_server(config, host, path)
    for address in addresses:
        reply = _ask_proxy(config, address, host, path)
        if (reply.status, reply.headers[header]) != (own.status, own.headers[header]):
            todo = f"check that this is this machine's address, and that its proxy forwards to {config.local_address}"
            raise _Broken("https", f"at {address}, something else answers for {host}, with status {reply.status}", todo)
    yield Check("https", "ok", f"{config.public_url(host)} leads here; its certificate is valid until {reply.valid_until}")


def _addresses(resolver: str, name: str) -> list[str]:
    """IPv4 first. `name` may be a wildcard."""
    asked = name.replace("*", EMPTY_CID)
    found: list[str] = []
    with suppress(OSError, UnicodeError, dns.exception.DNSException):
        if resolver in ("", SYSTEM):
            found = [str(each[4][0]) for each in socket.getaddrinfo(asked, None, type=socket.SOCK_STREAM)]
        else:
            found = asyncio.run(DnsLinks(resolver).addresses(asked))
    if not found:
        raise _Broken("dns", f"{name} has no address", f"add an A or AAAA record for {name} with this machine's public address")
    return sorted(set(found), key=lambda each: (":" in each, each))[:ADDRESSES_MAX]


def _ask_server(config: ServerConfig, host: str, path: str) -> _Reply:
    try:
        with socket.create_connection(parse_host_port(config.local_address), CONNECT_S) as connection:
            return _get(connection, host, path)
    except (OSError, HTTPException) as error:
        server = "s3" if isinstance(config, S3Config) else "gateway"
        raise _Broken(server, f"no answer at {config.local_address}: {error}", "see its log") from None


def _ask_proxy(config: ServerConfig, address: str, host: str, path: str) -> _Reply:
    try:
        with socket.create_connection((address, config.https_port), CONNECT_S) as connection:
            connection.settimeout(ANSWER_S)
            with ssl.create_default_context().wrap_socket(connection, server_hostname=host) as secured:
                end_s = ssl.cert_time_to_seconds(str((secured.getpeercert() or {})["notAfter"]))
                authority = config.public_url(host).removeprefix("https://")
                return _get(secured, authority, path, time.strftime("%Y-%m-%d", time.gmtime(end_s)))
    except ssl.SSLCertVerificationError as error:
        todo = f"{PROXY_HINT}: {proxy_log_command()}. For a private CA, set SSL_CERT_FILE"
        raise _Broken("https", f"the certificate of {host} at {address} is invalid: {error.verify_message}", todo) from None
    except ssl.SSLError:
        raise _Broken("https", f"{address} has no certificate for {host}", f"{PROXY_HINT}: {proxy_log_command()}") from None
    except (OSError, HTTPException) as error:
        todo = "start the proxy, open the port, and check the address; some routers forward only connections from outside"
        raise _Broken("https", f"{host} does not answer at {address}, port {config.https_port}: {error}", todo) from None


def _get(connection: socket.socket, host: str, path: str, valid_until: str = "") -> _Reply:
    connection.settimeout(ANSWER_S)
    with closing(HTTPConnection(host)) as http:
        http.sock = connection
        http.request("GET", path, headers={"Host": host})
        with http.getresponse() as reply:
            text = reply.read(BODY_BYTES_MAX).decode(errors="replace").partition("\n")[0]
            return _Reply(reply.status, reply.headers, text, valid_until)
