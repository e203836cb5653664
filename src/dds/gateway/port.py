"""What the gateway needs from whoever has the contents: a client of DDS, or blocks in a test's memory."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from aiohttp import web

from dds.client.read.held import HeldContent
from dds.content.block import Ref
from dds.primitives.cid import CID, cid_text
from dds.storage.refused import RefusedList


class Contents(Protocol):
    """As client/client.py says it."""

    def reading(self, cid: CID) -> AbstractAsyncContextManager[tuple[HeldContent, Ref]]: ...

    def saw(self, content: CID, ref: Ref, block: bytes) -> None: ...

    def has_at_hand(self, cid: CID) -> bool: ...


# Answers requests of every method that are not for a content; it may raise Refusal or DDSError.
Door = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]

# Whether the operator refuses to serve this one: a status, 410 or 451, and why; None: served.
Refused = Callable[[CID], tuple[int, str] | None]


def host_of(request: web.BaseRequest) -> str:
    """By which the asker has come, with its port."""
    return request.headers.get("X-Forwarded-Host") or request.headers.get("Host") or ""


def scheme_of(request: web.BaseRequest) -> str:
    return "https" if request.headers.get("X-Forwarded-Proto", "").lower() == "https" else "http"


def refused_by(operator: RefusedList) -> Refused:
    """By what `dds node refuse` and the operator's editor have put on the list: it counts from the next request on."""

    def refused(content: CID) -> tuple[int, str] | None:
        return (410, f"this gateway does not serve {cid_text(content)}") if content in operator.look().contents else None

    return refused


def nothing_refused(content: CID) -> tuple[int, str] | None:
    return None
