"""docs/guides/write-a-blog.md, typed in as it stands, and what its authors and visitors can get wrong."""

import json
import os
import select
import signal
import subprocess
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection

import pytest

from dds.devnet.guard import guard
from dds.runtime.ports import free_ports
from tests.e2e.devnet_cli import Program, wait_until
from tests.e2e.typist import Machine, Page
from tests.integration.gateway.test_public_gateway import photo
from tests.support.pages import GUIDES, REPOSITORY, shell_blocks
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

GUIDE, PHOTO, LAKE = GUIDES / "write-a-blog.md", photo(1, 1_500_000), "/alice/posts/2027-01-10-lake/"


class Visitor:
    def __init__(self, port, token=""):
        self.port, self.token = port, token

    def ask(self, method, path, body=None, headers=()):
        login = {"Authorization": f"Basic {b64encode(f'me:{self.token}'.encode()).decode()}"} if self.token else {}
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=HANG_S)) as connection:
            connection.request(method, path, body, login | dict(headers))
            response = connection.getresponse()
            return response.status, response.read(), response.headers

    def status(self, *request):
        return self.ask(*request)[0]

    def get(self, path):
        status, body, _ = self.ask("GET", path)
        assert status == 200, body
        return body

    def is_served(self):
        with suppress(ConnectionError):
            return self.status("GET", "/")


@contextmanager
def running(machine, heading):
    """The command that needs a terminal of its own."""
    (script,) = (block.script for block in shell_blocks(GUIDE) if block.heading == heading and not block.is_run)
    command = ["bash", "-c", "exec env " + script.replace("8000", machine.words["8000"])]
    how = {"cwd": machine.directory, "env": machine.variables, "stdout": subprocess.PIPE, "start_new_session": True}
    with subprocess.Popen(command, bufsize=0, **how) as process:
        try:
            yield process
            process.terminate()
            process.wait(HANG_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def next_line(process):
    assert select.select([process.stdout], [], [], HANG_S)[0]
    return process.stdout.readline().decode().partition(" ")[2].strip()


def test_the_storage_code_is_short():
    assert len((REPOSITORY / "examples/blog/store.py").read_text().splitlines()) < 100


def test_the_blog_does_what_its_guide_says(tmp_path):
    (port,) = free_ports(1)
    page, machine, visitor = Page(GUIDE), Machine(tmp_path, {"8000": str(port)}), Visitor(port)
    machine.variables["no_proxy"] = "*"
    (tmp_path / "examples").symlink_to(REPOSITORY / "examples")
    (tmp_path / "lake.jpg").write_bytes(PHOTO)
    with guard(tmp_path / "net"):
        page.follow(machine, "Run it")
        with running(machine, "Run it"):
            wait_until(visitor.is_served)
            assert '<a href="2027-01-10-lake/">At the lake</a>' in page.follow(machine, "Write", "Follow")
            assert visitor.get(f"{LAKE}lake.jpg") == PHOTO
            alice = Visitor(port, json.loads((tmp_path / "alice.json").read_text())["token"])
            assert alice.status("GET", "/alice/drafts/2027-01-10-lake/") == 404

            with running(machine, "Follow") as reader:
                text = "'articles/2027-01-10-lake/text.txt'"
                assert next_line(reader) == f"added {text} 'At the lake'"
                assert '<p>We swam anyway.\n<p><img src="lake.jpg"' in page.follow(machine, "Edit")
                assert next_line(reader) == f"changed {text} 'At the lake'"
                former = Program(tmp_path / "net").json("versions", "blog-posts.alice")["versions"][0]["content"]
                page.follow(machine)
                assert next_line(reader) == f"removed {text} ''"
            assert visitor.status("GET", LAKE) == visitor.status("GET", f"{LAKE}lake.jpg") == 404
            assert Program(tmp_path / "reader").attempt("get", former, "-o", tmp_path / "former") != 0

            two_tabs_lose_nothing(alice)
            text_stays_text_and_drafts_stay_private(alice, visitor)
        Program(tmp_path / "net").run("devnet", "down", "--purge")


def two_tabs_lose_nothing(alice):
    for shelf in "posts", "drafts":
        path = f"/alice/{shelf}/a/text.txt"
        assert alice.status("PUT", path, shelf) == 204
        assert alice.status("PUT", path, "without having seen it") == 412
        seen = {"If-Match": alice.ask("HEAD", path)[2]["ETag"]}
        saves = [(path, f"{shelf} {tab}", seen) for tab in "12"] + [(f"/alice/{shelf}/{slug}/text.txt", slug) for slug in "bc"]
        with ThreadPoolExecutor(len(saves)) as tabs:
            statuses = [*tabs.map(lambda save: alice.status("PUT", *save), saves)]
        assert statuses in ([204, 412, 204, 204], [412, 204, 204, 204])
        assert alice.get(path).decode() == saves[statuses.index(204)][1]
        first, second = (alice.get(f"/alice/{shelf}/?{query}limit=2") for query in ("", "after=b&"))
        assert first.endswith(b'"c/">c</a>\n<p><a href="b/">b</a>\n<p><a href="?after=b&amp;limit=2">Older</a>\n')
        assert second.count(b"<a ") == 1 and b'href="a/"' in second
    assert alice.status("PUT", "/alice/published/a") == 412, "it would replace another post"
    assert alice.status("PUT", "/alice/published/b") == 204, "as if a publication had been interrupted"
    assert alice.status("PUT", "/alice/published/none") == alice.status("DELETE", "/alice/posts/none/") == 404


def text_stays_text_and_drafts_stay_private(alice, visitor):
    bob = Visitor(visitor.port, json.loads(visitor.ask("POST", "/bob")[1])["token"])
    assert visitor.status("POST", "/alice") == 409 and visitor.status("GET", "/nobody/posts/") == 404
    for name in "text.txt", "a.png":
        assert bob.status("PUT", f"/bob/posts/a/{name}", b"<html><script>\xff</title>\n<script>") == 204
        _, _, headers = visitor.ask("GET", f"/bob/posts/a/{name}")
        assert "html" not in headers["Content-Type"] and "sandbox" in headers["Content-Security-Policy"]
    for shown in map(visitor.get, ("/bob/posts/", "/bob/posts/a/")):
        assert b"&lt;script&gt;" in shown and b"<script" not in shown

    requests = [("GET", f"/alice/drafts/{path}") for path in ("", "a/", "a/text.txt")]
    requests += [("PUT", "/alice/posts/d/text.txt"), ("PUT", "/alice/published/c"), ("DELETE", "/alice/posts/a/")]
    assert {who.status(*request) for who in (bob, visitor) for request in requests} == {401}
    for path in "/blog-drafts.alice/posts/", "/alice%0A/posts/", "/bob/drafts/../", "/bob/posts/a%23b/", "/bob/posts/a/a.html":
        assert bob.status("GET", path) == 422, path
    assert b"#" not in alice.get("/alice/drafts/a/"), "the key stays in the server"
