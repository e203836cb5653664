"""`dds gateway run` with workers and sockets; restarts and reloads of every server; and `dds gateway import`."""

import http.client
import json
import os
import signal
import socket
import subprocess
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace

import psutil
import pytest

from dds.gateway.page.token import make_token
from dds.runtime.processes import find, terminate, wait_until_paused
from dds.storage.homes.home import Home, load_node_config, write_node_config
from tests.e2e.devnet_cli import COMMAND, running_devnet, wait_until
from tests.e2e.test_s3_backups import serving, with_key_of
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
        wait_until(lambda: "dds.runtime.stand_in" in psutil.Process(process.pid).cmdline())
        (successor,) = psutil.Process(process.pid).children()

        def interrupted():
            yield late[:70_000]
            wait_until(lambda: list((dds.home / "spool").rglob("body")))
            process.terminate()
            wait_until(
                lambda: not any(each.status == "LISTEN" and each.laddr.port == port for each in psutil.net_connections())
            )
            yield late[70_000:]

        with at_the_worker(port, successor) as (connection, worker):
            assert ask(connection, "PUT", "/upload", interrupted(), **FIRST.token("upload", digest(late)))[0] == 201
        assert process.wait(HANG_S) == 143
        assert not worker.is_running()


@contextmanager
def writing(write):
    """Call `write` with one number after the other until the block ends. Yields those that it has finished."""
    done, stop = [], threading.Event()

    def repeat():
        while not stop.wait(0.2):
            write(len(done))
            done.append(len(done))

    with ThreadPoolExecutor() as pool:
        running = pool.submit(repeat)
        try:
            yield done
        finally:
            stop.set()
        running.result()


def once(port, method, path, body=None, **headers):
    with connect(port) as connection:
        return ask(connection, method, path, body, **headers)


def upload(port, data):
    assert once(port, "PUT", "/upload", data, **FIRST.token("upload", digest(data)))[0] == 201


def name_of(port):
    return json.loads(once(port, "GET", "/page/about")[1])["name"]


def test_a_reload_waits_for_no_paused_video_and_loses_no_upload(dds, tmp_path):
    host = with_key_of(dds, tmp_path / "home")
    film, gone, file = photo(30, 9_000_000), photo(31), host.home / "gateway.toml"
    with gateway(host, "--key-rate", 9999) as (port, process), connect(port) as viewer, connect(port) as kept_alive:
        file.write_text("name = [")
        process.send_signal(signal.SIGHUP)
        assert any(b"not reloaded" in line for line in process.stderr)
        upload(port, film)
        upload(port, gone)
        assert ask(kept_alive, "GET", f"/{digest(gone)}") == (200, gone)
        viewer.request("GET", f"/{digest(film)}")
        paused = viewer.getresponse()
        with writing(lambda at: upload(port, photo(100 + at, 100))) as done:
            file.write_text('name = "second"')
            process.send_signal(signal.SIGHUP)
            assert process.stdout.readline() and name_of(port) == "second"
            assert any(b"reloaded: a new process" in line for line in process.stderr)
            assert once(port, "DELETE", f"/{digest(gone)}", **FIRST.token("delete", digest(gone)))[0] == 200
            assert ask(kept_alive, "GET", f"/{digest(gone)}")[0] == 404, "the predecessor had it in its cache"
            assert paused.read() == film
            process.stdout.close()  # as when a terminal hangs up
            file.write_text('name = "third"')
            process.send_signal(signal.SIGHUP)
            wait_until(lambda: name_of(port) == "third")
        listed = {each["sha256"] for each in json.loads(once(port, "GET", f"/list/{FIRST.key}")[1])}
        assert done and listed >= {digest(photo(100 + at, 100)) for at in done}
        process.kill()
        process.stderr.read()  # until every successor has ended too


def test_an_s3_server_restarts_between_writes_and_finishes_its_downloads(dds):
    film = photo(40, 9_000_000)
    with serving(dds) as server:
        s3 = server.boto()
        s3.create_bucket(Bucket="films")
        s3.put_object(Bucket="films", Key="film", Body=film)
        paused = s3.get_object(Bucket="films", Key="film")["Body"]
        with writing(lambda at: s3.put_object(Bucket="films", Key=str(at), Body=b"x")) as done:
            server.process.send_signal(signal.SIGHUP)
            assert any(b"endpoint" in line for line in server.process.stdout)
        assert s3.list_objects_v2(Bucket="films")["KeyCount"] == len(done) + 1
        assert paused.read() == film
        server.process.terminate()
        assert server.process.wait(HANG_S) == 143


def hang_up(pid, log, awaited):
    """Return the next line of the log with that event."""
    start = log.stat().st_size

    def found():
        return [line for line in log.read_bytes()[start:].splitlines() if f'"event": "{awaited}'.encode() in line]

    os.kill(pid, signal.SIGHUP)
    return json.loads(wait_until(found)[0])


def test_a_daemon_reloads_its_settings_and_its_gateway_s_or_keeps_the_old_ones(dds, tmp_path):
    host = with_key_of(dds, tmp_path / "home")
    node, file = Home.open(host.home).node, host.home / "gateway.toml"
    pid = host.json("daemon", "start")["pid"]
    try:
        config = load_node_config(node.config_file)
        with socket.create_server(("127.0.0.1", 0)) as taken:
            write_node_config(node.config_file, replace(config, port=taken.getsockname()[1]))
            assert hang_up(pid, node.log_file, "ready")["address"].endswith(f":{config.port}")
        file.write_text('port = 0\nuploads = "anyone"')
        write_node_config(node.config_file, replace(config, roles=(*config.roles, "gateway")))
        port = hang_up(pid, node.log_file, "gateway serves")["port"]
        file.write_text('port = 0\nuploads = "anyone"\nname = "new"')
        assert hang_up(pid, node.log_file, "gateway serves")["port"] == port
        for broken in file, node.config_file:
            before = broken.read_text()
            broken.write_text("[")
            assert broken.name in str(hang_up(pid, node.log_file, "not reloaded"))
            broken.write_text(before)
        assert name_of(port) == "new"
        upload(port, photo(50, 100))
    finally:
        terminate([psutil.Process(pid)], grace_s=HANG_S)


def test_a_ledger_host_names_the_settings_that_need_a_restart(dds):
    (file,) = dds.home.rglob("ledger.toml")
    before, pid = file.read_text(), find([file.parent])[file.parent].pid
    file.write_text('program = "other"\n' + before)
    assert hang_up(pid, file.with_name("ledger.log"), "reloaded")["needs_restart"] == ["program"]
    file.write_text(before)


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
