"""Replicated ledgers on lab hosts, set up with the commands of docs/manual/engines.md."""

from __future__ import annotations

import json
import shutil
from collections.abc import Sequence
from typing import Any, Final

from dds.engines.programs import require_program
from lab.network import Host, Lab, in_parallel, wait_for
from lab.upgrading import install_present, install_release

PORT: Final = 4100
SUPPLY_TOKENS: Final = 1_000_000
SYNC_TIMEOUT_S: Final = 240.0


def replicated(hosts: Sequence[Host], network: str, engine: str = "nats", *options: str) -> None:
    """Run a ledger on `hosts` and connect their homes to it. The first one's identity has all tokens.

    After `power_on`, `dds service start` or `dds ledger run` brings a host back. `options` go to `dds ledger init`.
    """
    first, *others = hosts
    peers = [f"--peer={address}" for address in in_parallel(lambda host: prepare(host, engine), others)]
    install(first, engine)
    first.dds("wallet", "new")
    ledger = "--network", network, "--engine", engine, "--fund", f"identity={SUPPLY_TOKENS}"
    ticket = first.dds("ledger", "init", *ledger, "--advertise", f"{first.dns_name}:{PORT}", *peers, *options)
    in_parallel(lambda host: host.dds("ledger", "join", ticket), others)
    for host in hosts:
        host.start("dds", "ledger", "run")
    wait_in_sync(first)


def prepare(host: Host, engine: str) -> str:
    install(host, engine)
    return host.dds("ledger", "prepare", "--advertise", f"{host.address or host.dns_name}:{PORT}")


def install(host: Host, engine: str) -> None:
    program = require_program(engine)
    assert program is not None
    host.env["PATH"] += f":{program.absolute().parent}"


def status(host: Host) -> dict[str, Any]:
    """Empty if no ledger host answers."""
    return dict(json.loads(host.run("dds", "ledger", "status", "--json", check=False).stdout or "{}"))


def states(host: Host) -> list[str]:
    return [row["state"] for row in status(host).get("hosts", ())]


def wait_in_sync(observer: Host) -> None:
    wait_for("all ledger hosts to be in sync", lambda: set(states(observer)) == {"ok"}, SYNC_TIMEOUT_S)


class Payer:
    """A client on its own host that counts its payments, to show that none is lost or made twice."""

    def __init__(self, lab: Lab, founder: Host, source: str = "") -> None:
        """`source`: that of an earlier release, for the payer to run."""
        self.host, self.payments = lab.host("payer"), 0
        self.host.env |= {"PYTHONPATH": source} if source else {}
        account = self.host.json("wallet", "new")["account_checked"]
        self.host.dds("wallet", "new", "--wallet", "savings")
        shutil.copy(founder.home / "config.toml", self.host.home)
        founder.dds("wallet", "send", account, 10_000, "--yes")
        self.pay()
        self._unit = self._saved()

    def pay(self) -> None:
        self.host.dds("wallet", "send", "savings", 1, "--yes")
        self.payments += 1

    def check(self) -> None:
        assert self._saved() == self.payments * self._unit
        assert self.host.json("ledger", "verify")["holds"]

    def _saved(self) -> int:
        return int(self.host.json("wallet", "show", "--wallet", "savings")["total"])


def failures(lab: Lab, engine: str, count: int) -> None:
    """Each host in turn loses power; then the first is cut off while it runs; then all lose power at once."""
    hosts = [lab.host(f"ledger{number}") for number in range(count)]
    replicated(hosts, "village", engine)
    payer = Payer(lab, hosts[0])
    lab.say(f"{count} hosts on {engine} are in sync")
    for place, host in enumerate(hosts):
        host.power_off()
        payer.pay()
        lab.say(f"paid while {host.name} is off")
        assert states(payer.host)[place] == "unreachable"
        host.power_on()
        host.start("dds", "ledger", "run")
        wait_in_sync(payer.host)
        lab.say(f"{host.name} is back")
    rules = "".join(f"tcp {side} {PORT + 1} drop;" for side in ("sport", "dport"))
    hosts[0].edge.shell(f"nft 'table inet split {{ chain input {{ type filter hook input priority 0; {rules} }}; }}'")
    for _ in range(3):
        payer.pay()
    assert states(payer.host)[0] == "behind"
    lab.say("paid while the first host answers clients but has no quorum")
    hosts[0].edge.shell("nft delete table inet split")
    in_parallel(Host.power_on, hosts)
    in_parallel(lambda host: host.dds("service", "start"), hosts)
    wait_in_sync(payer.host)
    payer.pay()
    payer.check()
    lab.say(f"after a power failure everywhere, each of {payer.payments} payments was made once")


def conversion(lab: Lab, engine: str, count: int, release: str) -> None:
    """The first host misses a block that only the earlier release can apply, so it must fetch the converted state."""
    first, *others = hosts = [lab.host(f"ledger{number}") for number in range(count)]
    install_release(lab, release)
    replicated(hosts, "village", engine)
    payer = Payer(lab, first, first.env["PYTHONPATH"])
    lab.say(f"{count} hosts of {release} on {engine} are in sync")

    def upgrade(host: Host) -> None:
        host.power_on()
        install_present(host)
        host.start("dds", "ledger", "run", log="upgraded.log")

    first.kill()
    payer.pay()
    upgrade(first)
    wait_for("the first host to say why it waits", lambda: "made by an earlier release" in _log_of(first), SYNC_TIMEOUT_S)
    payer.pay()
    lab.say("the first host cannot follow the old ones, and says so")
    for host in others:
        host.dds("service", "stop")
        upgrade(host)
    install_present(payer.host)
    wait_for("the conversion", lambda: status(payer.host).get("first_height", 0) > 1, SYNC_TIMEOUT_S)
    wait_for("the first host to fetch the state", (first.home / "ledger/replaced.sqlite").exists, SYNC_TIMEOUT_S)
    payer.pay()
    wait_in_sync(payer.host)
    others[0].power_off()
    payer.pay()
    payer.check()
    lab.say(f"the quorum includes the first host again; each of {payer.payments} payments was made once")


def _log_of(host: Host) -> str:
    return "".join(path.read_text() for path in (host.directory / "upgraded.log", host.home / "ledger/ledger.log"))


def pruning(lab: Lab, engine: str, count: int) -> None:
    """After pruning a host returns, a new one joins, and one is rebuilt. The quorum then depends on them."""
    hosts = [lab.host(f"ledger{number}") for number in range(count)]
    replicated(hosts, "village", engine, "--keep", "1 min")
    first, second, *_ = hosts
    payer = Payer(lab, first)
    first.kill()
    payer.pay()
    missed = status(payer.host)["height"]

    def is_pruned() -> bool:
        payer.pay()
        return bool(status(payer.host)["first_height"] > missed + 2)

    wait_for("old blocks to be pruned", is_pruned)
    lab.say(f"block {missed}, which the first host lacks, is pruned")
    first.power_on()
    first.dds("service", "start")
    payer.pay()
    wait_in_sync(payer.host)
    assert (first.home / "ledger/replaced.sqlite").exists()
    lab.say("the first host has fetched the state")

    new = lab.host("newcomer")
    ticket = second.dds("ledger", "invite", "--peer", prepare(new, engine))
    for host in (*hosts, new):
        host.dds("ledger", "join", ticket)
        host.dds("service", "stop")
        payer.pay()
        host.dds("service", "start")
        wait_in_sync(new if host is new else payer.host)
    lab.say("a new host has joined")
    second.power_off()
    payer.pay()
    lab.say("paid while the second host is off")

    backup = shutil.move(second.home / "ledger/ledger.key", second.directory)
    shutil.rmtree(second.home)
    (second.home / "ledger").mkdir(parents=True)
    shutil.move(backup, second.home / "ledger")
    second.power_on()
    prepare(second, engine)
    second.dds("ledger", "join", first.dds("ledger", "invite"))
    second.dds("service", "start")
    wait_in_sync(new)
    first.power_off()
    payer.pay()
    payer.check()
    lab.say(f"the second host is rebuilt from its key; each of {payer.payments} payments was made once")
