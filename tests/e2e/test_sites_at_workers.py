"""A worker serves a site on its own domain by itself, and no longer than the name, the denylist and erasures allow."""

import signal
import time
from contextlib import contextmanager

import psutil
import pytest

from dds.runtime.processes import wait_until_paused
from dds.storage.homes.home import Home, private_directory
from tests.e2e.devnet_cli import wait_until
from tests.e2e.test_gateway_processes import at_the_worker, dds, gateway  # noqa: F401 - `dds` is a fixture
from tests.integration.gateway.test_public_gateway import photo

PICTURE = photo(1, 300_000)
TTL_S = 8


class Site:
    def __init__(self, program, directory, process, connection):
        self.program, self.directory, self.process, self.connection = program, directory, process, connection
        self.name_file = private_directory(Home(program.home).names_dir) / "blog.test"

    def version(self, text):
        (self.directory / "index.html").write_text(f"<p>{text}</p>{self.directory.name}")
        (self.directory / "a.jpg").write_bytes(PICTURE)
        return self.directory

    def get(self, path="/"):
        self.connection.request("GET", path, headers={"Host": "blog.test"})
        response = self.connection.getresponse()
        return response.status, response.read(), response.headers["Cache-Control"]

    def hits(self):
        self.connection.request("GET", "/metrics")
        return next(
            line
            for line in self.connection.getresponse().read().splitlines()
            if line.startswith(b"dds_gateway_cache_hits_total")
        )

    def cached(self, path="/"):
        """Ask until the answer comes from the worker's cache."""

        def hit():
            before, got = self.hits(), self.get(path)
            return self.hits() != before and got

        return wait_until(hit)

    @contextmanager
    def main_process_paused(self):
        self.process.send_signal(signal.SIGSTOP)
        try:
            wait_until_paused([psutil.Process(self.process.pid)])
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


@pytest.fixture
def site(dds, tmp_path):  # noqa: F811 - the fixture
    with gateway(dds, "--workers", 2) as (port, process), at_the_worker(port, process) as (connection, _):
        yield Site(dds, tmp_path, process, connection)


def test_a_changed_name_file_a_denylist_entry_and_an_erasure_apply_to_the_next_request(site):
    first, second, third = (site.program.json("put", site.version(text), "--yes")["content"] for text in "123")
    site.name_file.write_text(first)
    assert site.cached("/a.jpg")[1] == PICTURE and site.cached()[1].startswith(b"<p>1")
    with site.main_process_paused():
        assert site.get()[1].startswith(b"<p>1") and site.get("/a.jpg")[1] == PICTURE
    site.name_file.write_text(second)
    assert site.get()[1].startswith(b"<p>2") and site.cached()[1].startswith(b"<p>2")
    site.program.run("node", "refuse", second)
    assert site.get()[0] == 410
    site.name_file.write_text(third)
    assert site.cached()[1].startswith(b"<p>3")
    site.program.run("rm", third, "--erase", "--yes")
    assert site.get()[0] == 404


def test_a_new_version_is_served_within_the_ttl(site):
    def publish(text):
        return site.program.json("publish", site.version(text), "--name", "blog", "--ttl", f"{TTL_S}s", "--yes")

    site.name_file.write_text(f"/ipns/{publish('old')['address'].removeprefix('/ipns/')}")
    assert site.cached()[1].startswith(b"<p>old")
    publish("new")
    published_s = time.monotonic()

    def is_new():
        waited_s = time.monotonic() - published_s
        _, body, caching = site.get()
        assert body.startswith(b"<p>new") or waited_s + int(caching.partition("max-age=")[2]) <= TTL_S + 1
        return body.startswith(b"<p>new")

    wait_until(is_new)
