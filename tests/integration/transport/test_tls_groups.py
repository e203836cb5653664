"""A client avoids a slow key exchange, within what its system allows."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from dds.transport.tls_groups import P_256, P_384, P_521, should_propose_p256

X25519, X25519_ML_KEM = 0x1D, 0x11EC


@pytest.mark.parametrize(
    ("groups", "expected"),
    [
        ((P_384, P_521, P_256, X25519), True),
        ((P_521, P_256), True),
        ((X25519, P_256, P_384), False),
        ((P_384, X25519), False),
        ((P_384, P_256, X25519_ML_KEM), False),
        ((), False),
    ],
)
def test_only_a_slow_classical_first_choice_is_replaced_and_only_by_an_allowed_one(
    groups: tuple[int, ...], expected: bool
) -> None:
    assert should_propose_p256(groups) is expected


@pytest.mark.parametrize(("configured", "offered"), [("P-384:P-256", (P_256,)), ("P-384:X25519", (P_384, X25519))])
def test_a_client_follows_the_systems_configuration(tmp_path: Path, configured: str, offered: tuple[int, ...]) -> None:
    file = tmp_path / "openssl.cnf"
    file.write_text(f"openssl_conf = a\n[a]\nssl_conf = b\n[b]\nsystem_default = c\n[c]\nGroups = {configured}\n")
    code = "from dds.transport import tls, tls_groups; print(tls_groups.offered_groups(tls.client_context(None)))"
    printed = subprocess.check_output([sys.executable, "-c", code], env={**os.environ, "OPENSSL_CONF": str(file)}, text=True)
    assert printed.strip() == str(offered)
