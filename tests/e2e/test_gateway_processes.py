"""`dds gateway run` with workers, through a restart and a stop; and `dds gateway import`."""

import http.client
import json
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import psutil
import pytest

from tests.e2e.devnet_cli import running_devnet, wait_until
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
