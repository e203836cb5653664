"""A NATS JetStream stream as a log: entries numbered from 1, appended behind a fence, read in order, on a majority of servers.

Sets up the stream, appends to it, and keeps reading when servers fail. Entries are opaque bytes. An unacknowledged append may
still have succeeded; nats.py finds out by reading.

    stream     dds-ledger-NETWORK, one subject, file storage, nothing expires, is purged or deleted
    trimming   once the hosts have pruned their blocks, a temporary limit removes the oldest entries
    fence      Nats-Expected-Last-Sequence: an append after anything but the last entry is refused
    retries    Nats-Msg-Id, the entry's hash: duplicates are not stored

Source: docs/manual/engines.md; NATS "JetStream wire API" (docs.nats.io), docs/why/ledger.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Final

from nats.aio.msg import Msg
from nats.js import JetStreamContext
from nats.js.api import (
    AckPolicy,
    ConsumerConfig,
    DeliverPolicy,
    DiscardPolicy,
    RetentionPolicy,
    StorageType,
    StreamConfig,
    StreamInfo,
)
from nats.js.errors import APIError, NotFoundError

from dds.engines.nats_link import FAILURES, NatsLink, raise_if_cancelled
from dds.engines.port import LeftBehind
from dds.primitives.errors import ConfigError, UnavailableError
from dds.primitives.hashing import sha256
from dds.wire.ledger_block import ENTRY_BYTES_MAX

SCHEME: Final = "nats://"
REPLICAS: Final = 3
OPEN_S: Final = 30.0  # long enough for a new cluster to elect its leaders
REQUEST_S: Final = 2.0
RETRY_S: Final = 0.2  # between attempts while no server leads
REFUSED_PAUSE_S: Final = 1.0  # before a running host tries a refused login again; doubled with each refusal
REFUSED_PAUSE_S_MAX: Final = 60.0
IDLE_S: Final = 1.0  # after this long without an entry, check that the servers still know the reader
BATCH_MAX: Final = 64  # entries in memory while catching up
READER_IDLE_S: Final = 30.0  # the servers forget a reader that is idle for this long
TRIM_SHARE: Final = 16  # trimming less than 1/16 of the log is not worth changing its settings
DUPLICATES_S: Final = 120.0
HEADER_BYTES: Final = 1024  # reserved for an append's headers within the server's size limit
WRONG_LAST_SEQUENCE: Final = frozenset((10071, 10164))  # the server's codes for a failed fence
NO_MESSAGE: Final = 10037
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_NAME: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")
_HOST: Final = re.compile(r"(?:[^@,]+@)?[^@:,/\s]+:\d{1,5}")

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class LogEntry:
    sequence: int
    payload: bytes
    stored_ms: int  # the log's timestamp, the same for every reader


def parse_servers(address: str) -> tuple[str, ...]:
    """Split `nats://host:port,host:port` into one address per server. `user:password@` may precede each host.

    Raises:
        ConfigError: the address is malformed.
    """
    hosts = address.removeprefix(SCHEME).split(",")
    if not address.startswith(SCHEME) or not all(_HOST.fullmatch(host) for host in hosts):
        shown = re.sub("//.*@", "//...@", address)  # keep the password out of logs
        raise ConfigError(f"{shown!r} is not a list of NATS servers", hint="nats://host:port,host:port,host:port")
    return tuple(SCHEME + host for host in hosts)


class NatsLog:
    """One host's connection to the log. `last` is the highest sequence that this host has heard of."""

    def __init__(self, servers: Sequence[str], network: str, *, replicas: int = REPLICAS, first: int = 1) -> None:
        """`servers` are addresses as `parse_servers` takes them. `first` is the number of a new stream's first entry.

        Raises:
            ConfigError: a malformed address, or a network that cannot name a stream.
        """
        if _NAME.fullmatch(network) is None:
            raise ConfigError(
                f"network name {network!r} is not a valid NATS stream name", hint="use letters, digits, '-' and '_'"
            )
        self.stream = f"dds-ledger-{network}"
        self.subject = f"dds.ledger.{network}"
        self.last = 0
        self.trouble = ""  # why the log is stalled, for messages
        each = [server for address in servers for server in parse_servers(address)]
        self._link = NatsLink(each, self.stream, ENTRY_BYTES_MAX + HEADER_BYTES, REQUEST_S)
        self._replicas, self._first = replicas, first

    # -- the connection and the stream --------------------------------------------------------------------------------------

    async def open(self) -> None:
        """Connect, and create the stream if this is the first host.

        Raises:
            ConfigError: the login or a permission is refused, the stream has other settings, or the size limit is too low.
            UnavailableError: no server, or no majority, within OPEN_S.
        """
        try:
            async with asyncio.timeout(OPEN_S):
                info = await self._have_stream()
        except TimeoutError:
            await self.close()
            raise UnavailableError(f"no NATS majority for the ledger's log in {OPEN_S:.0f} s: {self.trouble}") from None
        except BaseException:
            await self.close()
            raise
        self.last = info.state.last_seq

    async def close(self) -> None:
        await self._link.close()

    async def _have_stream(self) -> StreamInfo:
        wanted = self._wanted()
        while True:
            raise_if_cancelled()
            try:
                await self._link.open()
                try:
                    info = await self._link.jetstream.stream_info(self.stream)
                    if info.config.discard == DiscardPolicy.OLD:  # a host was killed while it trimmed
                        info = await self._link.jetstream.update_stream(_without_limit(info.config))
                except NotFoundError:
                    info = await self._link.jetstream.add_stream(wanted)
                break
            except (*FAILURES, UnavailableError) as error:
                self.trouble = _words(error)
                if self._link.denied:
                    raise ConfigError(
                        f"the NATS servers do not let this host's login use the ledger's log: {self._link.denied}",
                        hint=f"it needs {self.subject}, $JS.API.> and _INBOX.>",
                    ) from None
                await asyncio.sleep(RETRY_S)
        for name in ("subjects", "storage", "num_replicas", "retention", "discard", "deny_delete", "deny_purge", "max_age"):
            found, expected = getattr(info.config, name), getattr(wanted, name)
            if found != expected and not (name == "num_replicas" and found > expected):  # see nats_replicas.py
                raise ConfigError(f"stream {self.stream} has {name} = {found!r}, but the ledger needs {expected!r}")
        self.trouble = ""
        return info

    async def trim(self, to: int) -> None:
        """Remove the entries up to `to`, if they are a large enough part of the log.

        Raises:
            UnavailableError: no answer; they may have been removed, or will be by the next call.
        """
        try:
            info = await self._link.jetstream.stream_info(self.stream)
            first, last = info.state.first_seq, info.state.last_seq
            if (to - first + 1) * TRIM_SHARE < last - first + 1 or to >= last:
                return
            limited = replace(info.config, max_msgs=last - to, discard=DiscardPolicy.OLD)
            await self._link.jetstream.update_stream(limited)
            await self._link.jetstream.update_stream(_without_limit(info.config))
        except FAILURES as error:
            raise UnavailableError(f"the ledger's log was not trimmed: {error}") from None
        finally:
            raise_if_cancelled()
        logger.info("trimmed entries %d to %d of the ledger's log", first, to)

    def _wanted(self) -> StreamConfig:
        return StreamConfig(
            name=self.stream,
            subjects=[self.subject],
            storage=StorageType.FILE,
            num_replicas=self._replicas,
            retention=RetentionPolicy.LIMITS,
            discard=DiscardPolicy.NEW,  # a full stream refuses appends instead of dropping entries
            max_age=0,
            max_msg_size=ENTRY_BYTES_MAX + HEADER_BYTES,
            duplicate_window=DUPLICATES_S,
            deny_delete=True,
            deny_purge=True,
            first_seq=self._first if self._first > 1 else None,
        )

    # -- appending ----------------------------------------------------------------------------------------------------------

    async def append(self, payload: bytes, *, after: int) -> bool:
        """Append `payload` as entry `after + 1`, durably on a majority. Returns False if the fence refused it.

        Raises:
            UnavailableError: no answer. The append may have succeeded, or still may; retrying is safe.
        """
        headers = {
            "Nats-Expected-Stream": self.stream,
            "Nats-Expected-Last-Sequence": str(after),
            "Nats-Msg-Id": sha256(payload).hex(),
        }
        try:
            ack = await self._link.jetstream.publish(self.subject, payload, timeout=REQUEST_S, headers=headers)
        except APIError as error:
            if error.err_code in WRONG_LAST_SEQUENCE:
                self.last = max(self.last, _named_sequence(error))
                return False
            raise UnavailableError(f"the log rejected the entry: {error}") from None
        except FAILURES as error:
            raise UnavailableError(f"the log did not answer: {error}") from None
        finally:
            raise_if_cancelled()
        self.last = max(self.last, ack.seq)
        return ack.seq == after + 1

    # -- reading ------------------------------------------------------------------------------------------------------------

    async def entries(self, after: int) -> AsyncGenerator[LogEntry]:
        """Yield every entry after `after`, in order and forever, through any failure that leaves a majority.

        Raises:
            CorruptError: an entry is permanently lost.
        """
        at, refused_pause_s = after, REFUSED_PAUSE_S
        while True:
            raise_if_cancelled()
            pause_s = RETRY_S
            try:
                await self._link.open()
                refused_pause_s = REFUSED_PAUSE_S
                async with self._reader(at) as reader:
                    async for entry in self._read(reader, at):
                        at = entry.sequence
                        self.last = max(self.last, at)
                        self.trouble = ""
                        yield entry
            except (*FAILURES, UnavailableError, ConfigError) as error:
                if self.trouble != _words(error):
                    logger.warning("the ledger's log after entry %d: %s", at, error)
                self.trouble = _words(error)
                if isinstance(error, ConfigError):  # an operator must act, so back off
                    pause_s, refused_pause_s = refused_pause_s, min(2 * refused_pause_s, REFUSED_PAUSE_S_MAX)
            await asyncio.sleep(pause_s)

    @contextlib.asynccontextmanager
    async def _reader(self, after: int) -> AsyncIterator[JetStreamContext.PullSubscription]:
        info = await self._link.jetstream.stream_info(self.stream)
        if info.state.last_seq < after:  # a leader that is still catching up, or another stream of this name
            raise UnavailableError(f"the log ends at {info.state.last_seq}, but this ledger has applied {after}")
        self.last = info.state.last_seq  # discard a sequence that a dead leader never committed
        config = ConsumerConfig(
            deliver_policy=DeliverPolicy.BY_START_SEQUENCE,
            opt_start_seq=after + 1,
            ack_policy=AckPolicy.NONE,
            inactive_threshold=READER_IDLE_S,
            num_replicas=1,
            mem_storage=True,
        )
        reader = await self._link.jetstream.pull_subscribe(self.subject, stream=self.stream, config=config)
        try:
            yield reader
        finally:
            with contextlib.suppress(*FAILURES):
                await reader.unsubscribe()

    async def _read(self, reader: JetStreamContext.PullSubscription, at: int) -> AsyncIterator[LogEntry]:
        """Yield the reader's entries while there is no gap. Returns when a new reader is needed."""
        while True:
            raise_if_cancelled()
            try:
                messages = await reader.fetch(max(1, min(self.last - at, BATCH_MAX)), timeout=IDLE_S)
            except TimeoutError:
                if self.last > at or not await self._is_known(reader):
                    return
                await self._ask_leader()
                continue
            for message in messages:
                entry = _entry(message)
                if entry.sequence > at + 1:
                    await self._confirm(at + 1)
                    return
                if entry.sequence == at + 1:
                    at += 1
                    yield entry

    async def _ask_leader(self) -> None:
        """Check for a leader: a server without a majority still serves readers, which would look like an idle ledger."""
        info = await self._link.jetstream.stream_info(self.stream)
        if self._replicas > 1 and not (info.cluster and info.cluster.leader):
            raise UnavailableError("the NATS servers have no majority")
        self.last, self.trouble = max(self.last, info.state.last_seq), ""

    @staticmethod
    async def _is_known(reader: JetStreamContext.PullSubscription) -> bool:
        """Return whether the servers still know this reader. It is lost with the one server that kept it."""
        with contextlib.suppress(*FAILURES):
            await reader.consumer_info()
            return True
        return False

    async def _confirm(self, sequence: int) -> None:
        """
        Raises:
            CorruptError: the log itself lacks the entry, rather than the reader having missed it.
        """
        try:
            await self._link.jetstream.get_msg(self.stream, sequence)
        except NotFoundError as error:
            if error.err_code == NO_MESSAGE:
                raise LeftBehind(
                    f"entry {sequence} of the ledger's log {self.stream} is gone",
                    hint="this host was offline for longer than the log is retained: move its ledger.sqlite aside and restore "
                    "from another host's checkpoint: dds ledger restore NODEID@host:port",
                ) from None
            raise


def _words(error: Exception) -> str:
    return str(error) or "the NATS servers do not answer"


def _without_limit(config: StreamConfig) -> StreamConfig:
    return replace(config, max_msgs=-1, discard=DiscardPolicy.NEW)


def _entry(message: Msg) -> LogEntry:
    about = message.metadata
    stored = about.timestamp.replace(tzinfo=UTC) if about.timestamp.tzinfo is None else about.timestamp
    return LogEntry(about.sequence.stream, message.data, (stored - _EPOCH) // timedelta(milliseconds=1))


def _named_sequence(error: APIError) -> int:
    """Extract the last sequence from a refusal ("wrong last sequence: 17"); 0 if it has none."""
    found = re.search(r"\d+\s*$", error.description or "")
    return int(found.group()) if found else 0
