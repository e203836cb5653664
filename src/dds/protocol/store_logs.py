"""The names and sizes that lead to the logs of stores, for code that looks for one without loading the stores' own."""

from __future__ import annotations

from typing import Final

from dds.primitives.units import MIB

DEFAULT_STORE: Final = "default"
ROOM_BYTES: Final = 8 * MIB  # the log's capacity, and part of its identity: with another value, no store is found
UPLOADS_ROOM_BYTES: Final = 2 * MIB  # the same for a gateway's store
