"""`dds gateway run` with workers, through a restart and a stop; and `dds gateway import`."""

import http.client
import json
import os
import signal
import socket
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import psutil
import pytest

from dds.gateway.page.token import make_token
from dds.runtime.processes import wait_until_paused
from dds.storage.homes.home import Home
from tests.e2e.devnet_cli import COMMAND, running_devnet, wait_until
from tests.integration.gateway.test_public_gateway import photo
from tests.integration.gateway.test_uploads import FIRST, SECOND, digest
from tests.support.patience import HANG_S


@pytest.fixture(scope="module")
def dds(tmp_path_factory):
    with running_devnet(
        tmp_path_factory.mktemp("net") / "home", "--nodes", "4", "--operators", "4", "--epoch", "3600", "--ledger", "embedded"
    ) as program:
        yield program


@contextmanager
def gateway(dds, *options):
    with dds.start("--json", "gateway", "run", "--port", 0, "--uploads", "anyone", *options) as process:
        try:
            yield json.loads(process.stdout.readline())["port"], process
        finally:
            process.kill()


def connect(port):
    (connection := http.client.HTTPConnection("127.0.0.1", port, timeout=HANG_S)).connect()
    return closing(connection)


def ask(connection, method, path, body=None, **headers):
    connection.request(method, path, body, headers)
    return (response := connection.getresponse()).status, response.read()


@contextmanager
def at_the_worker(port, process):
    """A connection that the worker has accepted, because the main process was paused."""
    (worker,) = wait_until(psutil.Process(process.pid).children)
    process.send_signal(signal.SIGSTOP)
    with connect(port) as connection:
        wait_until(lambda: any(each.raddr == connection.sock.getsockname() for each in worker.net_connections()))
        process.send_signal(signal.SIGCONT)
        yield connection, worker


@contextmanager
def activated(dds, *options):
    """A gateway that gets a TCP socket and a Unix socket, as from systemd."""
    with (
        tempfile.TemporaryDirectory() as directory,
        socket.create_server(("127.0.0.1", 0)) as tcp,
        socket.create_server(f"{directory}/s", family=socket.AF_UNIX) as unix,
    ):
        fds = tcp.fileno(), unix.fileno()
        script = f'LISTEN_PID=$$ LISTEN_FDS=2 exec "$@" 3<&{fds[0]} 4<&{fds[1]}'
        command = ["bash", "-c", script, "-", *COMMAND, "gateway", "run", *map(str, options)]
        with subprocess.Popen(command, env=dds.environment, stdout=subprocess.PIPE, pass_fds=fds) as process:
            try:
                assert process.stdout.readline()
                yield psutil.Process(process.pid), tcp, unix
            finally:
                process.kill()


@contextmanager
def accepted_by(process, other, listener, count):
    def accepted():
        """The kernel lists a Unix connection under its listener's path."""
        if listener.family == socket.AF_UNIX:
            found = [each.fd for each in process.net_connections("unix") if each.laddr == listener.getsockname()]
            return sum(os.stat(f"/proc/{process.pid}/fd/{fd}").st_ino != os.fstat(listener.fileno()).st_ino for fd in found)
        return len({each.raddr for each in process.net_connections()} & {each.getsockname() for each in connections})

    with ExitStack() as stack:
        connections = [stack.enter_context(socket.socket(listener.family)) for _ in range(count)]
        other.suspend()
        try:
            wait_until_paused([other])
            for each in connections:
                each.settimeout(HANG_S)
                each.connect(listener.getsockname())
            wait_until(lambda: accepted() == count)
        finally:
            other.resume()
        yield connections


def exchange(connection, line, headers, body=b""):
    """The statuses, headers and body of the answer."""
    line += "" if "HTTP/" in line else " HTTP/1.1"
    fields = [f"{name}: {value}" for name, value in ({"Host": "127.0.0.1"} | headers).items() if value is not None]
    connection.sendall("\r\n".join([line, *fields, "", ""]).encode("latin-1") + (b"" if "Expect" in headers else body))
    statuses = []
    if connection.recv(12, socket.MSG_PEEK) == b"HTTP/1.1 100":
        statuses.append(100)
        connection.sendall(body)
    with http.client.HTTPResponse(connection, method=line.split()[0]) as response:
        response.begin()
        is_counter = line.startswith("GET /metrics")
        varying = ("Date", "Retry-After", "Content-Length" if is_counter else "")
        told = {name: "" if name in varying else value for name, value in response.getheaders()}
        return [*statuses, response.status], told, b"" if is_counter else response.read()


def test_answers_are_the_same_from_a_worker_and_on_a_unix_socket(dds, tmp_path):
    small, large = photo(20, 100), photo(21, 300_000)
    (tmp_path / "sub").mkdir()
    (tmp_path / "sub" / "index.html").write_text("<p>page</p>" * 500)
    (tmp_path / "empty").touch()
    (tmp_path / "film").write_bytes(photo(22, 1_200_000))
    site = "/ipfs/" + dds.run("put", tmp_path, "--yes", "--quiet").stdout.decode().strip()
    operator = {"Authorization": f"Bearer {make_token(Home.open(dds.home))}"}
    signed = FIRST.token("upload", digest(small))
    waits = {"Expect": "100-continue", "Content-Length": len(small)}
    proxied = {"X-Forwarded-Proto": "https", "X-Forwarded-Host": "example.net"}
    table = [
        *[([200], f"{method} {path}", {})
          for path in ("/", f"/{digest(small)}", f"/{digest(large)}", f"{site}/", f"{site}/sub/", f"{site}/empty",
                       f"{site}/film", f"{site}?format=car", "/open/x")
          for method in ("GET", "GET", "HEAD")],
        *[([200], f"GET {path}", {"Origin": "https://other.example"}) for path in ("/metrics", "/healthz", "/page/about")],
        *[([204], f"OPTIONS {path}", {}) for path in ("/upload", site, "*")],
        *[([200], f"GET {site}/sub/", {"Accept-Encoding": each}) for each in ("gzip", "gzip", "identity")],
        ([301], f"GET {site}/sub?a=%2f&b", {}),
        ([301], f"GET {site}/sub/", {"Host": "localhost", "X-Forwarded-Proto": "https"}),
        ([304], f"GET {site}/film", {"If-None-Match": "*"}),
        ([206], f"GET {site}/film", {"Range": "bytes=5-9"}),
        ([416], f"GET {site}/film", {"Range": "bytes=9999999-"}),
        ([404], f"GET {site}/%C3%A9", {"Accept": "text/html"}),
        ([404], f"HEAD {site}/none", {}),
        ([405], f"POST {site}", {}),
        ([200], f"GET http://127.0.0.1{site}/empty", {}),
        ([200], f"GET {site}?format=tar HTTP/1.0", {"Host": None}),
        ([200], f"GET {site}/empty?1", {"User-Agent": "\xff", "Connection": "close"}),
        ([200], f"GET {site}/empty?2", {"Connection": "upgrade", "Upgrade": "h2c"}),
        ([200], f"GET {site}/empty?3", {f"X-{at}": "" for at in range(99)}),
        ([401], "GET /page/home/uploads", {}),
        ([200], "GET /page/home/uploads", operator),
        ([411], "PUT /page/home/uploads/x/files/y", operator),
        ([100, 400], "POST /api/v0/dag/import", operator | waits | {"Content-Type": "multipart/form-data; boundary=b"}, small),
        ([401], "PUT /upload", waits, small),
        ([413], "PUT /upload", FIRST.token("upload", "0" * 64) | waits | {"Content-Length": 10**12}),
        ([100, 200], "PUT /upload", signed | waits | proxied, small),
        ([200], "PUT /upload", signed | {"Transfer-Encoding": "chunked"}, b"%x\r\n%b\r\n0\r\n\r\n" % (len(small), small)),
        ([200], f"GET /list/{FIRST.key}", proxied | {"X-Dds-Peer": "192.0.2.200"}),
    ]  # fmt: skip
    answers = []
    with activated(dds, "--workers", 2, "--uploads", "anyone", "--visitor-rate", 1) as (main, tcp, unix):
        with connect(tcp.getsockname()[1]) as connection:
            for data in small, large:
                assert ask(connection, "PUT", "/upload", data, **FIRST.token("upload", digest(data)))[0] == 201
        (worker,) = main.children()
        for form in (main, worker, tcp), (worker, main, tcp), (main, worker, unix), (worker, main, unix):
            with accepted_by(*form, len(table) + 1) as (last, *connections):
                answers.append([exchange(each, *row[1:]) for each, row in zip(connections, table, strict=True)])
                visitor = {"X-Forwarded-For": f"192.0.2.{len(answers)}"}
                assert [exchange(last, "GET /page/about", visitor)[0] for _ in range(2)] == [[200], [429]]
    assert [(row[1], got[0]) for row, got in zip(table, answers[0], strict=True) if got[0] != row[0]] == []
    for row, first, *others in zip(table, *answers, strict=True):
        assert others == [first] * 3, row[1]
    assert b"https://example.net/" in answers[0][-1][2]


def test_workers_serve_uploads_and_deletions_through_a_restart_and_a_stop(dds):
    picture, film, late = photo(1, 300_000), photo(2, 3_000_000), photo(3)
    with gateway(dds, "--workers", 2) as (port, process):
        with at_the_worker(port, process) as (connection, _):
            for data in picture, film:
                assert ask(connection, "PUT", "/upload", iter([data]), **FIRST.token("upload", digest(data)))[0] == 201
                assert ask(connection, "GET", f"/{digest(data)}") == (200, data)
            assert ask(connection, "GET", f"/{digest(film)}", Range="bytes=5-9") == (206, film[5:10])
            wait_until(
                lambda: (
                    ask(connection, "GET", f"/{digest(picture)}")
                    and b"hits_total 0" not in ask(connection, "GET", "/metrics")[1]
                )
            )
            process.send_signal(signal.SIGSTOP)
            assert ask(connection, "GET", f"/{digest(picture)}") == (200, picture), "without the main process"
            process.send_signal(signal.SIGCONT)
            assert ask(connection, "DELETE", f"/{digest(picture)}", **FIRST.token("delete", digest(picture)))[0] == 200
            assert ask(connection, "GET", f"/{digest(picture)}")[0] == 404
        process.send_signal(signal.SIGUSR2)
        with ThreadPoolExecutor() as pool:
            restarted = pool.submit(process.stdout.readline)
            while not restarted.done():
                with connect(port) as connection:
                    assert ask(connection, "GET", f"/{digest(film)}", Range="bytes=0-3") == (206, film[:4])
        assert json.loads(restarted.result())["port"] == port

        def interrupted():
            yield late[:70_000]
            wait_until(lambda: list((dds.home / "spool").rglob("body")))
            process.terminate()
            wait_until(
                lambda: not any(each.status == "LISTEN" and each.laddr.port == port for each in psutil.net_connections())
            )
            yield late[70_000:]

        with at_the_worker(port, process) as (connection, worker):
            assert ask(connection, "PUT", "/upload", interrupted(), **FIRST.token("upload", digest(late)))[0] == 201
        process.wait(HANG_S)
        assert not worker.is_running()


def test_another_server_s_folder_is_imported_with_its_owners(dds, tmp_path):
    small, shared, ownerless, damaged = blobs = [photo(10 + at, size) for at, size in enumerate((100, 200_000, 100, 100))]
    (folder := tmp_path / "blobs" / "ab").mkdir(parents=True)
    for data in blobs:
        (folder / f"{digest(data)}.jpg").write_bytes(data + b"x" * (data is damaged))
    rows = [
        f'"{who.key}";{digest(data).upper()}'
        for who, data in ((SECOND, small), (SECOND, shared), (FIRST, shared), (FIRST, damaged))
    ]
    (tmp_path / "owners.csv").write_text("\r\n".join(["pubkey;blob", *rows]), "utf-16")
    command = "--json", "gateway", "import", folder.parent, "--owners", tmp_path / "owners.csv"
    dds.run(*command, code=2)
    for _ in range(2):
        told = json.loads(dds.run(*command, "--yes", code=1).stdout)
        assert (told["imported"], len(told["skipped"]), told["notes"]) == (
            2,
            1,
            [f"leaving out 1 file without an owner, first {digest(ownerless)}"],
        )
    with gateway(dds) as (port, _), connect(port) as connection:
        listed = json.loads(ask(connection, "GET", f"/list/{SECOND.key}")[1])
        assert {each["sha256"]: each["type"] for each in listed} == dict.fromkeys(map(digest, (small, shared)), "image/jpeg")
        assert [ask(connection, "GET", f"/{digest(each)}")[0] for each in (shared, ownerless)] == [200, 404]
    assert len(list(folder.iterdir())) == len(blobs)
