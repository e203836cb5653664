"""MinIO: curl sends each file in one request to one of the 16 processes, which codes it and talks to the others."""

from __future__ import annotations

import json
import secrets
import ssl
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Final

import aiohttp

from benchmarks.compare import minio, web, work
from benchmarks.compare.system import NODES_ROLE, Session, Spread

BUCKET: Final = "compare"
ANYONE_MAY_USE: Final = {  # sessions do not sign
    "Version": "2012-10-17",
    "Statement": [
        {
            "Effect": "Allow",
            "Principal": "*",
            "Action": ["s3:GetObject", "s3:PutObject"],
            "Resource": f"arn:aws:s3:::{BUCKET}/*",
        }
    ],
}
PARALLEL: Final = ("--parallel", "--parallel-immediate", "--parallel-max", str(work.AT_ONCE))
INDEX_KEY: Final = b"\xa7EcIndex"  # in an object's metadata on a drive; the next byte numbers the drive's shard, from 1


@dataclass(frozen=True, slots=True)
class MinioSession:
    http: aiohttp.ClientSession

    async def put(self, data: bytes) -> str:
        name = secrets.token_hex(8)
        async with self.http.put(f"/{BUCKET}/{name}", data=data):
            return name

    async def read(self, name: str) -> AsyncIterator[bytes]:
        async with self.http.get(f"/{BUCKET}/{name}") as reply:
            async for piece in reply.content.iter_any():
                yield piece


class Minio(Spread):
    name = "minio"
    has_rounds = True
    program = minio.PROGRAM
    left_out = ("idle-hour",)
    has_local_daemon = False
    tls: ClassVar[bool] = False

    def __init__(self, root: Path, stack: ExitStack) -> None:
        super().__init__(root, stack)
        self._cluster = minio.Cluster(root, self.programs, tls=self.tls)
        self._bucket = f"{self._cluster.url}/{BUCKET}"
        self._files: dict[str, str] = {}  # of each stored directory, as a pattern for curl

    def start(self) -> None:
        self._cluster.start()
        self._cluster.make_bucket(BUCKET)
        self._cluster.curl("--request", "PUT", "--data", json.dumps(ANYONE_MAY_USE), f"{self._bucket}?policy=")

    def version(self) -> str:
        return f"minio {self.programs.run(self.program, '--version').split()[2]}"

    def put(self, source: Path) -> str:
        name = secrets.token_hex(8)
        if source.is_dir():
            self._files[name] = "{" + ",".join(file.name for file in source.iterdir()) + "}"
            self._cluster.curl(*PARALLEL, "--upload-file", source / self._files[name], f"{self._bucket}/{name}/")
        else:
            self._cluster.curl("--upload-file", source, f"{self._bucket}/{name}")
        return name

    def get(self, name: str, out: Path) -> None:
        if name in self._files:
            self._cluster.curl(*PARALLEL, "--create-dirs", "--output", out / "#1", f"{self._bucket}/{name}/{self._files[name]}")
        else:
            self._cluster.curl("--output", out, f"{self._bucket}/{name}")

    @asynccontextmanager
    async def session(self) -> AsyncIterator[Session]:
        trusted = self._cluster.certificate and ssl.create_default_context(cafile=self._cluster.certificate)
        async with web.connected_to(self._cluster.url, trusted) as http:
            yield MinioSession(http)

    def roles(self) -> dict[int, str]:
        return {process.pid: NODES_ROLE for process in self.programs.daemons.values()}

    def data_holders(self, name: str) -> list[int]:
        """Excludes the process that curl talks to."""
        return [
            self.programs.daemons[drive].pid
            for drive in self._cluster.drives[1:]
            if (drive / BUCKET / name / "xl.meta").read_bytes().partition(INDEX_KEY)[2][0] <= work.NEEDED
        ]

    def wait_for_nodes(self) -> None:
        self._cluster.wait_for_nodes()


class MinioTls(Minio):
    name = "minio-tls"
    tls = True
