"""A library that one role needs does not block the others."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.e2e.devnet_cli import COMMAND, running_devnet
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e

ABSENT = ("anycrc", "btclib_secp256k1", "google.protobuf", "nats", "opendht", "pyrage")


def test_a_client_stores_and_reads_and_other_commands_name_what_they_lack(tmp_path: Path) -> None:
    def dds(*words: str, home: str = "home") -> subprocess.CompletedProcess[str]:
        command = [*COMMAND, "--home", str(tmp_path / home), *words]
        return subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=HANG_S, check=False)

    (tmp_path / "sitecustomize.py").write_text(f"import sys; sys.modules.update(dict.fromkeys({ABSENT}))")
    env = {**os.environ, "PYTHONPATH": f"{tmp_path}:{os.environ.get('PYTHONPATH', '')}"}
    (tmp_path / "words").write_text("correct horse battery staple")
    with running_devnet(tmp_path / "home", "--nodes", "3", "--ledger", "embedded"):
        put = dds("put", "--private", "words")
        assert dds("get", put.stdout.strip(), "-o", "-").stdout == "correct horse battery staple", put.stderr
        assert "pip install pyrage" in dds("key", "backup", "keys", "--passphrase-file", "words").stderr
        assert not (tmp_path / "keys").exists()
        assert dds("node", "init", "--role", "origin").returncode == 0
        assert "pip install 'opendht" in dds("node", "run").stderr
    assert "pip install 'opendht" in dds("devnet", "up", "--nodes", "3", home="other").stderr
