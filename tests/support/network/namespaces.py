"""A lab host behind a router that runs miniupnpd, and a host outside."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from lab import namespace
from lab.namespace import Namespace
from lab.network import HOME_ADDRESS, HOME_GATEWAY, Lab, Link, wait_for
from tests.support.patience import HANG_S

HOME, LAN, WAN = HOME_ADDRESS, HOME_GATEWAY, "5.5.1.2"

RULES = """
table inet filter {
  chain forward {
    type filter hook forward priority 0; policy drop;
    jump miniupnpd
    ct state established,related accept
    iifname "lan" accept
  }
  chain miniupnpd { }
  chain prerouting { type nat hook prerouting priority -100; jump prerouting_miniupnpd; }
  chain postrouting { type nat hook postrouting priority 100; jump postrouting_miniupnpd; }
  chain prerouting_miniupnpd { }
  chain postrouting_miniupnpd { }
}
"""

DAEMON = """
ext_ifname=wan
listening_ip=lan
enable_natpmp={natpmp}
enable_upnp={upnp}
secure_mode=yes
uuid=00000000-0000-0000-0000-000000000001
allow 1024-65535 192.168.1.0/24 1024-65535
deny 0-65535 0.0.0.0/0 0-65535
upnp_table_name=filter
upnp_nat_table_name=filter
upnp_forward_chain=miniupnpd
upnp_nat_chain=prerouting_miniupnpd
upnp_nat_postrouting_chain=postrouting_miniupnpd
"""


@dataclass
class Home:
    parts: dict[str, Namespace]
    directory: Path
    port: int  # where the router's daemon listens once it is up
    daemon: subprocess.Popen[bytes] | None = None
    began_s: float = 0.0

    def inside(self, part: str, *argv: object) -> list[str]:
        """The command line that runs `argv` in one of the namespaces."""
        return self.parts[part].command(*argv)

    def run(self, part: str, *argv: object, stdin: str = "") -> str:
        return _run(*self.inside(part, *argv), stdin=stdin)

    def rules(self) -> str:
        """What the router passes on at this moment."""
        return self.run("router", "nft", "list", "chain", "inet", "filter", "prerouting_miniupnpd")

    def start_daemon(self) -> None:
        config, pid_file = self.directory / "miniupnpd.conf", self.directory / "miniupnpd.pid"
        with (self.directory / "miniupnpd.log").open("ab") as log:
            command = self.inside("router", "miniupnpd", "-d", "-f", config, "-P", pid_file)
            self.daemon = subprocess.Popen(command, stdout=log, stderr=log)
        wait_for("miniupnpd", lambda: f"{self.port:04X}" in self.run("router", "cat", "/proc/net/udp"), HANG_S)
        self.began_s = time.monotonic()

    @property
    def up_s(self) -> float:
        """For how long the router has been on."""
        return time.monotonic() - self.began_s

    def stop_daemon(self) -> None:
        if self.daemon is not None:
            self.daemon.terminate()
            self.daemon.wait(HANG_S)
            self.daemon = None

    def reboot_router(self) -> None:
        """It is away for a moment, and has forgotten everything."""
        self.stop_daemon()
        for chain in ("miniupnpd", "prerouting_miniupnpd", "postrouting_miniupnpd"):
            self.run("router", "nft", "flush", "chain", "inet", "filter", chain)
        self.start_daemon()


def missing() -> str:
    """Why no such home can be made here; empty if it can."""
    return namespace.missing() or ("" if shutil.which("miniupnpd") else "needs miniupnpd")


@contextmanager
def home_behind_router(directory: Path, *, natpmp: bool, upnp: bool) -> Iterator[Home]:
    with Lab(directory / "lab") as lab:
        inside = lab.host("home", Link())
        parts = {"home": inside.network, "router": inside.edge, "outside": lab.host("outside").network}
        home = Home(parts, directory, 5351 if natpmp else 1900)
        home.run("router", "nft", "-f", "-", stdin=RULES)
        config = directory / "miniupnpd.conf"
        config.write_text(DAEMON.format(natpmp="yes" if natpmp else "no", upnp="yes" if upnp else "no"))
        lab.cleanup.callback(home.stop_daemon)
        home.start_daemon()
        yield home


def _run(*argv: str, stdin: str = "") -> str:
    done = subprocess.run(argv, input=stdin, capture_output=True, text=True, timeout=HANG_S, check=False)
    assert done.returncode == 0, f"{' '.join(argv)}: {done.stderr}"
    return done.stdout
