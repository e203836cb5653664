import asyncio

from dds.runtime.coalescing import Coalescer, in_one_thread


async def test_simultaneous_calls_share_a_run_and_neither_an_error_nor_a_cancellation_reaches_the_others():
    runs = []
    together = Coalescer(in_one_thread, runs.append)
    calls = [asyncio.create_task(together(lambda n=n: 6 // n)) for n in (1, 0, 2, 3)]
    await asyncio.sleep(0)
    calls[0].cancel()
    cancelled, failed, *results = await asyncio.gather(*calls, return_exceptions=True)
    assert (type(cancelled), type(failed), results, len(runs)) == (asyncio.CancelledError, ZeroDivisionError, [3, 2], 1)
    assert (await together(lambda: "later"), len(runs)) == ("later", 2)
