"""Every Python example of the docs, as written, by a developer who joins a founded network with production parameters."""

import json
import random
import re
import shlex
import subprocess
import sys
import urllib.request
from contextlib import ExitStack
from hashlib import sha256

import pytest

from dds.primitives.cid import cid_of, cid_text
from dds.primitives.units import MIB
from dds.runtime.ports import free_ports
from tests.e2e.devnet_cli import Program
from tests.support.network.blossom_kit import Person
from tests.support.pages import GUIDES, REPOSITORY, shell_blocks
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e

MANUAL, APP = REPOSITORY / "docs/manual/python.md", GUIDES / "build-an-app.md"
EDITS = MANUAL.with_name("edits.md")
EXAMPLE = re.compile(r"^ *```py\w*\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
CATALOG_COST = re.compile(r"keeping the catalog on the network cost 0\.0000\d+ ECHO\n")
ONE_BY_ONE = "import sys\nfor each in sys.stdin.read().split('\\0'): exec(each, {'__name__': '__main__'})"


def test_no_other_page_has_an_example():
    pages = [*REPOSITORY.glob("*.md"), *REPOSITORY.glob("docs/**/*.md"), *REPOSITORY.glob("examples/**/*.md")]
    assert {page for page in pages if EXAMPLE.search(page.read_text())} == {MANUAL, EDITS, APP}, "run it in this file"


def test_no_example_writes_to_a_name_of_the_guides():
    """A reader tries them in the home and the directory that hold their real site."""
    typed = " ".join(block.script for page in [REPOSITORY / "README.md", *GUIDES.glob("*.md")] for block in shell_blocks(page))
    calls = re.findall(r"client\.(?:put|publish|backup|get)\(.*", "".join(EXAMPLE.findall(MANUAL.read_text())))
    names = {name for call in calls for name in re.findall(r'(?<!b)"([a-z][\w.-]*)"[,)]', call)}
    assert "hello-python" in names and not names & set(typed.split())


def found_a_network(directory, cleanup):
    """Three nodes, the least that a network can have. Returns an invitation with tokens."""
    founder, *members = homes = [Program(directory / f"node-{number}") for number in range(3)]
    ledger_port, *ports = free_ports(4)
    offers = [("--advertise", f"127.0.0.1:{port}", "--capacity", "10GiB") for port in ports]
    for home in homes:
        cleanup.callback(home.attempt, "service", "stop")
    founder.json("network", "create", "village", "--ledger-port", ledger_port, *offers[0])
    for home, offer in zip(members, offers[1:], strict=True):
        home.json("network", "join", founder.text("network", "invite", "--gift", 200, "--yes"), "--node", *offer, "--yes")
    founder.json_when(lambda told: [row["state"] for row in told["nodes"]] == ["running"] * 3, "top")
    return founder.text("network", "invite", "--gift", 10, "--yes")


def run_examples(page, developer, directory, *arguments):
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", ONE_BY_ONE, *arguments],
        input="\0".join(EXAMPLE.findall(page.read_text())),
        cwd=directory,
        env=developer.environment,
        capture_output=True,
        text=True,
        timeout=HANG_S,
        check=False,
    )
    assert (done.returncode, CATALOG_COST.sub("", done.stderr)) == (0, "")
    return done.stdout.splitlines()


def post_a_photo(address, user, photo):
    """What examples/timeline sends."""
    post = json.dumps({"text": "A lake", "photo": sha256(photo).hexdigest()}).encode()
    feed = json.dumps({"author": "", "entries": [{"hash": sha256(post).hexdigest()}]}).encode()
    requests = [("/upload", blob, user.token("upload", sha256(blob).hexdigest())) for blob in (photo, post, feed)]
    requests.append((f"/routing/v1/ipns/{user.name}", user.record(cid_text(cid_of(feed)), 1), {}))
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for path, body, headers in requests:
        direct.open(urllib.request.Request(address + path, body, headers, method="PUT"), timeout=HANG_S).close()


def test_the_examples_do_what_their_pages_say(tmp_path):
    developer, user = Program(tmp_path / "developer"), Person("user")
    with ExitStack() as cleanup:
        invitation = found_a_network(tmp_path, cleanup)
        (tmp_path / "passphrase").write_text("correct horse battery")
        join, back_up = shell_blocks(MANUAL)[0].script.replace("INVITATION", invitation).splitlines()
        developer.run(*shlex.split(join)[1:])
        developer.run(*shlex.split(back_up)[1:-1], tmp_path / "keys.age", "--passphrase-file", tmp_path / "passphrase")

        content, note, secret, address, page, entry, version, quote, *rest = run_examples(MANUAL, developer, tmp_path)
        assert (content, note, secret) == (cid_text(cid_of(b"Hello")), "b'Hello'", "b'For friends'")
        assert address.startswith("/ipns/k51") and page == "b'<h1>Hello</h1>'"
        assert (tmp_path / "hello-folder/index.html").read_text() == "<h1>Hello</h1>" and entry == "index.html file 14"
        assert version.endswith(f" oldest {page}")
        assert re.fullmatch(r"at most 0\.\d+ ECHO for .* on the nodes, 30 days; anyone can read it", quote)
        assert rest == ["3 of 3 shares proven", "b'Hello'", "10000 b'01234'", "4000", "city,people", "Oslo,717710", ""]
        assert run_examples(EDITS, developer, tmp_path) == ["b'Hello'"]

        (running,) = (block.script for block in shell_blocks(APP) if "gateway run" in block.script)
        with developer.start("--json", *shlex.split(running)[1:], "--port", 0) as gateway:
            try:
                served = json.loads(gateway.stdout.readline())["address"]
                post_a_photo(served, user, random.Random(1).randbytes(MIB + 1))
            finally:
                gateway.terminate()
        assert run_examples(APP, Program(tmp_path / "node-1"), tmp_path, user.name) == [f"A lake {MIB + 1}"]
