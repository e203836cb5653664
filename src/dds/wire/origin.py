"""Messages between a home's command line and its origin daemon (docs/spec/origin.md).

    POST /v1/origin/jobs         OriginPut -> OriginJob     take over a put
    GET  /v1/origin/jobs         OriginJobs
    GET  /v1/origin/jobs/{job}   OriginJob
    POST /v1/origin/kept         OriginPut -> KeptJob       take over a put that its owner does not wait for
    GET  /v1/origin/kept/{job}   KeptJob
    POST /v1/origin/send         OriginJobs                 send waiting puts now; lists all that are not stored yet
    POST /v1/origin/forget       Forget -> Forgotten        stop sending an object

Requests must come from the same machine, under the home's identity key.
"""

from __future__ import annotations

from typing import Final

from dds.primitives.units import KIB, MIB
from dds.wire.codec import Message

PATH_BYTES_MAX: Final = 4096
ORIGIN_PUT_BYTES_MAX: Final = 64 * KIB
ORIGIN_JOB_BYTES_MAX: Final = 64 * KIB
ORIGIN_JOBS_MAX: Final = 256  # per daemon
KEPT_JOBS_MAX: Final = 2048  # per daemon, for puts that the owner does not wait for
ORIGIN_JOBS_BYTES_MAX: Final = 4 * MIB
NOTES_MAX: Final = 32
TEXT_CHARS_MAX: Final = 512

READING: Final = "reading"  # the source is being copied
GATHERING: Final = "gathering"  # waiting to be sent together with other small puts
SENDING: Final = "sending"
WAITING: Final = "waiting"  # an attempt failed; it will be retried
DONE: Final = "done"  # all receipts have arrived; the copy is kept for a while
FAILED: Final = "failed"  # permanently, because of the source or the request


class OriginPut(Message, frozen=True):
    path: bytes  # absolute, on this machine
    class_name: str
    k: int | None
    m: int | None
    chunker: str
    hidden: bool
    follow_symlinks: bool
    dedup: str = "network"
    term: str = ""
    price_max: int | None = None
    archive_after_days: int | None = None
    exclude: tuple[str, ...] = ()
    sealed: bool = False
    cost_max: int | None = None  # the accepted quote; release 0.4 passes it in the query instead
    preserve_mode: bool = False
    preserve_mtime: bool = False


class Payment(Message, frozen=True):
    """The charges for a put, in base units."""

    contract: bytes
    price: int  # per MiB-epoch
    term_epochs: int
    rent: int
    fee: int
    reserve: int  # for repairs; the unused part is refunded, as is unearned rent
    segments: int  # registered
    sponsored: int  # stored before, and paid for by this put too
    until_ms: int = 0  # Unix time until which all of it is paid; 0 if unknown

    @property
    def total(self) -> int:
        return self.rent + self.fee + self.reserve


class OriginResult(Message, frozen=True):
    """A put's result so far; the fields of the client's PutResult."""

    content: bytes
    kind: str
    files: int
    content_bytes: int
    dag_bytes: int
    unique_bytes: int
    stored_bytes: int
    encoded_bytes: int
    sent_bytes: int
    reused_bytes: int
    segments: int
    nodes: int
    regions: int
    operators: int
    seconds: float
    notes: list[str]
    losses_survived: int | None
    reused_from_others_bytes: int = 0
    payment: Payment | None = None
    class_name: str = ""
    reused_stored_bytes: int = 0


class OriginJob(Message, frozen=True):
    job: str
    state: str
    name: str  # the source's
    content: bytes  # ContentID; empty until it is known
    done_bytes: int
    content_bytes: int
    copy_bytes: int  # of the daemon's own copy
    is_enough: bool  # every segment has k + ceil(2m/3) receipts
    created_ms: int
    kept_until_ms: int  # 0: not known yet
    error_code: str  # of the last failure, or empty
    error: str
    hint: str
    result: OriginResult | None  # only in the reply about a single job, once `is_enough`


class OriginJobs(Message, frozen=True):
    jobs: list[OriginJob]


class KeptJob(Message, frozen=True):
    """A put that counts as done once it is durable on this daemon; `job.result` is set from then on."""

    job: OriginJob
    send_by_ms: int  # the deadline for sending it; 0: it is being sent or has been


class Forget(Message, frozen=True):
    content: bytes


class Forgotten(Message, frozen=True):
    dropped: int  # puts that will not be sent
    stored: int  # puts that had already reached the network
