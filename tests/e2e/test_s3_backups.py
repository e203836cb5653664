"""Unmodified rclone and restic against `dds s3 run`, through the loss of the server, its disk and six nodes."""

from __future__ import annotations

import json
import os
import random
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError

from dds import SyncClient
from dds.primitives.units import KIB, MIB
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import Home
from tests.e2e.devnet_cli import Program, running_devnet, same_file, wait_until, write_random
from tests.support import sent_bytes
from tests.support.patience import HANG_S

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(not (shutil.which("rclone") and shutil.which("restic")), reason="rclone or restic is not installed"),
]

WRITERS = 4
POST_BYTES = 200 * KIB
POSTS_BEFORE_KILL = 24  # half of the log is full then, so a checkpoint has begun


@pytest.fixture(autouse=True)
def no_aws_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """For boto3 and the server. The other programs get an environment of their own."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@dataclass
class Server:
    process: subprocess.Popen[bytes]
    told: dict[str, str]
    scratch: Path

    def tool(self, *argv: object) -> str:
        endpoint, key, secret = (self.told[name] for name in ("endpoint", "access_key_id", "secret_access_key"))
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.scratch), "RESTIC_PASSWORD": "a passphrase"}
        environment |= {
            "AWS_ACCESS_KEY_ID": key,
            "AWS_SECRET_ACCESS_KEY": secret,
            "RESTIC_REPOSITORY": f"s3:{endpoint}/backups",
        }
        remote = {"TYPE": "s3", "PROVIDER": "Other", "ENDPOINT": endpoint, "ACCESS_KEY_ID": key, "SECRET_ACCESS_KEY": secret}
        environment |= {f"RCLONE_CONFIG_DDS_{name}": value for name, value in remote.items()}
        done = subprocess.run([*map(str, argv)], env=environment, capture_output=True, text=True, timeout=HANG_S, check=False)
        assert done.returncode == 0, f"{argv}: {done.stderr[-2000:]}"
        return done.stdout

    def boto(self) -> Any:
        return boto3.client(
            "s3",
            self.told["region"],
            endpoint_url=self.told["endpoint"],
            aws_access_key_id=self.told["access_key_id"],
            aws_secret_access_key=self.told["secret_access_key"],
            config=Config(retries={"total_max_attempts": 1}, read_timeout=HANG_S),
        )


@contextmanager
def serving(host: Program) -> Iterator[Server]:
    with host.start("--json", "s3", "run", "--port", "0") as process:
        try:
            assert process.stdout and process.stderr
            line = process.stdout.readline()
            assert line, process.stderr.read().decode()
            yield Server(process, json.loads(line), host.home.parent)
        finally:
            process.kill()


def with_key_of(dds: Program, home: Path) -> Program:
    home.mkdir(mode=0o700, parents=True)
    for name in ("config.toml", "identity.key"):
        shutil.copy(dds.home / name, home)
    return Program(home)


def post(key: str) -> bytes:
    return random.Random(key).randbytes(POST_BYTES)


def post_until_killed(server: Server) -> list[str]:
    """The acknowledged keys. The server dies the moment that one of them is acknowledged, with others under way."""
    s3, numbers, acknowledged, lock = server.boto(), count(), [], threading.Lock()

    def write() -> None:
        with suppress(BotoCoreError):
            while True:
                s3.put_object(Bucket="posts", Key=(key := str(next(numbers))), Body=post(key))
                with lock:
                    acknowledged.append(key)
                    if len(acknowledged) == POSTS_BEFORE_KILL:
                        server.process.kill()

    s3.create_bucket(Bucket="posts")
    with ThreadPoolExecutor(WRITERS) as pool:
        for writer in [pool.submit(write) for _ in range(WRITERS)]:
            writer.result()
    assert len(acknowledged) >= POSTS_BEFORE_KILL
    return acknowledged


def test_backups_come_back_from_the_key_alone(tmp_path: Path) -> None:
    files = tmp_path / "files"
    (files / "photos ü+&").mkdir(parents=True)
    sizes = {"empty": 0, "draft": 300, "notes.txt": 5000, "photos ü+&/1.jpg": 700 * KIB, "film.mp4": 6 * MIB}
    for seed, (name, size) in enumerate(sizes.items()):
        write_random(files / name, size, seed=seed)
    sync = ("rclone", "sync", "--s3-upload-cutoff", "5M", "--s3-chunk-size", "5M", "--retries", "1", files, "dds:mirror")

    with running_devnet(
        tmp_path / "network", "--nodes", "16", "--regions", "4", "--operators", "8", "--ledger", "embedded", "--epoch", "3600"
    ) as dds:
        host = with_key_of(dds, tmp_path / "host" / "home")
        with serving(host) as server:
            server.tool(*sync)
            (files / "draft").unlink()
            write_random(files / "notes.txt", 6000, seed=10)
            server.tool(*sync)
            server.tool("rclone", "check", files, "dds:mirror")
            server.tool("restic", "init")
            server.tool("restic", "backup", files)
            acknowledged = post_until_killed(server)
        shutil.rmtree(host.home.parent)
        dds.run("devnet", "kill", *dds.names()[:6])

        with serving(with_key_of(dds, tmp_path / "new" / "home")) as again:
            assert again.told["secret_access_key"] == server.told["secret_access_key"]
            again.tool("restic", "restore", "latest", "--verify", "--target", tmp_path / "restored")
            again.tool("rclone", "check", files, "dds:mirror")
            write_random(files / "new.jpg", 600 * KIB, seed=11)  # too large for the log, and class standard needs 16 nodes
            again.tool(*sync)
            again.tool("rclone", "check", "--download", files, "dds:mirror")
            s3 = again.boto()
            listed = [each["Key"] for each in s3.list_objects_v2(Bucket="posts")["Contents"]]
            assert set(listed) >= set(acknowledged)
            assert all(s3.get_object(Bucket="posts", Key=key)["Body"].read() == post(key) for key in listed)

    restored = tmp_path / "restored" / files.relative_to("/")
    assert all(same_file(files / name, restored / name) for name in sizes.keys() - {"draft"})


def test_a_bucket_that_was_half_overwritten_and_purged_is_restored_without_an_upload(tmp_path: Path) -> None:
    files = tmp_path / "files"
    wrong = tmp_path / "wrong"
    files.mkdir()
    wrong.mkdir()
    sizes = [0, 11 * MIB, *[2 * MIB] * 4, *[300 * KIB] * 20, *[5000] * 74]
    for number, size in enumerate(sizes):
        write_random(files / f"ü {number}", size, seed=number)
        if number % 2:
            write_random(wrong / f"ü {number}", 100, seed=1000 + number)
    (tmp_path / "words").write_text("a long passphrase")
    backup = (tmp_path / "backup", "--passphrase-file", tmp_path / "words")
    listing = ("rclone", "lsjson", "--hash", "dds:mirror")

    with running_devnet(
        tmp_path / "network", "--nodes", "16", "--regions", "4", "--operators", "8", "--ledger", "embedded", "--epoch", "3600"
    ) as dds:
        host = with_key_of(dds, tmp_path / "host" / "home")
        host.run("key", "backup", *backup)
        with serving(host) as server:
            server.tool("rclone", "copy", "--s3-upload-cutoff", "5M", "--s3-chunk-size", "5M", files, "dds:mirror")
            listed = server.tool(*listing)
            before = datetime.now(UTC).isoformat()
            server.tool("rclone", "copy", wrong, "dds:mirror")
            server.tool("rclone", "purge", "dds:mirror")
        with serving(host), closing(Catalog(Home.open(host.home).catalog_file)) as catalog:  # its first round releases
            wait_until(lambda: all(note.size_bytes < MIB for note in catalog.named("bucket/*")))
        shutil.rmtree(host.home.parent)

        new = Program(tmp_path / "new" / "home")
        new.run("key", "restore", *backup)
        command = [sys.executable, "-m", sent_bytes.__name__, "restore", "--bucket", "mirror", "--at", before, "--yes"]
        done = subprocess.run(command, env=new.environment, capture_output=True, text=True, timeout=HANG_S, check=False)
        assert done.returncode == 0, done.stderr
        print(done.stdout, done.stderr)
        assert 100 * len(sizes) < int(done.stderr.splitlines()[-1]) < sum(sizes) // 50
        with serving(new) as again:
            again.tool("rclone", "deletefile", "dds:mirror/ü 1")
        with SyncClient(new.home) as client:
            assert client.restore_bucket("mirror/ü", max_cost="1").buckets == {"mirror": 1}
        with serving(new) as again:
            assert again.tool(*listing) == listed
            again.tool("rclone", "check", "--download", files, "dds:mirror")
