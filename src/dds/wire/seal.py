"""The signing domain of payments: it identifies one ledger, not every ledger with the same network name.

    sealed name   NETWORK#GENESIS-HASH, 64 hexadecimal digits

Two ledgers may both be called "test". A signature for one must not move money on the other.
Source: docs/spec/ledger.md, "Rules and their versions".
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

NETWORK_CHARS_MAX: Final = 64
_SEAL_CHARS: Final = 65
_DIGITS: Final = frozenset("0123456789abcdef")

# A network's name, with or without the genesis hash.
SignedNetwork = Annotated[str, Meta(min_length=1, max_length=NETWORK_CHARS_MAX + _SEAL_CHARS)]


def seal(network: str, genesis: bytes) -> str:
    return f"{network}#{genesis.hex()}"


def is_sealed(name: str) -> bool:
    return len(name) > _SEAL_CHARS and name[-_SEAL_CHARS] == "#" and _DIGITS.issuperset(name[-_SEAL_CHARS + 1 :])


def plain_name(name: str) -> str:
    """The network's name without the genesis hash."""
    return name[:-_SEAL_CHARS] if is_sealed(name) else name
