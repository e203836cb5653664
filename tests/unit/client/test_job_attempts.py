"""A job makes no attempt that would pay for the same data again."""

import asyncio

import pytest

from dds.client.payment.offers import accept
from dds.client.results import PutOptions
from dds.client.write.job import Job
from dds.content.private import Keys
from dds.primitives.errors import SourceChangedError
from dds.storage.client_state.catalog import Catalog


@pytest.mark.parametrize(("dedup", "expected"), [("off", 1), ("network", 2)])
def test_a_put_through_the_daemon_is_repeated_only_if_it_can_reuse(tmp_path, dedup, expected):
    attempts = []

    async def attempt(confirm):
        attempts.append(confirm)
        raise SourceChangedError("the source changed")

    with Catalog(tmp_path / "catalog") as catalog:
        job = Job(catalog.jobs, tmp_path, PutOptions(ack="fast", dedup=dedup))
        with pytest.raises(SourceChangedError):
            asyncio.run(job.run(Keys(bytes(32)), accept, attempt))
    assert len(attempts) == expected
