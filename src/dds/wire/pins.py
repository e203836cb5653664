"""The format of pins (ledger/pins.py), apart from the ledger's messages so that a catalog loads without those."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

PIN_BYTES: Final = 8
PINS_MAX: Final = 32  # of one publisher on one segment
UNRECORDED: Final = bytes(PIN_BYTES)  # stands for a sponsorship that is older than pins
OVERFLOW: Final = b"\xff" * PIN_BYTES  # stands for those that did not fit; no catalog knows it


def split_pins(raw: bytes | None) -> list[bytes]:
    return [raw[at : at + PIN_BYTES] for at in range(0, len(raw), PIN_BYTES)] if raw else []


def join_pins(pins: Iterable[bytes]) -> bytes:
    return b"".join([*dict.fromkeys(pins)][:PINS_MAX])
