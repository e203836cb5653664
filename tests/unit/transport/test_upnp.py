"""Routers that do not do just what they are asked: the real miniupnpc against a gateway of ours on the loopback."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from dds.primitives.errors import UnavailableError
from dds.transport.upnp import DESCRIPTION, OTHER_PORTS, Upnp

pytest.importorskip("miniupnpc")

SERVICE = "urn:schemas-upnp-org:service:WANIPConnection:1"
ROOT = f"""<?xml version="1.0"?><root xmlns="urn:schemas-upnp-org:device-1-0"><device>
<deviceType>urn:schemas-upnp-org:device:InternetGatewayDevice:1</deviceType><deviceList><device>
<deviceType>urn:schemas-upnp-org:device:WANDevice:1</deviceType><serviceList><service>
<serviceType>urn:schemas-upnp-org:service:WANCommonInterfaceConfig:1</serviceType><controlURL>/common</controlURL>
</service></serviceList><deviceList><device><deviceType>urn:schemas-upnp-org:device:WANConnectionDevice:1</deviceType>
<serviceList><service><serviceType>{SERVICE}</serviceType><controlURL>/control</controlURL><SCPDURL>/x</SCPDURL></service>
</serviceList></device></deviceList></device></deviceList></device></root>"""
STRANGER = "192.168.1.77"
Entry = tuple[str, int, int]  # client, its port, lease


class Gateway(ThreadingHTTPServer):
    """Keeps mappings as a router does, `permanent_only` ones without leases."""

    def __init__(self, *, permanent_only: bool) -> None:
        super().__init__(("127.0.0.1", 0), Answers)
        self.permanent_only = permanent_only
        self.entries: dict[tuple[str, int], Entry] = {}

    def answer(self, action: str, said: dict[str, str]) -> dict[str, object] | int:
        """The fields of the answer, or an error's number."""
        key = (said.get("NewProtocol", ""), int(said.get("NewExternalPort") or 0))
        match action:
            case "GetExternalIPAddress":
                return {"NewExternalIPAddress": "5.5.5.1"}
            case "AddPortMapping":
                entry = (said["NewInternalClient"], int(said["NewInternalPort"]), int(said["NewLeaseDuration"]))
                if self.entries.get(key, entry)[:2] != entry[:2]:
                    return 718
                if self.permanent_only and entry[2]:
                    return 725
                self.entries[key] = entry
                return {}
            case "DeletePortMapping":
                return {} if self.entries.pop(key, None) else 714
            case "GetSpecificPortMappingEntry":
                return _fields(self.entries[key]) if key in self.entries else 714
            case "GetGenericPortMappingEntry":
                index = int(said["NewPortMappingIndex"])
                if index >= len(self.entries):
                    return 713
                (protocol, port), entry = list(self.entries.items())[index]
                return {"NewRemoteHost": "", "NewExternalPort": port, "NewProtocol": protocol, **_fields(entry)}
        return 401


def _fields(entry: Entry) -> dict[str, object]:
    client, port, lease = entry
    return {
        "NewInternalPort": port,
        "NewInternalClient": client,
        "NewEnabled": 1,
        "NewPortMappingDescription": DESCRIPTION,
        "NewLeaseDuration": lease,
    }


class Answers(BaseHTTPRequestHandler):
    server: Gateway

    def do_GET(self) -> None:
        self._send(200, ROOT)

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        action = self.headers["SOAPAction"].strip('"').rpartition("#")[2]
        answer = self.server.answer(action, dict(re.findall(r"<(New\w+)>([^<]*)</", body)))
        if isinstance(answer, int):
            self._send(500, f"<s:Fault><detail><UPnPError><errorCode>{answer}</errorCode></UPnPError></detail></s:Fault>")
        else:
            fields = "".join(f"<{name}>{value}</{name}>" for name, value in answer.items())
            self._send(200, f'<u:{action}Response xmlns:u="{SERVICE}">{fields}</u:{action}Response>')

    def _send(self, status: int, text: str) -> None:
        if status == 500 or text is not ROOT:
            text = f'<?xml version="1.0"?><s:Envelope xmlns:s="urn:x"><s:Body>{text}</s:Body></s:Envelope>'
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, format: str, *args: object) -> None:
        pass


@pytest.fixture
def gateway(request: pytest.FixtureRequest) -> Iterator[Gateway]:
    with Gateway(permanent_only=getattr(request, "param", False)) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def client_of(gateway: Gateway) -> Upnp:
    return Upnp(description_url=f"http://127.0.0.1:{gateway.server_port}/root.xml")


async def test_a_port_is_mapped_for_a_time_and_given_back(gateway: Gateway) -> None:
    upnp = client_of(gateway)
    assert await upnp.external_address() == "5.5.5.1"
    assert await upnp.map("TCP", 4433, 4433, 7200) == 4433
    assert gateway.entries == {("TCP", 4433): ("127.0.0.1", 4433, 7200)}
    assert await upnp.has("TCP", 4433, 4433)
    await upnp.unmap("TCP", 4433)
    assert not await upnp.has("TCP", 4433, 4433)


@pytest.mark.parametrize("gateway", [True], indirect=True)
async def test_a_router_that_knows_no_leases_maps_for_good(gateway: Gateway) -> None:
    assert await client_of(gateway).map("UDP", 4434, 4434, 7200) == 4434
    assert gateway.entries == {("UDP", 4434): ("127.0.0.1", 4434, 0)}


async def test_a_port_that_another_machine_has_is_left_to_it(gateway: Gateway) -> None:
    theirs = gateway.entries["TCP", 4433] = (STRANGER, 4433, 0)
    port = await client_of(gateway).map("TCP", 4433, 4433, 7200)
    assert port in OTHER_PORTS
    assert gateway.entries == {("TCP", 4433): theirs, ("TCP", port): ("127.0.0.1", 4433, 7200)}


@pytest.mark.parametrize("gateway", [True], indirect=True)
async def test_what_a_killed_node_left_mapped_for_good_is_taken_up_again(gateway: Gateway) -> None:
    gateway.entries["TCP", 4433] = (STRANGER, 4433, 0)
    port = await client_of(gateway).map("TCP", 4433, 4433, 7200)
    assert await client_of(gateway).map("TCP", 4433, 4433, 7200) == port
    assert len(gateway.entries) == 2


async def test_a_refusal_of_another_kind_is_told(gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway, "answer", lambda _action, _said: 606)
    with pytest.raises(UnavailableError, match="no UPnP gateway maps a port"):
        await client_of(gateway).map("TCP", 4433, 4433, 7200)
