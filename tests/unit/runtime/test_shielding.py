"""Shielded work outlives its waiter, and only a failure that nobody handles is logged."""

import asyncio
import gc

import pytest

from dds.platforms.shielding import shielded


@pytest.mark.parametrize("is_handled", [True, False])
async def test_a_failure_after_the_waiter_has_gone_is_logged_only_if_nobody_takes_it(is_handled):
    loop, logged = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: logged.append(context["message"]))
    shared = loop.create_future()
    shielded(shared).cancel()
    await asyncio.sleep(0)
    shared.set_exception(ValueError())
    await asyncio.sleep(0)
    if is_handled:
        assert isinstance(shared.exception(), ValueError)
    del shared
    gc.collect()
    assert logged == ([] if is_handled else ["Future exception was never retrieved"])


async def test_the_other_waiters_get_the_result_the_failure_or_the_cancellation():
    shared = [asyncio.get_running_loop().create_future() for _ in range(3)]
    waiters = [shielded(each) for each in shared]
    for each in shared:
        shielded(each).cancel()
    shared[0].set_result(1)
    shared[1].set_exception(ValueError())
    shared[2].cancel()
    outcomes = await asyncio.gather(*waiters, return_exceptions=True)
    assert [type(each) for each in outcomes] == [int, ValueError, asyncio.CancelledError]
