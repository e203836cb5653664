"""Released names. objects/settling.py does the work."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from dds.client.discovery.network import Network
from dds.client.objects.renewal import RenewalResult
from dds.client.objects.settling import keep_promises
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID
from dds.protocol.keeping import SLACK_EPOCHS
from dds.storage.client_state.catalog import Catalog
from dds.wire.catalog import Entry

RELEASED_EPOCHS_MAX: Final = SLACK_EPOCHS


async def reinstate(network: Network, catalog: Catalog, ledger: LedgerClient, entries: Mapping[CID, Entry]) -> RenewalResult:
    return await keep_promises(network, catalog, ledger, entries)
