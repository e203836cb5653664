"""A node's thread pool behaves under `run_in_executor` as the standard one does."""

import asyncio
import concurrent.futures
import gc
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

from dds.runtime.threads import LoopThreads
from tests.support.patience import HANG_S


@pytest.fixture(params=[lambda count: LoopThreads("test", count), ThreadPoolExecutor], ids=["ours", "standard"])
def pool_of(request):
    return request.param


def run(pool, work, *args):
    return asyncio.get_running_loop().run_in_executor(pool, work, *args)


def fail(error, *_):
    raise error


async def test_jobs_run_side_by_side_in_no_more_threads_than_allowed(pool_of):
    together = threading.Barrier(3, timeout=HANG_S)

    def meet(number):
        together.wait()
        return number, threading.get_ident()

    with pool_of(3) as pool:
        for _ in range(2):
            numbers, threads = zip(*await asyncio.gather(*(run(pool, meet, number) for number in range(300))), strict=True)
            assert (numbers, len(set(threads))) == (tuple(range(300)), 3)


async def test_jobs_in_turn_need_one_thread():
    with LoopThreads("test") as pool:
        assert len({await run(pool, threading.get_ident) for _ in range(50)}) == 1


@pytest.mark.parametrize(
    ("raised", "seen"),
    [(OSError, OSError), (concurrent.futures.CancelledError, asyncio.CancelledError), (StopIteration, RuntimeError)],
)
async def test_an_error_reaches_the_caller_and_the_thread_goes_on(raised, seen):
    with LoopThreads("test", 1) as pool:
        with pytest.raises(seen):
            await run(pool, fail, raised)
        assert await run(pool, abs, -1) == 1


async def test_cancelling_drops_a_waiting_job_and_lets_a_running_one_end(pool_of):
    began, may_end, done = threading.Event(), threading.Event(), []
    with pool_of(1) as pool:
        running = run(pool, lambda: (began.set(), may_end.wait(HANG_S), done.append("running")))
        waiting = run(pool, done.append, "waiting")
        await asyncio.to_thread(began.wait, HANG_S)
        running.cancel(), waiting.cancel()
        await asyncio.sleep(0)  # the standard pool hears of it through the loop
        may_end.set()
        await run(pool, done.append, "later")
    assert done == ["running", "later"]


@pytest.mark.parametrize("cancels", [False, True])
async def test_a_shutdown_ends_or_cancels_what_waits_and_refuses_more(pool_of, cancels):
    pool, began, may_end = pool_of(1), threading.Event(), threading.Event()
    jobs = [run(pool, lambda: began.set() or may_end.wait(HANG_S)), run(pool, bool, 1)]
    await asyncio.to_thread(began.wait, HANG_S)
    pool.shutdown(wait=False, cancel_futures=cancels)
    may_end.set()
    pool.shutdown()
    await asyncio.wait(jobs)
    assert (jobs[0].result(), jobs[1].cancelled()) == (True, cancels)
    with pytest.raises(RuntimeError):
        run(pool, bool)


@pytest.mark.parametrize("work", [id, lambda buffer: fail(OSError, buffer)], ids=["returns", "raises"])
async def test_an_idle_thread_keeps_no_argument_and_needs_no_collector_for_that(work):
    buffer, is_freed = memoryview(b"borrowed"), threading.Event()
    weakref.finalize(buffer, is_freed.set)
    gc.disable()
    try:
        with LoopThreads("test") as pool:
            await asyncio.gather(run(pool, work, buffer), return_exceptions=True)
            del buffer
            assert await asyncio.to_thread(is_freed.wait, HANG_S)
    finally:
        gc.enable()
