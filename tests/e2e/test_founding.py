"""`dds network` and `dds service` on loopback: refusals, repetition, gifts and unit files. Separate hosts: test_lab.py."""

import shutil
import subprocess
from pathlib import Path

import pytest

from dds.primitives.money import TOKEN
from dds.runtime.ports import free_ports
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
