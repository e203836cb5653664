"""Hints and printed steps name the commands that fit how a service is run here."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from dds.apps.cli.admin.doctor_servers import examine_servers
from dds.gateway.errors import Refusal
from dds.gateway.visitors import Visitors
from dds.runtime import service_control
from dds.runtime.ports import free_ports
from dds.runtime.services import UNIT_VARIABLE, gateway_service, node_service
from dds.storage.homes.home import NodeConfig, private_directory, write_node_config
from tests.e2e.devnet_cli import wait_until
from tests.integration.gateway.test_server_setup import Inline
from tests.support.network.node_sites import home_of

SUDO = "sudo " if os.geteuid() else ""


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setattr(service_control, "SYSTEM_UNITS", tmp_path / "system")
    return home_of(tmp_path / "my $home", [])


def with_node(home):
    private_directory(home.node.root)
    write_node_config(home.node.config_file, NodeConfig("node", home.client_config().network, roles=("origin",)))
    return Inline(home.root)


def enable(unit, *, is_system):
    """The link that `systemctl enable` makes."""
    wants = service_control.unit_directory(is_system=is_system) / f"{'multi-user' if is_system else 'default'}.target.wants"
    wants.mkdir(parents=True)
    (wants / Path(unit).name).symlink_to(unit)
    return Path(unit).name


def start_hints(dds):
    return {
        dds.run(group, "status", code=4).stderr.decode().partition("start it with: ")[2].strip() for group in ("node", "daemon")
    }


@pytest.mark.parametrize(("scope", "systemctl"), [("--user", "systemctl --user"), ("--system", f"{SUDO}systemctl")])
def test_a_hint_names_a_unit_once_it_is_enabled_and_only_for_its_home(home, tmp_path, scope, systemctl):
    dds, other = with_node(home), with_node(home_of(tmp_path / "other", []))
    (unit,) = dds.json("service", "install", scope)["units"]
    assert start_hints(dds) == {f"dds {group} start --home {shlex.quote(str(home.root))}" for group in ("service", "daemon")}
    name = enable(unit, is_system=scope == "--system")
    assert start_hints(dds) == {f"{systemctl} start {name}"}
    assert all(each.startswith("dds ") for each in start_hints(other))


@pytest.mark.parametrize("has_unit", [False, True])
def test_a_running_node_is_restarted_by_whatever_started_it(home, has_unit):
    name = enable(with_node(home).json("service", "install", "--user")["units"][0], is_system=False)
    looks_like_it = [sys.executable, "-c", "input()", "-m", "dds.node.daemon", "--home", home.node.root]
    with subprocess.Popen(looks_like_it, stdin=subprocess.PIPE, env={UNIT_VARIABLE: name} if has_unit else {}) as process:
        wait_until(node_service(home).process)
        restart = service_control.service_command("restart", node_service(home))
        process.communicate(b"\n")
    assert restart == (f"systemctl --user restart {name}" if has_unit else "dds service stop && dds service start")


def test_nothing_in_the_container_names_systemctl(home, tmp_path, monkeypatch):
    monkeypatch.setenv(service_control.CONTAINER_VARIABLE, "1")
    node, gateway = with_node(home_of(tmp_path / "node", [])), Inline(home.root)
    assert start_hints(node) == {"docker compose up -d node"}
    assert node.json("service", "install")["next"] == []
    setup = gateway.json("gateway", "setup", "example.test", "--port", *free_ports(1))
    assert setup["next"][:-1] == ["docker compose restart gateway"]
    assert [each.todo for each in examine_servers(home, ()) if each.grade == "fail"] == [
        "start it: docker compose up -d gateway"
    ]
    said = gateway.run("gateway", "setup", "--name", "new").stderr.decode()
    assert "next: docker compose exec gateway sh -c 'kill -HUP 1'" in said and "systemctl" not in said
    assert "docker compose up -d gateway" in gateway.error("service", "start", code=2)["hint"]


def test_a_repeated_setup_reloads_the_unit_in_use_and_writes_no_second_one(home, tmp_path):
    dds = Inline(home.root)
    (unit,) = dds.json("gateway", "setup", "example.test", "--system", "--dir", tmp_path, "--unit-name", "web")["units"]
    name = enable(unit, is_system=True)
    again = dds.json("gateway", "setup", "--name", "new")
    assert (again["units"], again["next"][:-1]) == ([], [f"{SUDO}systemctl reload-or-restart {name}"])
    assert service_control.service_command("stop", gateway_service(home)) == f"{SUDO}systemctl stop {name}"


def test_a_unit_of_an_earlier_release_is_updated_and_an_edited_one_needs_force_and_a_restart(home):
    dds = Inline(home.root)
    unit = Path(dds.json("gateway", "setup", "example.test", "--user")["units"][0])
    new, added = unit.read_text(), ("Type=notify\n", "TimeoutStartSec=infinity\n", "RestartForceExitStatus=SIGHUP\n")
    assert all(line in new for line in added)
    unit.write_text("".join(line for line in new.splitlines(keepends=True) if line not in added))
    assert dds.json("gateway", "setup", "--user")["next"][-2] == f"systemctl --user reload-or-restart {unit.name}"
    assert unit.read_text() == new
    for command in ("gateway", "setup"), ("service", "install"):
        unit.write_text(new.replace("RestartSec=10", "RestartSec=1"))
        assert "differs" in dds.error(*command, "--user", code=2)["message"]
        applying = [each for each in dds.json(*command, "--user", "--force")["next"] if "restart" in each]
        assert applying == [f"systemctl --user restart {unit.name}"]


@pytest.mark.parametrize("has_systemd", [False, True])
def test_the_steps_say_what_to_run_where_systemd_is_missing(home, tmp_path, monkeypatch, has_systemd):
    monkeypatch.setattr(service_control, "SYSTEMD_STATE", tmp_path if has_systemd else tmp_path / "missing")
    said = Inline(home.root).run("s3", "setup", "s3.test", "--user", "--caddy-option", "admin off").stderr.decode()
    assert ("instead run: dds s3 run" in said) != has_systemd
    assert "systemctl restart caddy" in said, "without its admin endpoint Caddy cannot reload"


@pytest.mark.parametrize(("address", "warnings"), [("172.18.0.1", 1), ("fd00::1", 1), ("11.0.0.1", 0)])
def test_a_gateway_warns_once_when_a_private_address_reaches_the_limit(caplog, address, warnings):
    visitors, refused = Visitors(1), 0
    for _ in range(20):
        try:
            with visitors.one(address):
                assert "private address" not in caplog.text
        except Refusal:
            refused += 1
    assert refused > 1 and caplog.text.count("private address") == warnings
