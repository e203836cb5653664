"""Removes a UDP port mapping that iroh has made at the router. iroh's binding neither prevents one nor removes it.

upnp.py needs a library that most installations lack, so this sends the three UPnP requests itself. It talks only to the device
that has answered the search. Source: docs/spec/punching.md; UPnP Device Architecture 1.1, sections 1.3 and 3.2.
"""

from __future__ import annotations

import asyncio
import http.client
import re
import socket
from contextlib import closing, suppress
from typing import Final
from urllib.parse import urljoin, urlsplit

from dds.primitives.errors import DDSError
from dds.primitives.units import KIB
from dds.transport.nat_pmp import UDP, NatPmp, default_gateway

SSDP_ADDRESS: Final = ("239.255.255.250", 1900)
TIMEOUT_S: Final = 1.5  # for each request; a router may delay its answer to the search by 1 s
REPLY_BYTES_MAX: Final = 64 * KIB
_SEARCH: Final = (
    b'M-SEARCH * HTTP/1.1\r\nHOST: 239.255.255.250:1900\r\nMAN: "ssdp:discover"\r\nMX: 1\r\n'
    b"ST: urn:schemas-upnp-org:device:InternetGatewayDevice:1\r\n\r\n"
)
_DELETION: Final = (
    '<?xml version="1.0"?><s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/" '
    's:encodingStyle="http://schemas.xmlsoap.org/soap/encoding/"><s:Body><u:DeletePortMapping xmlns:u="{service}">'
    "<NewRemoteHost></NewRemoteHost><NewExternalPort>{port}</NewExternalPort><NewProtocol>UDP</NewProtocol>"
    "</u:DeletePortMapping></s:Body></s:Envelope>"
)


async def unmap_udp(internal_port: int, external_port: int) -> None:
    """Try both protocols, since iroh does not say which it has used. A mapping that stays expires within two hours."""
    if not await asyncio.to_thread(_unmap_by_upnp, external_port) and (gateway := default_gateway()) is not None:
        with suppress(DDSError, OSError, TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                await NatPmp(gateway).map(UDP, internal_port, 0, 0)


def _unmap_by_upnp(external_port: int) -> bool:
    with suppress(OSError, ValueError, http.client.HTTPException):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as search:
            search.settimeout(TIMEOUT_S)
            search.sendto(_SEARCH, SSDP_ADDRESS)
            answer, (router, _) = search.recvfrom(REPLY_BYTES_MAX)
        location = _first(r"(?im)^location:\s*(\S+)", answer.decode("latin-1"))
        for entry in _request(router, location).split("<service>")[1:]:
            if service := _first(r"(urn:schemas-upnp-org:service:WAN(?:IP|PPP)Connection:\d)", entry):
                control = urljoin(location, _first(r"<controlURL>([^<]*)<", entry).strip())
                headers = {"Content-Type": 'text/xml; charset="utf-8"', "SOAPAction": f'"{service}#DeletePortMapping"'}
                if _request(router, control, _DELETION.format(service=service, port=external_port), headers):
                    return True
    return False


def _first(pattern: str, text: str) -> str:
    return found[1] if (found := re.search(pattern, text)) else ""


def _request(router: str, url: str, body: str | None = None, headers: dict[str, str] | None = None) -> str:
    """Return the reply's text; nothing after an error status. The URL's host is ignored."""
    parts = urlsplit(url)
    with closing(http.client.HTTPConnection(router, parts.port, timeout=TIMEOUT_S)) as connection:
        target = parts.path + (f"?{parts.query}" if parts.query else "")
        connection.request("GET" if body is None else "POST", target, body, headers or {})
        reply = connection.getresponse()
        return reply.read(REPLY_BYTES_MAX).decode("latin-1") if reply.status == http.client.OK else ""
