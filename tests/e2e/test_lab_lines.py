"""The lab's routers behave like those of homes; otherwise its stories would show nothing."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.namespace import missing
from lab.network import HOME_ADDRESS, Host, Lab, Link, wait_for
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e

OPEN, CLOSED, SOURCE = 4001, 4002, 5000
SERVE = f"""
import select, socket
listeners = [socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True) for port in ({OPEN}, {CLOSED})]
open("listening", "w")
while True:
    line, caller = select.select(listeners, [], [])[0][0].accept()
    line.sendall(f"{{caller[0].removeprefix('::ffff:')}} {{caller[1]}}".encode())
    line.close()
"""
DIAL = """
import socket, sys
host, port, source, timeout_s = sys.argv[1:]
try:
    print(socket.create_connection((host, port), float(timeout_s), ("", int(source))).recv(100).decode())
except TimeoutError:
    print("dropped")
"""


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    if reason := missing():
        pytest.skip(reason)
    with Lab(tmp_path) as made:
        yield made


def serving(host: Host) -> Host:
    host.start("python", "-S", "-c", SERVE)
    wait_for("the server", (host.directory / "listening").exists, HANG_S)
    return host


def seen_as(caller: Host, address: str, source: int = 0) -> list[str]:
    return caller.run("python", "-S", "-c", DIAL, address, OPEN, source, HANG_S).stdout.split()


def is_dropped(caller: Host, address: str, port: int = OPEN) -> bool:
    return caller.run("python", "-S", "-c", DIAL, address, port, 0, 0.3).stdout.strip() == "dropped"


def test_nat_keeps_or_changes_ports_and_a_line_can_get_new_addresses(lab: Lab) -> None:
    server = serving(lab.host("server", ipv6=True))
    plain, random = lab.host("plain", Link(), ipv6=True), lab.host("random", Link(random_ports=True))
    assert seen_as(plain, server.address, SOURCE) == [plain.address, str(SOURCE)]
    assert any(seen_as(random, server.address, port)[1] != str(port) for port in (SOURCE, SOURCE + 1))
    before = plain.address, plain.address6
    plain.renumber()
    assert seen_as(plain, server.address)[0] == plain.address not in before
    assert seen_as(plain, server.address6)[0] == plain.address6 not in before


@pytest.mark.parametrize("hairpin", [False, True])
def test_only_forwarded_ports_are_open_and_from_inside_only_with_hairpin(lab: Lab, hairpin: bool) -> None:
    outside, home = (
        lab.host("outside", ipv6=True),
        serving(lab.host("home", Link(forwarded=(OPEN,), hairpin=hairpin), ipv6=True)),
    )
    neighbour = lab.neighbour("neighbour", home)
    for _ in range(2):
        for address, caller in ((home.address, outside.address), (home.address6, outside.address6)):
            assert seen_as(outside, address)[0] == caller
            assert is_dropped(outside, address, CLOSED)
        assert seen_as(neighbour, HOME_ADDRESS) != ["dropped"]
        for inside in (home, neighbour):
            assert seen_as(inside, home.address) != ["dropped"] if hairpin else is_dropped(inside, home.address)
        home.renumber()


def test_an_ipv6_only_home_has_no_route_to_ipv4(lab: Lab) -> None:
    server, six = serving(lab.host("server", ipv6=True)), serving(lab.host("six", Link(), ipv4=False, ipv6=True))
    assert seen_as(six, server.address6)[0] == six.address6
    assert is_dropped(server, six.address6)
    assert "unreachable" in six.run("python", "-S", "-c", DIAL, server.address, OPEN, 0, HANG_S, check=False).stderr
