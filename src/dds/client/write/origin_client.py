"""Hands a put to the home's origin daemon and waits: with `--ack fast` until the content is safe on the network, with `--ack
local` only until the daemon has a durable copy.

Finds the daemon through state.json and interprets its reports.
Source: docs/spec/origin.md.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, BinaryIO, Final, Literal, TypeVar

from msgspec.structs import asdict, astuple

from dds.client.discovery.network import Network
from dds.client.results import Payment, Progress, PutOptions, PutResult
from dds.primitives.cid import CID
from dds.primitives.errors import (
    CorruptError,
    DDSError,
    DiskFullError,
    FormatError,
    InputError,
    LimitError,
    NotEnoughNodes,
    OverLimit,
    PeerProtocolError,
    PeerUnreachable,
    SourceChangedError,
    StorageError,
    UnavailableError,
)
from dds.primitives.ids import NodeID, id_text, parse_id
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import Home
from dds.transport.client import PeerClient
from dds.wire.codec import decode, encode
from dds.wire.discovery import READY_PATH
from dds.wire.origin import (
    DONE,
    FAILED,
    ORIGIN_JOB_BYTES_MAX,
    ORIGIN_JOBS_BYTES_MAX,
    READING,
    WAITING,
    Forget,
    Forgotten,
    KeptJob,
    OriginJob,
    OriginJobs,
    OriginPut,
    OriginResult,
)

T = TypeVar("T")
LOCAL: Final = "local"
POLL_S: Final = 0.1
REQUEST_TIMEOUT_S: Final = 10.0
FORGET_TIMEOUT_S: Final = 60.0  # an upload in progress has to end first
_JOBS: Final = "/v1/origin/jobs"
_KEPT: Final = "/v1/origin/kept"
_SEND: Final = "/v1/origin/send"
_FORGET: Final = "/v1/origin/forget"
_KINDS: Final = {
    kind.code: kind
    for kind in (InputError, OverLimit, SourceChangedError, LimitError, DiskFullError, StorageError, CorruptError)
}


@asynccontextmanager
async def own_daemon(home: Home, network: Network) -> AsyncIterator[OriginClient]:
    """Connect to the daemon separately. The session's connection may use the node's public address, which accepts no jobs."""
    async with PeerClient(network.key, network=network.name) as client:
        yield OriginClient(home, client)


class OriginClient:
    """A client of this home's daemon, authenticated with this home's identity."""

    def __init__(self, home: Home, client: PeerClient) -> None:
        """Raises InputError if this home runs no origin daemon."""
        state = home.node.read_state()
        if state is None or "origin" not in state.roles:
            raise _no_daemon()
        self._home = home
        self._client = client
        self._node = NodeID(parse_id(state.id))
        client.learn(self._node, [parse_host_port(state.address)])

    async def put(
        self, source: Path | BinaryIO, options: PutOptions, progress: Callable[[Progress], None], cost_max: int | None = None
    ) -> PutResult:
        """Hand `source` to the daemon. With ack "fast", wait until every segment has k + ceil(2m/3) receipts; with "local",
        until the daemon has its own copy on disk. The daemon does the rest, for at most `cost_max` base units.

        Raises:
            InputError: the source is not a path or is invalid, or no daemon is running.
            SourceChangedError, LimitError, StorageError: the daemon could not copy the source.
            NotEnoughNodes: with "fast", the first attempt failed; the daemon keeps retrying.
            UnavailableError: the connection to the daemon was lost.
        """
        if not isinstance(source, Path):
            raise InputError(f"--ack {options.ack} needs a file or directory", hint="write standard input to a file first")
        put = OriginPut(
            os.fsencode(source.absolute()),
            options.class_name,
            options.k,
            options.m,
            options.chunker,
            bool(options.hidden),
            options.follow_symlinks,
            options.dedup,
            options.term,
            options.price_max,
            options.archive_after_days,
            tuple(options.exclude),
            options.sealed,
            cost_max,
            options.preserve_mode,
            options.preserve_mtime,
        )
        if options.ack == LOCAL:
            return await self._keep(put, progress)
        job = self._decoded(await self._hand_over(_JOBS, put))
        while not (job.is_enough and job.result is not None):
            self._check(job)
            self._report_progress(job, progress)
            await asyncio.sleep(POLL_S)
            job = self._decoded(await self._ask(f"{_JOBS}/{job.job}"))
        return _put_result(job)

    async def _keep(self, put: OriginPut, progress: Callable[[Progress], None]) -> PutResult:
        kept = self._decoded_kept(await self._hand_over(_KEPT, put))
        while kept.job.result is None and kept.job.state != FAILED:
            self._report_progress(kept.job, progress)
            await asyncio.sleep(POLL_S)
            kept = self._decoded_kept(await self._ask(f"{_KEPT}/{kept.job.job}"))
        if kept.job.state == FAILED:
            self._check(kept.job)
        return replace(_kept_result(kept), origin_reachable=await self._is_reachable())

    async def _is_reachable(self) -> bool:
        """Whether the daemon has evidence that readers can reach it. The put has succeeded either way."""
        try:
            return json.loads(await self._ask(READY_PATH)).get("reachable") is True
        except DDSError, ValueError:
            return False

    async def _hand_over(self, path: str, put: OriginPut) -> bytes:
        try:
            return await self._client.post(
                self._node,
                path,
                encode(put),
                max_bytes=ORIGIN_JOB_BYTES_MAX,
                timeout_s=REQUEST_TIMEOUT_S,
            )
        except PeerUnreachable:  # a daemon that was killed leaves its state.json
            raise _no_daemon() from None

    async def send_now(self) -> list[OriginJob]:
        """Make the daemon upload its queue without waiting for more puts. Returns the jobs that are not on the network yet.

        Raises:
            InputError: no daemon is running. RemoteError
        """
        try:
            raw = await self._client.post(self._node, _SEND, b"", max_bytes=ORIGIN_JOBS_BYTES_MAX, timeout_s=REQUEST_TIMEOUT_S)
        except PeerUnreachable:
            raise _no_daemon() from None
        return decode(raw, OriginJobs, max_bytes=ORIGIN_JOBS_BYTES_MAX).jobs

    async def forget(self, content: CID) -> Forgotten:
        """Make the daemon stop uploading an object.

        Raises:
            InputError: no daemon is running. RemoteError
        """
        try:
            return await self._client.call(
                self._node, _FORGET, Forget(content), Forgotten, max_bytes=ORIGIN_JOB_BYTES_MAX, timeout_s=FORGET_TIMEOUT_S
            )
        except PeerUnreachable:
            raise _no_daemon() from None

    async def jobs(self) -> list[OriginJob]:
        """Return the daemon's jobs. Raises RemoteError."""
        raw = await self._client.get(self._node, _JOBS, max_bytes=ORIGIN_JOBS_BYTES_MAX, timeout_s=REQUEST_TIMEOUT_S)
        return decode(raw, OriginJobs, max_bytes=ORIGIN_JOBS_BYTES_MAX).jobs

    async def _ask(self, path: str) -> bytes:
        try:
            return await self._client.get(self._node, path, max_bytes=ORIGIN_JOB_BYTES_MAX, timeout_s=REQUEST_TIMEOUT_S)
        except PeerUnreachable:
            raise UnavailableError(
                "lost the connection to the origin daemon",
                hint=f"it resumes the put when restarted: {self._command('start')}, dds node status",
            ) from None

    def _command(self, action: Literal["start", "restart"]) -> str:
        from dds.runtime.service_control import service_command  # it loads psutil
        from dds.runtime.services import node_service

        return service_command(action, node_service(self._home))

    def _report_progress(self, job: OriginJob, progress: Callable[[Progress], None]) -> None:
        progress(Progress("copying" if job.state == READING else "sending", job.done_bytes, job.content_bytes or None))

    def _decoded(self, raw: bytes) -> OriginJob:
        return self._decode(raw, OriginJob)

    def _decoded_kept(self, raw: bytes) -> KeptJob:
        return self._decode(raw, KeptJob)

    def _decode(self, raw: bytes, kind: type[T]) -> T:
        try:
            return decode(raw, kind, max_bytes=ORIGIN_JOB_BYTES_MAX)
        except FormatError as error:
            raise PeerProtocolError(error.message, peer=id_text(self._node)) from None

    def _check(self, job: OriginJob) -> None:
        """Raise the job's error if it has failed or is waiting to retry."""
        if job.state == FAILED:
            kind: type[DDSError] = _KINDS.get(job.error_code, UnavailableError)
            raise kind(job.error, hint=job.hint or None)
        if job.state == WAITING:
            raise NotEnoughNodes(
                job.error, hint="the origin daemon has a copy, serves it and keeps retrying: dds node status", job=job.job
            )


def _no_daemon() -> InputError:
    return InputError(
        "this needs an origin daemon, but none is running in this home",
        hint="start one: dds daemon start (or dds node init --role origin, dds service start); dds put --ack all needs none",
    )


def _values(result: OriginResult) -> dict[str, Any]:
    return asdict(result) | {"payment": result.payment and Payment(*astuple(result.payment))}


def _put_result(job: OriginJob) -> PutResult:
    assert job.result is not None
    values = _values(job.result)
    unfinished = "the origin daemon finishes the rest, so keep this machine on until 'dds daemon send' returns"
    note = "all receipts have arrived" if job.state == DONE else unfinished
    return PutResult(**{**values, "content": CID(job.result.content), "notes": [note, *job.result.notes]})


def _kept_result(kept: KeptJob) -> PutResult:
    result = kept.job.result
    assert result is not None
    values = _values(result)
    values |= {"content": CID(result.content), "on_network": kept.job.state == DONE, "sent_by_ms": kept.send_by_ms or None}
    return PutResult(**values)
