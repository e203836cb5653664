"""What a command says after Ctrl-C, and does when nobody answers."""

import inspect
import json
import os
import subprocess
import sys

import pytest

from dds import platforms
from dds.apps.cli.common.session import Session
from dds.apps.cli.content import put
from dds.client.payment.offers import Offer
from dds.protocol.quote import PutQuote
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from tests.support.patience import HANG_S

INTERRUPTED_AT_IMPORT = """
import signal, sys
from dds.apps.cli import start

module = sys.argv.pop(1)
sys.addaudithook(lambda event, given: event == "import" and given[0] == module and signal.raise_signal(signal.SIGINT))
start.main()
"""
CONTENT = "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"


@pytest.fixture
def home(tmp_path):
    made = Home.open(tmp_path / "home")
    write_client_config(made.config_file, ClientConfig("net", ()))
    return made.root


@pytest.mark.parametrize(
    ("module", "words", "resumes"),
    [
        ("dds.primitives.errors", "list", False),
        ("dds.client.session", "put file", True),
        ("dds.client.session", "put -", False),
        ("dds.client.session", f"get {CONTENT}", True),
        ("dds.client.session", f"get {CONTENT} -o -", False),
    ],
)
def test_ctrl_c_prints_no_traceback_and_says_whether_a_transfer_resumes(tmp_path, home, module, words, resumes):
    (tmp_path / "file").touch()
    argv = [sys.executable, "-c", INTERRUPTED_AT_IMPORT, module, *words.split(), "--json", "--home", home]
    done = subprocess.run(argv, cwd=tmp_path, input=b"", capture_output=True, timeout=HANG_S, check=False)
    assert done.returncode == 130, done.stderr
    assert ("resume" in str(json.loads(done.stderr)["error"]["hint"])) == resumes


def test_an_unanswered_extension_lets_the_put_go_on_and_a_late_answer_pays_nothing(home, monkeypatch, capsys):
    quote = PutQuote(*[1] * len(inspect.signature(PutQuote).parameters))
    offer = Offer(quote, 1, 1, 1, 0, 9, 3, 3_600_000, is_extension=True)
    keyboard, device = os.openpty()
    wait = platforms.wait_for_typing
    with open(device) as terminal, open(keyboard, "wb", buffering=0) as keys:
        monkeypatch.setattr(sys, "stdin", terminal)
        monkeypatch.setattr(put, "EXTENSION_ANSWER_S", 0.01)
        confirm = put.quote_prompt(Session(home), accept=False)
        keys.write(b"y\n")
        assert wait(HANG_S)
        assert not confirm(offer) and "no answer" in capsys.readouterr().err
        monkeypatch.setattr(platforms, "wait_for_typing", lambda _: keys.write(b"y\n") and wait(HANG_S))
        assert confirm(offer)
