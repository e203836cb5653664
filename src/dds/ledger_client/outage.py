"""Marks operations that are costly to repeat: their ledger requests wait while this machine's own link is down.

Other commands fail instead. transport/presence.py decides whether the link is down, and how long to wait.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from dds.primitives.errors import LinkDown, PeerTimeout, PeerUnreachable, RemoteError
from dds.runtime.logs import TOLD
from dds.transport.link import OUTAGES_MAX, Link
from dds.transport.long_outage import keeps_waiting

RETRY_S_MAX: Final = 30  # between a long put's requests to a ledger that is down


@dataclass(slots=True)
class _Operation:
    may_wait: bool = True


_operation: Final[ContextVar[_Operation]] = ContextVar("ledger_operation")


@contextmanager
def surviving_outages() -> Iterator[None]:
    """Applies to ledger requests in this block, and in tasks that it starts."""
    operation = _Operation()
    token = _operation.set(operation)
    try:
        yield
    finally:
        operation.may_wait = False  # for tasks that outlive the block
        _operation.reset(token)


def is_silence(errors: Collection[RemoteError]) -> bool:
    """Whether each came from waiting in vain, and none from a refusal."""
    return all(isinstance(error, PeerTimeout) or error.fields.get("silent") for error in errors)


async def waited_for_link(link: Link, errors: Collection[RemoteError], outages: int) -> bool:
    """Whether `errors`, one for each host, came from an outage that may be over. `outages`: earlier ones of this request.

    Raises:
        LinkDown: it lasts too long.
    """
    operation = _operation.get(None)
    if operation is None or not operation.may_wait:
        return False
    try:
        if is_silence(errors) and outages < OUTAGES_MAX and await link.wait_online(_tell):
            return True
    except LinkDown:
        operation.may_wait = False  # cleaning up after this failure does not wait again
        raise
    if all(isinstance(error, PeerTimeout | PeerUnreachable) for error in errors) and keeps_waiting("the ledger"):
        await asyncio.sleep(min(1 + outages, RETRY_S_MAX))
        return True
    return False


def _tell(text: str) -> None:
    if text:
        logging.getLogger(TOLD).warning("%s", text)
