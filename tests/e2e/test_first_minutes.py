"""What a founder and a new member are offered at a real terminal, on a founded network."""

import io
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from random import Random
from threading import Thread
from types import SimpleNamespace

import pytest

from dds.apps.cli.admin import setup_upkeep
from dds.apps.cli.common import asking
from dds.apps.cli.common.session import Session
from dds.primitives.errors import UnavailableError
from dds.primitives.money import TOKEN
from dds.runtime import boot, service_control
from dds.runtime.ports import free_ports
from dds.runtime.services import UNIT_VARIABLE, node_service, services_of
from dds.storage.homes.home import Home
from tests.e2e.test_way_out import written
from tests.e2e.typist import ANY_QUESTION, NOTED, Machine

pytestmark = pytest.mark.e2e

ENTER = {ANY_QUESTION: b"\n"}
FILES = {"diary.txt": b"Dear diary\n", "2026/beach.jpg": Random(1).randbytes(300_000)}


@pytest.fixture
def machine(tmp_path):
    with ExitStack() as cleanup:

        def made(name):
            new = Machine(tmp_path / name)
            cleanup.callback(new.dds.attempt, "service", "stop")
            return new

        yield made


def address():
    return f"--advertise 127.0.0.1:{free_ports(1)[0]} --capacity 10GiB"


def create():
    return f"dds network create village {address()} --ledger-port {free_ports(1)[0]}"


def invitation(founder, gift):
    return founder.dds.text("network", "invite", "--gift", gift, "--yes")


def states(machine):
    return {each["name"]: each["state"] for each in machine.dds.json("setup")["safeguards"]}


def passphrase_in(shown):
    return re.search(r"Write down its passphrase: (\S+)", shown)[1]


def lose_and_follow(lost, shown, new, **words):
    """Take only what the terminal said to keep to a new machine, and type what it said to run there."""
    file = Path(re.search(r"1\. Copy (\S+) to another machine", shown)[1])
    commands = re.findall(r"^  (dds .*)", shown.rpartition("If this machine is lost")[2], re.MULTILINE)
    shutil.copy(file, new.directory)
    lost.dds.attempt("service", "stop")
    shutil.rmtree(lost.directory)
    new.words |= words
    new.type("\n".join(commands), {rb"passphrase: ": f"{passphrase_in(shown)}\n".encode()})
    return written(new.directory / "restored")


def test_a_member_who_presses_enter_gets_a_private_folder_back_after_losing_the_machine(machine):
    founder, friend, other, member = map(machine, ("founder", "friend", "other", "member"))
    founded = founder.type(create(), NOTED | ENTER)
    assert "not yet: a working key needs 3 storage nodes, and the network has 1" in founded
    other.dds.run("network", "join", invitation(founder, 200), "--node", "--yes", *address().split())
    assert "warning" not in friend.type(f"dds network join {invitation(founder, 200)} --node {address()}", NOTED | ENTER)
    assert friend.dds.json("key", "status")["is_protected"] and friend.dds.json("node", "status")["paid"]["number"] == 2
    assert states(other)["key backup"] == "missing", "a script is offered nothing"

    shown = member.type(f"dds network join {invitation(founder, 10)}", ENTER)
    assert states(member) == {"key backup": "later", "working key": "later", "automatic renewal": "done", "alerts": "missing"}
    for name, data in FILES.items():
        (path := member.directory / "photos" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
    stored = member.type("dds put --private photos")
    assert "key backup" not in stored and "renewed" not in stored, "it is not advised to do what it has done"
    member.type("dds status")
    assert lose_and_follow(member, shown, machine("new")) == {f"objects/photos/{name}": data for name, data in FILES.items()}

    founder.type("echo Minutes > minutes.txt; dds put --private minutes.txt")
    founder.type("dds setup", {rb"passphrase: ": f"{passphrase_in(founded)}\n".encode()} | ENTER)
    assert states(founder)["working key"] == states(founder)["automatic renewal"] == "done"
    restored = lose_and_follow(founder, founded, machine("next"), INVITATION=other.dds.text("network", "invite"))
    assert restored == {"objects/minutes.txt": b"Minutes\n"}, "the ledger was lost with that machine"


def test_declining_the_stake_stops_the_node_and_keeps_the_gift(machine):
    founder, friend = machine("founder"), machine("friend")
    assert "[Y/n]" not in founder.type(f"{create()} --yes", {})
    join = f"dds network join {invitation(founder, 200)} --node {address()}"
    shown = friend.type(f"{join} || echo status $?", {rb"slashed \[Y/n\]: ": b"n\n"} | ENTER)
    assert "the node has been stopped" in shown and "status 1" in shown
    home = Home(friend.dds.home)
    assert node_service(home).process() is None and not services_of(home) and len(home.client_config().bootstrap) == 1
    assert friend.dds.json("wallet", "show")["balance"] == 200 * TOKEN

    named = {rb"whose it is \[none\]: ": "Zoë's attic\n".encode(), rb"key backup\? \[Y/n\]: ": b"\x04"}
    assert "run: dds setup" in friend.type(f"{join} || true", named | ENTER), "Ctrl-D at the first offer"
    assert "Zoë's attic" in friend.dds.text("node", "status")


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.alerts.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.send_response(200 if self.path == "/right" else 404)
        self.end_headers()


def test_a_webhook_is_kept_only_if_it_takes_a_test_alert(machine):
    founder, reader = machine("founder"), machine("reader")
    founder.dds.run(*create().split()[1:])
    with HTTPServer(("127.0.0.1", 0), Webhook) as server:
        server.alerts = []
        Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        answers = {
            rb"(?s)not kept.*webhook URL.*\]: ": f"{url}/right\n".encode(),
            rb"webhook URL.*\]: ": f"{url}/wrong\n".encode(),
            rb"\[Y/n\]: ": b"n\n",
        }
        try:
            for each, line in (founder, "dds setup"), (reader, f"dds network join {founder.dds.text('network', 'invite')}"):
                assert "this setting is not kept" in each.type(line, answers)
                assert states(each)["alerts"] == "done"
        finally:
            server.shutdown()
    assert [each["state"] for each in server.alerts].count("test") == 4
    assert reader.dds.json("daemon", "status")["state"] == "running"


@pytest.fixture
def systemd(tmp_path, monkeypatch):
    """A stand-in for a user's systemd, which starts the units that it is told to enable."""
    units = tmp_path / "config/systemd/user"
    made = SimpleNamespace(calls=[], is_broken=False, processes=[])

    def run(words):
        made.calls.append(words[:3])
        if "enable" in words and made.is_broken:
            raise UnavailableError("it failed")
        for name in (each for each in words if each.endswith(".service")):
            (units / "default.target.wants").mkdir(exist_ok=True)
            (units / "default.target.wants" / name).symlink_to(units / name)
            command = shlex.split(re.search(r"ExecStart=(.*)", (units / name).read_text())[1])
            made.processes.append(subprocess.Popen(command, env=os.environ | {UNIT_VARIABLE: name}))

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setattr(service_control, "SYSTEMD_STATE", tmp_path)
    monkeypatch.setattr(service_control, "SYSTEM_UNITS", tmp_path / "system")
    monkeypatch.setattr(boot, "run_manager", run)
    monkeypatch.setattr(service_control, "is_root", lambda: False)
    monkeypatch.setattr(asking.platforms, "discard_typed", lambda: None)
    monkeypatch.setattr(sys, "stdin", io.StringIO("\n\n"))
    yield made
    for process in made.processes:
        process.terminate()
        process.wait()


def test_systemd_takes_the_services_over_or_they_go_on_as_before(machine, systemd):
    founder = machine("founder")
    founder.dds.run(*create().split()[1:])
    offer = setup_upkeep.StartAtBoot(Session(founder.dds.home))
    services = services_of(Home(founder.dds.home))
    assert offer.examine().state == "missing"
    systemd.is_broken = True
    with pytest.raises(UnavailableError, match="it failed"):
        offer.make()
    assert all(each.process() and not each.unit() for each in services)
    systemd.is_broken = False
    offer.make()
    assert [each.unit() for each in services] == ["dds-village-ledger.service", "dds-village-node.service"]
    assert systemd.calls[-2:] == [["systemctl", "--user", "enable"], ["loginctl", "enable-linger"]]
