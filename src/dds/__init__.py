"""DDS (Distributed Data Stores): the decentralized, verifiable content store of EchoNet.

    from dds import Client, SyncClient

What the names below stand for is imported when it is first asked for: `import dds` costs nothing.
"""

from __future__ import annotations

import sys
from importlib import import_module

TYPE_CHECKING = False  # true for whoever checks types; `typing` alone would take longer than all the rest
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec

    from dds.api.client import Client as Client
    from dds.api.sync import SyncClient as SyncClient
    from dds.primitives.errors import DDSError as DDSError

__version__ = "0.1.0"

_PLACES = {"Client": "dds.api.client", "SyncClient": "dds.api.sync", "DDSError": "dds.primitives.errors"}
__all__ = ["Client", "DDSError", "SyncClient", "__version__"]


def __getattr__(name: str) -> object:
    if name not in _PLACES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_PLACES[name]), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


class _MovedModules:
    """The last finder that Python asks: it knows the old names of modules that have moved (moved.py)."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not name.startswith("dds.") or name == "dds.moved":
            return None
        spec: ModuleSpec | None = import_module("dds.moved").spec_of(name)
        return spec


sys.meta_path.append(_MovedModules())
