"""An S3 server on a paid network, and boto3 clients for it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import cache
from http.client import HTTPConnection, HTTPResponse
from typing import Any
from urllib.parse import urlsplit

import boto3
import pytest
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError

from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.primitives.units import MIB
from dds.s3.core.rights import AccessKey
from dds.s3.hosting import Hosted, Settings, hosting
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.node_sites import home_of
from tests.support.network.paid_network import PaidNetwork
from tests.support.patience import HANG_S

OPTIONS = PutOptions(class_name="custom", k=2, m=1)


@asynccontextmanager
async def machine(
    paid: PaidNetwork, name: str, port: int = 0, term: str = "2d", ledger: str = "", **settings: Any
) -> AsyncIterator[Hosted]:
    """A new one, which has nothing but the identity."""
    home = home_of(paid.directory / name, paid.nodes, CREATOR, ledger or paid.desk.home.client_config().ledger)
    async with open_client(home) as client:
        client.network.now_ms = lambda: paid.desk.now_ms[0]
        async with hosting(
            client,
            Settings(ports=(port,), options=replace(OPTIONS, term=term), room_bytes=MIB, reads_on_demand=True, **settings),
        ) as hosted:
            yield hosted


@cache
def session() -> boto3.Session:
    return boto3.Session()


def connect(port: int, key: AccessKey | None, *, tls: bool = False, **config: Any) -> Any:
    """Anonymous without a key."""
    config = {"signature_version": "s3v4" if key else UNSIGNED, "read_timeout": HANG_S, "proxies": {}, **config}
    return session().client(
        "s3",
        "us-east-1",
        endpoint_url=f"http{'s' * tls}://127.0.0.1:{port}",
        verify=False,
        aws_access_key_id=key.id if key else "none",
        aws_secret_access_key=key.secret if key else "none",
        config=Config(retries={"total_max_attempts": 1}, **config),
    )


@dataclass
class Site:
    hosted: Hosted
    wait: Callable
    s3: Any
    paid: PaidNetwork

    def connect(self, key: AccessKey | None, **config: Any) -> Any:
        return connect(self.hosted.port, key, **config)

    def fetch(self, url: str, method: str = "GET", body: bytes | None = None, **headers: str) -> tuple[HTTPResponse, bytes]:
        """Without a signature of its own; always sent to the server, whatever host the URL names."""
        parts, connection = urlsplit(url), HTTPConnection("127.0.0.1", self.hosted.port, timeout=HANG_S)
        sent = {name.replace("_", "-"): value for name, value in headers.items()} | {"Host": parts.netloc or "localhost"}
        try:
            connection.request(method, f"{parts.path}?{parts.query}", body, sent)
            response = connection.getresponse()
            return response, response.read()
        finally:
            connection.close()


def code(call: Callable, **arguments: Any) -> str:
    with pytest.raises(ClientError) as caught:
        call(**arguments)
    return caught.value.response["Error"]["Code"]


def read(s3: Any, bucket: str, key: str, **arguments: Any) -> bytes:
    return s3.get_object(Bucket=bucket, Key=key, **arguments)["Body"].read()
