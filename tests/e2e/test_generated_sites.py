"""docs/guides/host-a-site.md, typed in: the sites of tests/generators, in Chromium, through Caddy, on their own domains.

The DNS is a server on loopback. Caddy's internal authority replaces a public one, and only this test's browser trusts it.
The test starts what systemd would.
"""

import json
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from socketserver import UDPServer
from tempfile import TemporaryDirectory
from threading import Thread

import dns.message
import dns.rrset
import pytest
from playwright import sync_api
from playwright.sync_api import expect, sync_playwright

from dds.runtime.ports import free_ports
from tests.e2e.devnet_cli import running_devnet, wait_until
from tests.e2e.typist import Machine, Page
from tests.support.pages import GUIDES, REPOSITORY
from tests.support.patience import HANG_S

GENERATORS = REPOSITORY / ".tools/generators"
PROGRAMS = shutil.which("hugo"), shutil.which("npm"), shutil.which("caddy"), shutil.which("chromium"), shutil.which("certutil")
OFFLINE = {
    "CI": "1",  # on a terminal, Next.js may otherwise look for an upgrade and offer it
    "NEXT_TELEMETRY_DISABLED": "1",
    "NEXT_IGNORE_INCORRECT_LOCKFILE": "1",
    "ASTRO_TELEMETRY_DISABLED": "1",
    "npm_config_offline": "true",
    "npm_config_update_notifier": "false",
}
SITES = ("blog", "docs", "shop")  # by Hugo, Astro and Next.js
TITLES = ("about", "blog", "v1.2", "grüße", "home")

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.skipif(
        not (all(PROGRAMS) and (GENERATORS / ".ready").exists()), reason="run .ci/install test; make generators"
    ),
]


def test_every_page_of_a_members_sites_opens_by_link_and_by_reload(tmp_path: Path) -> None:
    guide, records = Page(GUIDES / "host-a-site.md"), dict[str, str]()
    with ExitStack() as stack:
        founder = stack.enter_context(running_devnet(tmp_path / "net", "--nodes", "4", "--operators", "4", "--epoch", "3600"))
        gifts = re.findall(r"\bdds1\w+", founder.text("network", "invite", "--gift", 10, "--count", 2, "--yes"))
        author, server = (Machine(tmp_path / name, {"INVITATION": gifts.pop()}) for name in ("author", "server"))
        stack.callback(author.dds.attempt, "daemon", "stop")
        guide.follow(author, "Join")
        server.words["ACCOUNT"] = author.dds.json("wallet", "show")["account"]
        port = set_up_gateway(guide, server, stack.enter_context(zone(records)), stack)

        author.words |= {"blog.example.org": f"blog.example.org:{port}", "public --name": "public --ttl 1s --name"}
        copy_sources(author, stack)
        shown = guide.follow(author, "Build and publish")
        assert "_headers: line 2 is skipped" in shown
        for name, address in zip(SITES, dict.fromkeys(re.findall(r"/ipns/k51\w+", shown)), strict=True):
            records[f"_dnslink.{name}.example.org."] = f"dnslink={address}"

        tab = stack.enter_context(chromium(tmp_path / "reader", server.variables["SSL_CERT_FILE"]))
        for name in SITES:
            read_every_page(tab, f"https://{name}.example.org:{port}", has_router=name != "blog")
        blog = f"https://blog.example.org:{port}"
        assert [tab.goto(f"{blog}/{path}").status for path in (".well-known/atproto-did", ".env", "me")] == [200, 404, 404]
        server.words["blog.example.org"] = "blog.example.org || true"  # the doctor also judges this machine's disk and speed
        assert f"{blog}/ shows the site" in guide.follow(server, "Point your domain to it")

        guide.step(author, "Update it")
        wait_until(lambda: tab.goto(f"{blog}/me").ok)
        assert tab.url == f"{blog}/about/" and tab.reload().headers["x-frame-options"] == "DENY"
        guide.step(author, "Update it")
        wait_until(lambda: "x-frame-options" not in tab.reload().headers)
        assert not guide.left


def read_every_page(tab: sync_api.Page, origin: str, *, has_router: bool) -> None:
    def check(title: str) -> None:
        expect(tab.locator("body[data-ready] h1")).to_have_text(title, timeout=HANG_S * 1000)  # its scripts have run
        expect(tab.locator("h1")).to_have_css("color", "rgb(0, 128, 0)", timeout=HANG_S * 1000)

    responses = []
    tab.on("response", lambda response: responses.append(response))
    assert tab.goto(origin).ok
    check("home")
    for title in TITLES:
        tab.evaluate("window.stays = true")
        tab.get_by_role("link", name=title, exact=True).click()
        check(title)
        assert tab.evaluate("'stays' in window") == has_router, title  # a router that fails loads the whole page instead
        assert f">{title}</h1>" in tab.reload().text()
        check(title)
    assert [each.url for each in responses if each.status >= 400] == []
    scripts = [each.headers for each in responses if each.url.endswith(".js")]
    codings = {each.get("content-encoding") for each in scripts if int(each.get("content-length", 0)) >= 1024}
    assert codings == ({"gzip"} if has_router else set())
    assert tab.goto(f"{origin}/blog/missing").status == 404
    expect(tab.locator("body[data-ready] h1")).to_contain_text("404", timeout=HANG_S * 1000)


def copy_sources(author: Machine, stack: ExitStack) -> None:
    """They go below the generators' packages, since Next.js refuses a node_modules that is a link."""
    sources = Path(stack.enter_context(TemporaryDirectory(dir=GENERATORS)))
    for site in REPOSITORY.glob("tests/generators/*-site"):
        (author.directory / site.name).symlink_to(shutil.copytree(site, sources / site.name))
    (static := sources / "hugo-site/static").joinpath(".well-known").mkdir(parents=True)
    for name, text in {".well-known/atproto-did": "did:x", ".env": "secret", "_headers": "/*\n  Set-Cookie: a=b\n"}.items():
        (static / name).write_text(text)
    author.variables |= OFFLINE | {"HUGO_CACHEDIR": str(author.directory / "cache")}


def set_up_gateway(guide: Page, server: Machine, dns_port: int, stack: ExitStack) -> int:
    """Return the port of HTTPS."""
    inner, http, https = free_ports(3)
    private = ("local_certs", "skip_install_trust", "admin off", f"http_port {http}", "default_bind 127.0.0.1")
    options = f"--user --workers 2 --port {inner} --https-port {https} --dns 127.0.0.1:{dns_port}"
    server.words["gateway setup"] = " ".join(["gateway setup", options, *(f"--caddy-option '{each}'" for each in private)])
    guide.follow(server, "Set up the gateway")
    gateway = stack.enter_context(server.dds.start("gateway", "run"))
    stack.callback(gateway.terminate)
    assert gateway.stdout.readline(), gateway.stderr.read()

    server.variables |= {"XDG_DATA_HOME": str(server.directory), "no_proxy": "*", "NO_PROXY": "*"}
    apps = json.loads(subprocess.check_output(["caddy", "adapt"], cwd=server.dds.home))["apps"]
    assert all(each["issuers"] == [{"module": "internal"}] for each in apps["tls"]["automation"]["policies"])
    assert apps["pki"]["certificate_authorities"]["local"]["install_trust"] is False
    caddy = stack.enter_context(subprocess.Popen(["caddy", "run"], cwd=server.dds.home, env=server.variables))
    stack.callback(caddy.kill)
    wait_until(lambda: caddy.poll() is not None or is_listening(https))
    assert caddy.poll() is None
    server.variables["SSL_CERT_FILE"] = str(server.directory / "caddy/pki/authorities/local/root.crt")
    return https


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def zone(texts: dict[str, str]) -> Iterator[int]:
    """A DNS server with these TXT records, in which every name points to this machine. Yields its port."""

    def answer(request: tuple[bytes, socket.socket], sender: tuple[str, int], server: UDPServer) -> None:
        reply = dns.message.make_response(dns.message.from_wire(request[0]))
        name, kind = reply.question[0].name.to_text(), reply.question[0].rdtype.name
        if value := {"A": "127.0.0.1", "TXT": texts.get(name)}.get(kind):
            reply.answer.append(dns.rrset.from_text(name, 100, "IN", kind, value))
        request[1].sendto(reply.to_wire(), sender)

    with UDPServer(("127.0.0.1", 0), answer) as server:
        Thread(target=server.serve_forever).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@contextmanager
def chromium(home: Path, authority: str) -> Iterator[sync_api.Page]:
    (store := home / ".pki/nssdb").mkdir(parents=True)
    for words in (["-N", "--empty-password"], ["-A", "-n", "caddy", "-t", "C,,", "-i", authority]):
        subprocess.run(["certutil", "-d", f"sql:{store}", *words], check=True)
    only_here = ["--host-resolver-rules=MAP *.example.org 127.0.0.1, MAP * ~NOTFOUND", "--no-proxy-server", "--disable-quic"]
    with sync_playwright() as playwright:
        variables = os.environ | {"HOME": str(home)}
        with playwright.chromium.launch(executable_path=shutil.which("chromium"), args=only_here, env=variables) as browser:
            tab = browser.new_page()
            tab.set_default_timeout(HANG_S * 1000)
            yield tab
