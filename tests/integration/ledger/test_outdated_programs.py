"""A ledger host shows no entries to a program before release 0.4, so that its nodes delete nothing."""

from contextlib import AsyncExitStack

import pytest

from dds.engines.embedded import EmbeddedEngine
from dds.engines.replica import Replica
from dds.ledger.records import CHAIN
from dds.ledger_client.client import open_ledger
from dds.ledger_host.host import LedgerHost
from dds.primitives.errors import PeerRefused
from dds.primitives.ids import id_text
from dds.transport.tls import client_context
from tests.support.ledger.ledger_kit import NETWORK
from tests.support.ledger.ledger_year import GENESIS, HOST_KEY, apply


async def test_a_program_that_offers_only_http_is_told_to_upgrade(tmp_path, monkeypatch):
    def outdated_context(key):
        context = client_context(key)
        context.set_alpn_protocols(["http/1.1"])
        return context

    async with AsyncExitStack() as stack:
        apply(replica := Replica.open(tmp_path / "ledger.sqlite", GENESIS), 1, 1)
        host = LedgerHost(HOST_KEY, EmbeddedEngine(replica, now_ms=lambda: replica.time_ms), GENESIS)
        address = f"{id_text(HOST_KEY.public)}@127.0.0.1:{await host.start(stack)}"
        async with open_ledger(address, network=NETWORK) as ledger:
            assert await ledger.find(CHAIN)
        monkeypatch.setattr("dds.transport.client.client_context", outdated_context)
        async with open_ledger(address, network=NETWORK) as ledger:
            with pytest.raises(PeerRefused, match="upgrade dds") as refusal:
                await ledger.find(CHAIN)
        assert refusal.value.remote_code == "unsupported-version"
