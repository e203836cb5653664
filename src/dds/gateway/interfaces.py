"""The interfaces that the gateway depends on: a source of content, extra routes and the denylist."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from aiohttp import web

from dds.client.read.handles import ContentHandle
from dds.content.block import Ref
from dds.primitives.cid import CID, cid_text
from dds.runtime.logs import TOLD
from dds.runtime.proxies import Origin
from dds.storage.node_state.denylist import DenylistFile


class Contents(Protocol):
    """The part of client/session.py that the gateway uses."""

    def reading(self, cid: CID) -> AbstractAsyncContextManager[tuple[ContentHandle, Ref]]: ...

    def saw(self, content: CID, ref: Ref, block: bytes) -> None: ...

    def has_at_hand(self, cid: CID) -> bool: ...


# A route for requests of any method that are not for content. It may raise Refusal or DDSError.
RouteHandler = Callable[[web.BaseRequest, Origin], Awaitable[web.StreamResponse]]

# For a CID on the denylist, the status (410 or 451) and message; otherwise None.
Refused = Callable[[CID], tuple[int, str] | None]


def refused_by(denylist: DenylistFile) -> Refused:
    """Return a check against the denylist file's current state, which warns once about invalid lines."""
    reported: tuple[str, ...] = ()

    def listed() -> frozenset[CID]:
        nonlocal reported
        found = denylist.look()
        if found.problems != reported:
            reported = found.problems
            for problem in reported:
                logging.getLogger(TOLD).warning("%s: %s", denylist.path, problem)
        return found.contents

    def refused(content: CID) -> tuple[int, str] | None:
        return (410, f"this gateway does not serve {cid_text(content)}") if content in listed() else None

    listed()
    return refused


def nothing_refused(content: CID) -> tuple[int, str] | None:
    return None
