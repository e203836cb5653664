"""The origin's interface for its own home: submit a put and follow its progress. Source: docs/spec/origin.md.

Only the holder of the home's identity key, on this machine, is admitted, because a job names a path that the daemon reads with
its own permissions.
"""

from __future__ import annotations

import os
import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, TypeVar

from msgspec import structs

from dds.node.origin.puts import Origin
from dds.node.part import Part
from dds.primitives.cid import CID
from dds.primitives.errors import InputError, NotFoundError
from dds.primitives.units import KIB
from dds.transport.routes import Request, Response, Route, message_response, refusal
from dds.wire.codec import decode
from dds.wire.origin import (
    ORIGIN_JOB_BYTES_MAX,
    ORIGIN_JOBS_BYTES_MAX,
    ORIGIN_PUT_BYTES_MAX,
    PATH_BYTES_MAX,
    Forget,
    KeptJob,
    OriginJob,
    OriginJobs,
    OriginPut,
)

T = TypeVar("T")
SMALL: Final = 4 * KIB  # the size limit of small messages
Handler = Callable[[Request], Awaitable[Response]]


class OriginPart(Part):
    """The origin as a part of a node."""

    def __init__(self, origin: Origin) -> None:
        self.origin = origin

    def routes(self) -> list[Route]:
        jobs, job, kept = "/v1/origin/jobs", "/v1/origin/jobs/{job}", "/v1/origin/kept"
        one, many = ORIGIN_JOB_BYTES_MAX, ORIGIN_JOBS_BYTES_MAX
        return [
            Route("POST", jobs, self._for_owner(self._post_job), ORIGIN_PUT_BYTES_MAX, one, peer_required=True),
            Route("GET", jobs, self._for_owner(self._get_jobs), max_reply_bytes=many, peer_required=True),
            Route("GET", job, self._for_owner(self._get_job), max_reply_bytes=one, peer_required=True),
            Route("POST", kept, self._for_owner(self._post_kept), ORIGIN_PUT_BYTES_MAX, one, peer_required=True),
            Route("GET", f"{kept}/{{job}}", self._for_owner(self._get_kept), max_reply_bytes=one, peer_required=True),
            Route("POST", "/v1/origin/send", self._for_owner(self._post_send), SMALL, many, peer_required=True),
            Route("POST", "/v1/origin/forget", self._for_owner(self._post_forget), SMALL, SMALL, peer_required=True),
        ]

    async def start(self) -> None:
        await self.origin.start()

    async def stop(self) -> None:
        await self.origin.stop()

    def health(self) -> Mapping[str, object]:
        return {"origin": self.origin.summary()}

    def _for_owner(self, handler: Handler) -> Handler:
        async def checked(request: Request) -> Response:
            if not (request.is_direct and self.origin.is_own_machine(request.address)) or request.peer != self.origin.owner:
                return refusal(403, "not-owner", "only this origin's own home may send this request, from the same machine")
            return await handler(request)

        return checked

    async def _post_job(self, request: Request) -> Response:
        job = await self.origin.submit(_put_of(request))
        return message_response(self._known(job.id), 201)

    async def _post_kept(self, request: Request) -> Response:
        job = await self.origin.submit(_put_of(request), is_kept=True)
        return message_response(self._known_kept(job.id), 201)

    async def _get_kept(self, request: Request) -> Response:
        return message_response(self._known_kept(request.params["job"]))

    async def _post_send(self, _request: Request) -> Response:
        return message_response(OriginJobs(self.origin.send_now()))

    async def _post_forget(self, request: Request) -> Response:
        asked = decode(request.body, Forget, max_bytes=SMALL)
        return message_response(await self.origin.forget(CID(asked.content)))

    async def _get_jobs(self, _request: Request) -> Response:
        return message_response(OriginJobs(self.origin.jobs()))

    async def _get_job(self, request: Request) -> Response:
        return message_response(self._known(request.params["job"]))

    def _known(self, job: str) -> OriginJob:
        return _found(self.origin.job(job))

    def _known_kept(self, job: str) -> KeptJob:
        return _found(self.origin.kept_job(job))


def _put_of(request: Request) -> OriginPut:
    put = decode(request.body, OriginPut, max_bytes=ORIGIN_PUT_BYTES_MAX)
    if not os.path.isabs(put.path) or len(put.path) > PATH_BYTES_MAX or b"\0" in put.path:
        raise InputError("a put submitted to the daemon needs an absolute path")
    if (cost_max := request.query().get("cost_max")) is None:
        return put
    if not re.fullmatch(r"[0-9]{1,19}", cost_max):
        raise InputError("cost_max must be a number of base units")
    return structs.replace(put, cost_max=int(cost_max))


def _found(report: T | None) -> T:
    if report is None:
        raise NotFoundError("no such job", hint="it may have finished and been removed; see: dds node status")
    return report
