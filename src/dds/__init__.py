"""DDS (Distributed Data Stores): the decentralized, verifiable content store of EchoNet.

    from dds import Client, SyncClient

The clients, their result types and the errors are imported on first use, so `import dds` is cheap.
"""

from __future__ import annotations

from importlib import import_module

TYPE_CHECKING = False  # true for type checkers; importing `typing` would take longer than all the rest
if TYPE_CHECKING:
    from dds import asgi as asgi
    from dds.api.backups import BackedUp
    from dds.api.client import Client
    from dds.api.editing import Edited, Linked
    from dds.api.everything import GetAllResult, get_all
    from dds.api.file import File
    from dds.api.names import Change, Update, Version
    from dds.api.results import (
        Audited,
        AuditProblem,
        Compacted,
        Endowed,
        Entry,
        Erased,
        HomeContent,
        Moved,
        PartlyStoredError,
        Published,
        Quote,
        Renewed,
        Repaired,
        Sponsorship,
        Stat,
        Stored,
    )
    from dds.api.shares import Shared
    from dds.api.sync import SyncClient, SyncFile, SyncWatch
    from dds.api.undo import Removed, RemovedContent, Restored
    from dds.client.results import Progress, UnfinishedPut
    from dds.primitives.errors import (
        ConfigError,
        ConflictError,
        CorruptError,
        DDSError,
        DiskFullError,
        FormatError,
        InputError,
        IntegrityError,
        LedgerRefused,
        LimitError,
        LinkDown,
        LocalError,
        NoEntryError,
        NotEnoughFragments,
        NotEnoughNodes,
        NotFoundError,
        PaymentRequired,
        PrivateError,
        RemoteError,
        SourceChangedError,
        StorageError,
        UnavailableError,
        UnsupportedVersion,
    )

__version__ = "0.4.0"

__all__ = [
    "AuditProblem", "Audited", "BackedUp", "Change", "Client", "Compacted", "ConfigError", "ConflictError", "CorruptError",
    "DDSError", "DiskFullError", "Edited", "Endowed", "Entry", "Erased", "File", "FormatError", "GetAllResult", "HomeContent",
    "InputError", "IntegrityError", "LedgerRefused", "LimitError", "LinkDown", "Linked", "LocalError", "Moved", "NoEntryError",
    "NotEnoughFragments", "NotEnoughNodes", "NotFoundError", "PartlyStoredError", "PaymentRequired", "PrivateError", "Progress",
    "Published", "Quote", "RemoteError", "Removed", "RemovedContent", "Renewed", "Repaired", "Restored", "Shared",
    "SourceChangedError", "Sponsorship", "Stat", "StorageError", "Stored", "SyncClient", "SyncFile", "SyncWatch",
    "UnavailableError", "UnfinishedPut", "UnsupportedVersion", "Update", "Version", "__version__", "get_all",
]  # fmt: skip

# Searched in this order, the cheapest import first.
_MODULES = (
    "primitives.errors", "api.results", "api.undo", "api.shares", "api.backups", "client.results", "api.file", "api.client",
    "api.sync", "api.names", "api.everything", "api.editing",
)  # fmt: skip


def __getattr__(name: str) -> object:
    if name == "asgi":
        return import_module("dds.asgi")
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    modules = (import_module(f"dds.{module}") for module in _MODULES)
    return next(getattr(module, name) for module in modules if hasattr(module, name))


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
