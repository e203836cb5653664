from __future__ import annotations

import hashlib
from asyncio import all_tasks, current_task
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import pytest

from dds.runtime.tasks import cancel_all
from dds.s3.hosting import Hosted
from tests.support.network.in_thread import in_thread
from tests.support.network.paid_network import PaidNetwork, paid_network
from tests.support.network.s3_kit import Site, connect, machine


@pytest.fixture(scope="module", autouse=True)
def no_aws_settings(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        patch.setenv("no_proxy", "*")
        patch.delenv("AWS_PROFILE", raising=False)
        for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):
            patch.setenv(name, str(tmp_path_factory.getbasetemp() / "none"))
        yield


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    @asynccontextmanager
    async def opening() -> AsyncIterator[tuple[Hosted, PaidNetwork]]:
        async with paid_network(tmp_path_factory.mktemp("s3"), 4) as paid, machine(paid, "server") as hosted:
            yield hosted, paid
        await cancel_all(all_tasks() - {current_task()})  # aiohttp still waits for the bodies of refused uploads

    with in_thread(opening()) as ((hosted, paid), wait):
        yield Site(hosted, wait, connect(hosted.port, hosted.default_key), paid)


@pytest.fixture
def bucket(site: Site, request: pytest.FixtureRequest) -> str:
    name = hashlib.sha256(request.node.name.encode()).hexdigest()[:20]
    site.s3.create_bucket(Bucket=name)
    return name
