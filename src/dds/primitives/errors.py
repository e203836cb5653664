"""The one error tree of DDS.

    DDSError
    |- LocalError            our own side, or what the user gave us
    |  |- InputError         a bad argument, path or identifier (exit code 2)
    |  |  |- ConflictError    an edit has expected another version
    |  |  |- PrivateError     private content without its key
    |  |  |- InsufficientBalance the account has too little
    |  |  |- OverLimit        a payment would exceed the accepted quote
    |  |  `- NoEntryError     a path does not exist in an object
    |  |- LimitError         a named limit of ours was exceeded
    |  |  `- LogFull         an append log must be truncated first
    |  |- StorageError       a disk operation failed
    |  |  |- DiskFullError   quota or device is full
    |  |  |- CorruptError    bytes at rest fail their checksum
    |  |- SourceChangedError a file changed while it was read
    |  `- ConfigError        configuration or home directory is unusable
    |- RemoteError           a peer's fault; always names the peer
    |  |- PeerUnreachable    could not be dialled, or went away
    |  |- PeerTimeout        answered too slowly
    |  |- PeerRefused        answered with an error of its own
    |  |- PeerProtocolError  broke the protocol
    |  `- BadBytesError      sent bytes that fail their hash
    |- FormatError           untrusted bytes that do not parse (a record, a block, a manifest)
    |  |- UnsupportedVersion a version this release does not know
    |  |- LongBlockError     a block exceeds the space reserved for it
    |  `- IntegrityError     parses, but a hash or signature does not hold
    `- UnavailableError      the network cannot do it now
       |- PaymentRequired   a paid node got a request without payment
       |- ContentRefused    a node's operator does not serve it
       |- LinkDown           this machine reaches too few hosts to blame any of them
       |- NotFoundError      no known node has it
       |  `- UnknownNameError nothing in this home has the name; also an InputError
       |- HeadConflict       another writer has changed a head
       |- LogFenced          another writer has opened an append log
       |- LogSealed          new holders are copying the log
       |- LogBehind          the log has writes that its writer does not remember
       |- LogIncomplete      no holder returns one of a log's batches
       |- NotEnoughNodes     too few nodes for the geometry
       |- NotEnoughFragments fewer than k fragments are available
       `- LedgerRefused      the ledger's rules refuse a transaction

Every error carries a stable `code` (for `--json` and peers), a message for people and, where there is something to do about
it, a `hint`. A failed proof is a verdict, not an exception: `assert` is for our own bugs.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import ClassVar, Final

TOLD: Final = "dds.told"  # the logger for messages that the user must see, even without --verbose


class DDSError(Exception):
    """Base of every error that DDS raises on purpose."""

    code: ClassVar[str] = "error"

    def __init__(self, message: str, *, hint: str | None = None, **fields: object) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        self.fields = fields

    @property
    def hint(self) -> str | None:
        """What to do about the error. Python also shows it below a traceback."""
        return self._hint

    @hint.setter
    def hint(self, hint: str | None) -> None:
        self._hint = hint
        self.__notes__ = [] if hint is None else [f"hint: {hint}"]

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle the attributes and bypass `__init__`, whose parameters differ between subclasses."""
        return _restored, (type(self), self.args), self.__dict__

    def to_dict(self) -> dict[str, object]:
        """A JSON-ready form: code, message, hint and the error's own fields (bytes as hex, other non-JSON types as text)."""
        own: dict[str, object] = {"code": self.code, "message": self.message, "hint": self.hint}
        return {**own, **{name: _json_ready(value) for name, value in self.fields.items()}, **own}


def _restored(kind: type[DDSError], args: tuple[object, ...]) -> DDSError:
    return kind.__new__(kind, *args)


def _json_ready(value: object) -> object:
    match value:
        case None | bool() | int() | float() | str():
            return value
        case bytes():
            return value.hex()
        case dict():
            return {str(_json_ready(key)): _json_ready(each) for key, each in value.items()}
        case list() | tuple() | set() | frozenset():
            return [_json_ready(each) for each in value]
    return str(value)


class LocalError(DDSError):
    code = "local"


class InputError(LocalError):
    code = "input"


class NoEntryError(InputError):
    """The object exists, but definitely has no entry at this path. Keeps the code of InputError for compatibility."""


class InsufficientBalance(InputError):
    """Keeps the code of InputError for compatibility."""


class OverLimit(InputError):
    """A transaction was not signed, because it would exceed a spending limit."""

    code = "over-limit"


class ConflictError(InputError):
    """The newest version is not the one that a conditional edit expects. `fields["newest"]` is its ContentID."""

    code = "conflict"


class PrivateError(InputError):
    code = "private"


class LimitError(LocalError):
    code = "limit"


class LogFull(LimitError):
    code = "log-full"


class StorageError(LocalError):
    code = "storage"


class DiskFullError(StorageError):
    code = "disk-full"


class CorruptError(StorageError):
    code = "corrupt"


class SourceChangedError(LocalError):
    code = "source-changed"


class ConfigError(LocalError):
    code = "config"


class RemoteError(DDSError):
    """A peer's fault. `peer` is the NodeID's text form or the address that was dialled."""

    code = "remote"

    def __init__(self, message: str, *, peer: str, hint: str | None = None, **fields: object) -> None:
        super().__init__(message, hint=hint, peer=peer, **fields)
        self.peer = peer


class PeerUnreachable(RemoteError):
    code = "peer-unreachable"


class PeerTimeout(RemoteError):
    code = "peer-timeout"


class PeerRefused(RemoteError):
    """The peer answered with an error; `remote_code` is the code it gave, `status` the HTTP status."""

    code = "peer-refused"

    def __init__(self, message: str, *, peer: str, status: int, remote_code: str, hint: str | None = None) -> None:
        super().__init__(message, peer=peer, hint=hint, status=status, remote_code=remote_code)
        self.status = status
        self.remote_code = remote_code


class PeerProtocolError(RemoteError):
    code = "peer-protocol"


class BadBytesError(RemoteError):
    code = "bad-bytes"


class FormatError(DDSError):
    code = "format"


class UnsupportedVersion(FormatError):
    code = "unsupported-version"


class LongBlockError(FormatError):
    """`cids` are the blocks that exceed the space that the caller reserved. A request with more space succeeds."""

    code = "long-block"

    def __init__(self, cids: Collection[bytes]) -> None:
        super().__init__(f"{len(cids)} blocks are larger than their links declare", blocks=len(cids))
        self.cids = frozenset(cids)


class IntegrityError(FormatError):
    code = "integrity"


class UnavailableError(DDSError):
    code = "unavailable"


class PaymentRequired(UnavailableError):
    """A paid node stores only what the ledger assigned to it, and serves beyond the free allowance only paying readers."""

    code = "payment-required"


class ContentRefused(UnavailableError):
    """This node refuses the content, whether or not it holds it; other nodes may serve it."""

    code = "refused"


class NotFoundError(UnavailableError):
    code = "not-found"


class UnknownNameError(InputError, NotFoundError):
    """Nothing in this home has the name. For compatibility it is an InputError too, and keeps that code and exit status."""


class HeadConflict(UnavailableError):
    code = "head-conflict"


class LogFenced(UnavailableError):
    code = "log-fenced"


class LogSealed(UnavailableError):
    """New holders are copying the log, and the others accept no more writes in the writer's epoch."""

    code = "log-sealed"


class LogBehind(UnavailableError):
    """The log has writes that their writer does not remember: its machine was reverted to an earlier state."""

    code = "log-behind"


class LogIncomplete(UnavailableError):
    code = "log-incomplete"


class LinkDown(UnavailableError):
    code = "link-down"


class NotEnoughNodes(UnavailableError):
    code = "not-enough-nodes"


class NotEnoughFragments(UnavailableError):
    code = "not-enough-fragments"


class LedgerRefused(UnavailableError):
    """`refusal` is the rule's own code, such as "insufficient-balance"."""

    code = "ledger-refused"

    def __init__(self, refusal: str, message: str, *, hint: str | None = None, **fields: object) -> None:
        super().__init__(message, hint=hint, refusal=refusal, **fields)
        self.refusal = refusal
