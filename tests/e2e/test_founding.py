"""`dds network` and `dds service` on loopback: refusals, repetition, gifts and unit files. Separate hosts: test_lab.py."""

import shutil
import subprocess
from pathlib import Path

import pytest

from dds.primitives.money import TOKEN
from dds.primitives.units import GIB
from dds.runtime.ports import free_ports
from dds.storage.homes.home import Home, load_node_config
from tests.e2e.devnet_cli import Program

pytestmark = pytest.mark.e2e


def test_founding_and_joining_can_be_repeated_and_money_moves_once(tmp_path: Path) -> None:
    founder, ann, bob = (Program(tmp_path / name) for name in ("100% $mine", "ann", "bob"))
    port, ledger_port = free_ports(2)
    create = "network", "create", "village", "--advertise", f"127.0.0.1:{port}", "--ledger-port", ledger_port
    try:
        for wrong in (("--capacity", "1GiB"), ("--supply", "100"), ("--region", "a b"), ("--ledger-port", port)):
            founder.error(*create, *wrong, code=2)
            assert not (founder.home / "ledger").exists()
        founded = founder.json(*create)
        balance = founder.json("wallet", "show")["balance"]
        assert founder.json(*create) == founded
        founder.error(*create, "--capacity", "30GiB", code=2)
        gift = founder.text("network", "invite", "--gift", 7, "--yes")
        joined = [home.json("network", "join", gift)["balance"] for home in (ann, ann, bob)]
        assert joined == [7 * TOKEN, 7 * TOKEN, 0]
        assert founder.json("wallet", "show")["balance"] == balance - 7 * TOKEN
        assert bob.text("network", "invite") == founded["invitation"]
        assert b"a put needs 3 nodes" in bob.run("doctor").stdout

        install = "service", "install", "--dir", tmp_path / "units"
        installed = founder.json(*install, "--system", "--s3-options", "--domain 's3.$a b'")
        units, (_, copy, enable) = installed["units"], installed["next"]
        assert [Path(unit).name for unit in units] == [f"dds-village-{name}.service" for name in ("ledger", "node", "s3")]
        assert "install -o root" in copy and "/" not in enable, "a linked unit could be edited by the account that it runs as"
        assert 's3 run --hide-keys --domain "s3.$$a b"' in Path(units[2]).read_text()
        assert '100%% $$mine" node run' in Path(units[1]).read_text()
        for wrong in ("--bogus", "--term banana", "--abort-uploads-after soon", "--request-log here.log", "'open"):
            founder.error(*install, "--system", "--force", "--s3-options", wrong, code=2)
        assert "differs" in founder.error(*install, "--user", code=2)["message"]
        if analyze := shutil.which("systemd-analyze"):
            verified = subprocess.run([analyze, "verify", *units], capture_output=True, text=True, check=True)
            assert "dds-village" not in verified.stderr
    finally:
        founder.attempt("service", "stop")
    late = Program(tmp_path / "late")
    assert "no node in the invitation answers" in late.error("network", "join", gift, code=4)["message"]
    assert not (late.home / "config.toml").exists()


def test_a_friend_joins_as_an_archive_node_and_asks_half(tmp_path: Path) -> None:
    founder, friend = Program(tmp_path / "founder"), Program(tmp_path / "friend")
    port, ledger_port, friends_port = free_ports(3)

    def offer(home: Program) -> tuple[tuple[str, ...], int, int]:
        config = load_node_config(Home(home.home).node.config_file)
        return config.roles, config.ask_price_min, config.free_read_bytes_per_day

    try:
        founder.json("network", "create", "village", "--advertise", f"127.0.0.1:{port}", "--ledger-port", ledger_port)
        join = "network", "join", founder.text("network", "invite", "--gift", 200, "--yes"), "--archive"
        assert "requires --node" in friend.error(*join, code=2)["message"]
        assert "already has a storage node" in founder.error(*join, "--node", code=2)["message"]
        friend.json(*join, "--node", "--advertise", f"127.0.0.1:{friends_port}", "--capacity", "10GiB", "--yes")
        assert offer(founder) == (("origin", "ssn", "witness"), 1325, GIB)
        assert offer(friend) == (("asn", "origin", "witness"), 663, GIB // 4)
        assert friend.json("node", "set", "--role", "ssn")["node"]["ask_price"] == 1325
        assert offer(friend) == (("ssn",), 1325, GIB)
        assert friend.json("node", "set", "--role", "asn")["node"]["ask_price"] == 663
    finally:
        friend.attempt("service", "stop")
        founder.attempt("service", "stop")
