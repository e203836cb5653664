"""A put and a get between plain NATs at 20 Mbit/s: they bypass the relay, and take about as long as with open ports."""

from __future__ import annotations

import filecmp
import os
import time
from typing import Final, NamedTuple

from lab.checks import expect, health
from lab.community import found
from lab.network import Host, Lab, Link, wait_for

NODE_PORT: Final = 4001
MBIT: Final = 20
FILM_BYTES: Final = 40_000_000
RELAYED_SHARE_MAX: Final = 0.01
TIME_FACTOR_MAX: Final = 1.15


class Measured(NamedTuple):
    seconds: float  # of the cold command
    relayed_share: float  # of the bytes that the nodes at home have moved


def run(lab: Lab) -> None:
    with_ports = _put_and_get(lab, "open", forwarded=(NODE_PORT,))
    without = _put_and_get(lab, "closed", forwarded=())
    for name, each in without.items():
        lab.say(f"the {name} takes {each.seconds / with_ports[name].seconds:.2f} times as long as with open ports")
    for name, each in without.items():
        expect(each.relayed_share < RELAYED_SHARE_MAX, f"the relay to carry under {RELAYED_SHARE_MAX:.0%} of the {name}")
        expect(
            each.seconds <= TIME_FACTOR_MAX * with_ports[name].seconds, f"the {name} to take at most {TIME_FACTOR_MAX} times"
        )


def _put_and_get(lab: Lab, kind: str, forwarded: tuple[int, ...]) -> dict[str, Measured]:
    """A network of its own: a founder with open ports, and three nodes at home. A get needs three of the four."""
    founder = lab.host(f"{kind}-founder")
    founder.limit_rate(MBIT)
    homes = [lab.host(f"{kind}{number}", Link(up_mbit=MBIT, forwarded=forwarded)) for number in range(3)]
    community = found(lab, [founder, *homes])
    wait_for("the relay's nodes", lambda: health(founder)["relay"]["nodes"] == (0 if forwarded else len(homes)))
    ann = community.creator(f"{kind}-ann", Link(up_mbit=MBIT, down_mbit=MBIT, rtt_ms=40))
    (ann.directory / "film").write_bytes(os.urandom(FILM_BYTES))
    measured = {}

    def measure(*argv: object) -> str:
        carried_bytes = _carried_bytes(founder)
        moved_bytes = _moved_bytes(homes)
        began_s = time.monotonic()
        output = ann.dds(*argv)
        seconds = time.monotonic() - began_s
        moved_bytes = _moved_bytes(homes) - moved_bytes
        share = (_carried_bytes(founder) - carried_bytes) / moved_bytes
        lab.say(f"{kind}: the {argv[0]} takes {seconds:.1f} s; the homes move {moved_bytes / 1e6:.0f} MB, {share:.2%} by relay")
        measured[str(argv[0])] = Measured(seconds, share)
        return output

    content = measure("put", "film", "--class", "custom", "-k", 3, "-m", 1, "--yes")
    measure("get", content, "-o", "copy")
    expect(filecmp.cmp(ann.directory / "film", ann.directory / "copy", shallow=False), "the same film")
    for host in community.nodes:
        host.kill()
    return measured


def _carried_bytes(relay: Host) -> int:
    return int(health(relay)["relay"]["carried_bytes"])


def _moved_bytes(hosts: list[Host]) -> int:
    return sum(sum(host.traffic()) for host in hosts)
