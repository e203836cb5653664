"""Recognizes the keys from which this one has inherited. The catalog lists them, so that no put asks the ledger.

Source: docs/spec/keys.md, "Manifests".
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dds.client.discovery.network import Network
from dds.ledger.records import PREDECESSORS
from dds.storage.client_state.catalog import Catalog

_PREFIX: Final = b"former/"
_ROOT: Final = b"root"


async def former_keys(network: Network) -> tuple[bytes, ...]:
    """Raises DDSError if the ledger does not answer."""
    ledger = network.configured_ledger()
    found = None if ledger is None else await ledger.find(PREDECESSORS, network.key.public)
    return found.accounts if found else ()


def note_former(catalog: Catalog, keys: Iterable[bytes], root: bytes) -> None:
    catalog.secrets.put({_PREFIX + each: _ROOT if each == root else b"revoked" for each in keys})


def is_own(network: Network, catalog: Catalog, signer: bytes) -> bool:
    return signer == network.key.public or bool(catalog.secrets.get(_PREFIX + signer))


def is_trusted(network: Network, catalog: Catalog, signer: bytes) -> bool:
    """Whether its blocks may be reused unread. The thief of a revoked key can sign an index that lies."""
    return signer == network.key.public or catalog.secrets.get(_PREFIX + signer) == _ROOT
