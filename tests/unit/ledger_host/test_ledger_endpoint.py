"""A new ledger host hands out an address that others can dial."""

import socket
from types import SimpleNamespace

import pytest

from dds.ledger_host.endpoint import Endpoint, choose_endpoint
from dds.primitives.errors import InputError

ANY = "0.0.0.0"


def test_bound_and_advertised_address_default_to_each_other() -> None:
    assert choose_endpoint(None, 41, None) == Endpoint("127.0.0.1", 41, "127.0.0.1:41")
    assert choose_endpoint(None, 0, "ledger.example:41") == Endpoint(ANY, 41, "ledger.example:41")
    assert choose_endpoint(None, 41, "2001:db8::1") == Endpoint("::", 41, "[2001:db8::1]:41")
    assert choose_endpoint("10.0.0.1", 41, "192.0.2.1:443") == Endpoint("10.0.0.1", 41, "192.0.2.1:443")


@pytest.mark.parametrize("advertise", [ANY, f"{ANY}:41", "::", "[::]:41", "a b", "host:0", "http://host"])
def test_an_address_that_nobody_can_dial_is_refused(advertise: str) -> None:
    with pytest.raises(InputError):
        choose_endpoint(ANY, 41, advertise)


def test_a_wildcard_stands_for_an_address_of_the_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    own = [SimpleNamespace(family=socket.AF_INET, address=each) for each in ("127.0.0.1", "192.0.2.7", "10.0.0.7")]
    monkeypatch.setattr("psutil.net_if_addrs", lambda: {"eth0": own})
    monkeypatch.setattr("psutil.net_if_stats", lambda: {"eth0": SimpleNamespace(isup=True)})
    assert choose_endpoint(ANY, 41, None) == Endpoint(ANY, 41, "192.0.2.7:41")
