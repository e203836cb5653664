"""A cancellation ends the thread that passes over a source."""

import asyncio
import os
from threading import Event

import pytest

from dds.content.chunking import FASTCDC
from dds.primitives.errors import UnavailableError
from dds.primitives.units import MIB
from dds.runtime.tasks import in_stoppable_thread
from dds.storage.trees.probing import take_probe
from dds.storage.trees.redundancy import measure_redundancy
from dds.storage.trees.source import compute_cid, measure_dag
from dds.storage.trees.source_types import SourceOptions
from dds.storage.trees.stopping import stopped_by


@pytest.mark.parametrize("work", [compute_cid, measure_dag, take_probe, measure_redundancy])
async def test_a_cancelled_pass_ends_without_a_result(tmp_path, work):
    (tmp_path / "a").write_bytes(b"a")
    loop, begun, cancelled = asyncio.get_running_loop(), asyncio.Event(), Event()
    outcome = loop.create_future()

    def run():
        loop.call_soon_threadsafe(begun.set)
        cancelled.wait()
        try:
            result = work(tmp_path, SourceOptions())
        except UnavailableError as error:
            result = error
        loop.call_soon_threadsafe(outcome.set_result, result)

    task = asyncio.create_task(in_stoppable_thread(run))
    await begun.wait()
    task.cancel()
    await asyncio.wait([task])
    cancelled.set()
    assert isinstance(await outcome, UnavailableError)


def test_a_large_file_is_not_read_to_its_end(tmp_path):
    class AfterChecks(Event):
        checks = 0

        def is_set(self):
            self.checks += 1
            return self.checks > 10

    (image := tmp_path / "disk.img").touch()
    os.truncate(image, 256 * MIB)
    with stopped_by(AfterChecks()), pytest.raises(UnavailableError):
        measure_dag(image, SourceOptions(chunker=FASTCDC))
