"""Recognizes the keys from which this one has inherited. The catalog lists them, so that no put asks the ledger.

Source: docs/spec/keys.md, "Manifests".
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dds.client.discovery.network import Network
from dds.ledger.records import PREDECESSORS, WORKING_KEYS
from dds.storage.client_state.catalog import Catalog

_PREFIX: Final = b"former/"
_ROOT: Final = b"root"


async def former_keys(network: Network) -> tuple[bytes, ...]:
    """Raises DDSError if the ledger does not answer."""
    ledger = network.configured_ledger()
    found = None if ledger is None else await ledger.find(PREDECESSORS, network.key.public)
    return found.accounts if found else ()


async def thefts(network: Network) -> list[range]:
    """The epochs in which a thief may have had one of the former keys. Raises as `former_keys`."""
    ledger = network.configured_ledger()
    keys = [await ledger.find(WORKING_KEYS, each) for each in await former_keys(network)] if ledger else []
    return [range(each.stolen_epoch, each.revoked_epoch + 1) for each in keys if each and each.stolen_epoch >= 0]


def note_former(catalog: Catalog, keys: Iterable[bytes], root: bytes) -> None:
    catalog.secrets.put({_PREFIX + each: _ROOT if each == root else b"revoked" for each in keys})


def formers_among(secret_names: Iterable[bytes]) -> list[bytes]:
    """The keys that `note_former` has put among a catalog's secrets."""
    return [name.removeprefix(_PREFIX) for name in secret_names if name.startswith(_PREFIX)]


def is_own(network: Network, catalog: Catalog, signer: bytes) -> bool:
    return signer == network.key.public or bool(catalog.secrets.get(_PREFIX + signer))


def is_trusted(network: Network, catalog: Catalog, signer: bytes) -> bool:
    """Whether its blocks may be reused unread. The thief of a revoked key can sign an index that lies."""
    return signer == network.key.public or catalog.secrets.get(_PREFIX + signer) == _ROOT
