"""Hosts with their own addresses, processes and homes, joined by a core router that has no route out.

    server N   5.5.N.2, 2a05:5:N::2 --------------------------------------------------------------- core router
    home N     192.168.1.2, 2a05:5:N:1::2 --- router 5.5.N.2: NAT, firewall, rate, loss --- delay --/

The addresses are global ones because DDS treats private ranges differently; they exist only inside the lab.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any, Final, Self, TypeVar

import psutil

from lab.namespace import LabError, Namespace

T = TypeVar("T")
R = TypeVar("R")

COMMAND_TIMEOUT_S: Final = 600.0
POLL_S: Final = 0.2
HOME_ADDRESS: Final = "192.168.1.2"
NEIGHBOUR_ADDRESS: Final = "192.168.1.3"
HOME_GATEWAY: Final = "192.168.1.1"


@dataclass(frozen=True, slots=True)
class Link:
    """A home's access link and router. A rate of 0 is unlimited; loss applies in each direction.

    The router translates IPv4 and routes IPv6. In both it silently drops what comes in unasked, except to `forwarded` ports.
    """

    up_mbit: float = 0
    down_mbit: float = 0
    rtt_ms: int = 0
    loss_percent: float = 0
    random_ports: bool = False  # each connection gets a new public port; otherwise NAT keeps the source port
    forwarded: tuple[int, ...] = ()  # TCP and UDP
    hairpin: bool = False  # the forwarded ports of the public IPv4 address also work from inside


class Lab:
    """`with Lab(directory) as lab`. Leaving it kills every process on every host."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory.resolve()
        self.hosts: dict[str, Host] = {}
        self.cleanup = ExitStack()
        self.subnets = count(1)
        self._names: dict[str, tuple[str, ...]] = {}
        self._began_s = time.monotonic()

    def __enter__(self) -> Self:
        self.directory.mkdir(parents=True, exist_ok=True)
        (self.directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        self.set_name("localhost", "127.0.0.1")
        self.core = self.router()
        return self

    def __exit__(self, *error: object) -> None:
        self.cleanup.close()

    def host(self, name: str, link: Link | None = None, *, ipv4: bool = True, ipv6: bool = False) -> Host:
        """A server with public addresses or, with `link`, a machine behind a home router. `NAME.lab` resolves to it."""
        host = self.hosts[name] = Host(self, name)
        host.connect(link, ipv4=ipv4, ipv6=ipv6)
        return host

    def neighbour(self, name: str, beside: Host) -> Host:
        """A second machine on the LAN of `beside`, with IPv4 only and no forwarded port. A home has room for one."""
        host = self.hosts[name] = Host(self, name)
        beside.edge.shell(f"""ip link add name switch up type bridge; ip addr flush dev lan scope global
            ip link add lan2 up master switch type veth peer eth0 netns {host.network.pid}; ip link set lan master switch
            ip addr add {HOME_GATEWAY}/24 dev switch
            [ ! -d /proc/sys/net/bridge ] || echo 0 | tee /proc/sys/net/bridge/bridge-nf-call-*tables""")
        host.network.shell(f"""ip link set eth0 up; ip addr add {NEIGHBOUR_ADDRESS}/24 dev eth0
            ip route add default via {HOME_GATEWAY}""")
        beside.share_lan()
        return host

    def namespace(self, network: Namespace | None = None) -> Namespace:
        made = Namespace(network)
        self.cleanup.callback(made.close)
        return made

    def router(self) -> Namespace:
        made = self.namespace()
        made.shell("""cd /proc/sys/net; echo 1 > ipv4/ip_forward; echo 1 > ipv6/conf/all/forwarding
            echo 0 > ipv6/conf/default/accept_dad; echo 4096 > unix/max_dgram_qlen""")
        return made

    def set_name(self, name: str, *addresses: str) -> None:
        """Make a host name resolve to these addresses on every host."""
        self._names[name] = addresses
        lines = [f"{address} {each}\n" for each, found in list(self._names.items()) for address in found if address]
        (self.directory / "hosts").write_text("".join(lines))

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - self._began_s:6.1f} s  {text}", flush=True)


class Host:
    """One machine. Commands run in `directory`, which is also their $HOME."""

    def __init__(self, lab: Lab, name: str) -> None:
        self.name, self.dns_name = name, f"{name}.lab"
        self.directory = lab.directory / name
        self.directory.mkdir()
        self.home = self.directory / ".dds"
        self.env = {
            "HOME": str(self.directory),
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "LANG": "C.UTF-8",
        }
        self._lab = lab
        self._started: list[subprocess.Popen[bytes]] = []
        self.network = lab.namespace()
        lab.cleanup.callback(self.kill)
        self._boot()

    def connect(self, link: Link | None, *, ipv4: bool, ipv6: bool) -> None:
        """Give it a line of its own. A neighbour has none: cut, limit or renumber the host beside it."""
        lab, subnet = self._lab, next(self._lab.subnets)
        self._link, self._ipv4, self._ipv6 = link, ipv4, ipv6
        self._port = f"port{subnet}"  # its interface on the core router
        self._lan = "lan"  # the router's interface that has the gateway's addresses
        self.edge = self.network if link is None else lab.router()  # holds the public address, on `wan`
        if link is not None and link.rtt_ms:
            self._connect_delayed(link.rtt_ms)
        else:
            lab.core.shell(f"ip link add {self._port} up type veth peer wan netns {self.edge.pid}")
        if link is not None:
            self._connect_home(link)
        self._assign(subnet)

    def share_lan(self) -> None:
        self._lan = "switch"
        if self._ipv6:
            self.edge.shell(f"ip addr add {self.address6[:-1]}1/64 nodad dev switch")
        self.network.shell("ip neighbour flush all")

    # ---- commands

    def command(self, *argv: object, env: Mapping[str, str] | None = None) -> list[str]:
        """The command line that runs `argv` on this host."""
        variables = [f"{key}={value}" for key, value in {**self.env, **(env or {})}.items()]
        return self._system.command("env", "-i", "-C", self.directory, *variables, *argv)

    def run(
        self, *argv: object, check: bool = True, stdin: str = "", timeout_s: float = COMMAND_TIMEOUT_S
    ) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(self.command(*argv), input=stdin, capture_output=True, text=True, timeout=timeout_s, check=False)
        if check and done.returncode:
            raise LabError(f"{self.name}: {' '.join(map(str, argv))}: status {done.returncode}\n{done.stdout}{done.stderr}")
        return done

    def dds(self, *argv: object, timeout_s: float = COMMAND_TIMEOUT_S) -> str:
        """Standard output of a `dds` command that must succeed."""
        return self.run("dds", *argv, timeout_s=timeout_s).stdout.strip()

    def json(self, *argv: object, timeout_s: float = COMMAND_TIMEOUT_S) -> Any:
        return json.loads(self.dds(*argv, "--json", timeout_s=timeout_s))

    def start(self, *argv: object, log: str = "output.log") -> subprocess.Popen[bytes]:
        """Run a command in the background; its output is appended to `log` in `directory`."""
        with (self.directory / log).open("ab") as output:
            self._started.append(subprocess.Popen(self.command(*argv), stdin=subprocess.DEVNULL, stdout=output, stderr=output))
        return self._started[-1]

    def stop(self, process: subprocess.Popen[bytes], signal: int = 15) -> int:
        """Signal a command from `start` and wait for its exit status."""
        with suppress(psutil.NoSuchProcess):
            for child in psutil.Process(process.pid).children() if process.poll() is None else ():
                child.send_signal(signal)  # nsenter does not forward signals
        return process.wait(COMMAND_TIMEOUT_S)

    # ---- faults

    def cut(self) -> None:
        """Drop every packet from and to this host, without notifying either end."""
        self._drop("cut", "", True)

    def reconnect(self) -> None:
        self._drop("cut", "", False)

    def block_udp(self, blocked: bool = True) -> None:
        self._drop("noudp", "meta l4proto udp", blocked)

    def limit_rate(self, mbit: float, device: str = "wan") -> None:
        """Limit what leaves through this device: by default the uplink."""
        self.edge.shell(f"tc qdisc add dev {device} root tbf rate {mbit}mbit burst {max(16, int(mbit))}k latency 200ms")

    def kill(self) -> None:
        """Kill every process on this host. Its kernel still refuses connections; `power_on` makes it usable again."""
        self._system.close()
        while self._started:
            self._started.pop().wait(COMMAND_TIMEOUT_S)

    def power_off(self) -> None:
        self.cut()
        self.kill()

    def power_on(self) -> None:
        """Start again with the same disk and address, and no process running."""
        self.kill()
        self._boot()
        self.reconnect()

    def renumber(self) -> None:
        """Move to new public addresses; `dns_name` follows. Behind a router, only an IPv6 host can see the change."""
        self._assign(next(self._lab.subnets))
        self._lab.core.shell(f"ip neighbour flush dev {self._port}")  # or a router would go on serving its old connections

    def traffic(self) -> tuple[int, int]:
        """Bytes that crossed the link so far, (up, down), with headers and without dropped packets."""
        return _received(self._lab.core, self._port), _received(self.network, "wan" if self.edge is self.network else "eth0")

    # ---- wiring

    def _boot(self) -> None:
        self._system = Namespace(self.network)
        self._system.shell(f"for file in hosts resolv.conf; do mount --bind '{self._lab.directory}'/$file /etc/$file; done")

    def _assign(self, subnet: int) -> None:
        self.address = f"5.5.{subnet}.2" if self._ipv4 else ""
        self.address6 = f"2a05:5:{subnet}::2" if self._ipv6 else ""
        self.edge.shell("ip link set wan up; ip addr flush dev wan scope global")
        for address, prefix in ((self.address, "24"), (self.address6, "64 nodad")):
            if address:
                gateway = address[:-1] + "1"
                self._lab.core.shell(f"ip addr add {gateway}/{prefix} dev {self._port}")
                self.edge.shell(f"ip addr add {address}/{prefix} dev wan; ip route replace default via {gateway} congctl cubic")
        if self._link is not None:
            if self._ipv6:
                self._delegate(subnet)
            self.edge.shell(_home_router(self._link, self.address))
        self._lab.set_name(self.dns_name, self.address, self.address6)

    def _delegate(self, subnet: int) -> None:
        """Route an IPv6 prefix to the LAN, in place of the one before."""
        prefix = f"2a05:5:{subnet}:1::"
        self._lab.core.shell(f"ip route add {prefix}/64 via {self.address6}")
        self.address6 = f"{prefix}2"
        self.edge.shell(f"ip -6 addr flush dev {self._lan} scope global; ip addr add {prefix}1/64 nodad dev {self._lan}")
        self.network.shell(f"""ip -6 addr flush dev eth0 scope global; ip addr add {self.address6}/64 nodad dev eth0
            ip route replace default via {prefix}1 congctl cubic""")

    def _connect_delayed(self, rtt_ms: int) -> None:
        """Delay frames in user space between two tap devices: not every kernel has netem."""
        lab = self._lab
        hub = lab.cleanup.enter_context(tempfile.TemporaryDirectory(prefix="dds-lab-"))  # socket paths must be short
        for network, tap, program in (
            (self.edge, "wan", f"vde_switch --hub --tap wan --sock {hub}/hub"),
            (lab.core, self._port, f"wirefilter -v {hub}/hub:tap://{self._port} -d {rtt_ms / 2}"),
        ):
            lab.namespace(network).shell(f"""ip tuntap add {tap} mode tap; ip link set {tap} txqueuelen 10000 up
                (sleep infinity | nice -n -10 {program}) </dev/null >/dev/null 2>&1 &
                until [ -S {hub}/hub/ctl ] && ip link show {tap} | grep -q LOWER_UP; do sleep 0.02; done""")

    def _connect_home(self, link: Link) -> None:
        self.edge.shell(f"ip link add lan up type veth peer eth0 netns {self.network.pid}")
        self.network.shell("ip link set eth0 gso_max_segs 1 up")
        if self._ipv4:
            self.edge.shell(f"ip addr add {HOME_GATEWAY}/24 dev lan")
            self.network.shell(f"ip addr add {HOME_ADDRESS}/24 dev eth0; ip route add default via {HOME_GATEWAY} congctl cubic")
        for device, mbit in (("wan", link.up_mbit), ("lan", link.down_mbit)):
            if mbit:
                self.limit_rate(mbit, device)
        if link.loss_percent:
            self.edge.shell(_forward_filter("loss", f"numgen random mod 10000 lt {round(link.loss_percent * 100)} drop;"))

    def _drop(self, name: str, match: str, is_on: bool) -> None:
        rules = "".join(f'{side} "{self._port}" {match} drop;' for side in ("iifname", "oifname"))
        self._lab.core.shell(_forward_filter(f"{name}_{self._port}", rules if is_on else ""))


def _home_router(link: Link, public: str) -> str:
    """The rules of a router whose IPv4 address is `public`, if it has one. A port that a daemon maps passes too."""
    ports = f"meta l4proto {{ tcp, udp }} th dport {{ {', '.join(map(str, link.forwarded))} }}"
    side = "" if link.hairpin else 'iifname "wan"'
    forward = f"{side} ip daddr {public} {ports} dnat ip to {HOME_ADDRESS};" if link.forwarded and public else ""
    answers = "ct state established,related accept;"
    return f"""nft 'table inet home; delete table inet home; table inet home {{
        chain arriving {{ type nat hook prerouting priority -100; {forward} }}
        chain leaving {{ type nat hook postrouting priority 100;
            meta nfproto ipv4 oifname "wan" masquerade {"fully-random" if link.random_ports else ""};
            ip saddr {HOME_GATEWAY}/24 ct status dnat masquerade; }}
        chain input {{ type filter hook input priority 0; {answers} meta l4proto icmpv6 accept; iifname "wan" drop;
            {f"ip daddr {public} drop;" if public else ""} }}
        chain forward {{ type filter hook forward priority 0; {answers} ct status dnat accept;
            {f"meta nfproto ipv6 {ports} accept;" if link.forwarded else ""} iifname "wan" drop; }}
    }}'"""


def _forward_filter(table: str, rules: str) -> str:
    chain = f"chain forward {{ type filter hook forward priority 0; {rules} }}"
    return f"nft 'table inet {table}; delete table inet {table}; table inet {table} {{ {chain}; }}'"


def _received(network: Namespace, device: str) -> int:
    rows = [line.split() for line in Path(f"/proc/{network.pid}/net/dev").read_text().splitlines()]
    return next(int(row[1]) for row in rows if row[0] == f"{device}:")


def wait_for(what: str, condition: Callable[[], T], timeout_s: float = COMMAND_TIMEOUT_S, poll_s: float = POLL_S) -> T:
    """Poll until `condition` returns something true, and return that."""
    deadline_s = time.monotonic() + timeout_s
    while not (found := condition()):
        if time.monotonic() > deadline_s:
            raise LabError(f"timed out after {timeout_s:g} s waiting for {what}")
        time.sleep(poll_s)
    return found


def in_parallel(work: Callable[[T], R], items: Iterable[T], at_once: int = 4) -> list[R]:
    pool = ThreadPoolExecutor(at_once)
    try:
        return list(pool.map(work, items))
    finally:
        pool.shutdown(wait=False, cancel_futures=True)  # after a failure, closing the lab ends the rest
