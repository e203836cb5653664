"""Content that is sealed on request, on nodes that a real ledger pays: put, shared, handed over, repaired, moved, audited."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from dds.client.maintenance.repair.segment import repair_segment
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.ledger.scans import challenge_of
from dds.node.audit.sealer import Sealer
from dds.node.exit.paid import PaidExit
from dds.node.origin.gathering import terms_of
from dds.node.reads.meter import PaidMeter
from dds.primitives.errors import InputError
from dds.primitives.ids import SegmentID, id_text
from dds.primitives.money import TOKEN
from dds.proofs.scan import is_opened
from dds.runtime.metrics import Registry
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import write_client_config
from dds.wire.ledger import Loss, ReportLoss, Settle
from dds.wire.origin import OriginPut
from tests.integration.node.test_node_leaving import paid_parts
from tests.support.ledger.ledger_desk import CREATOR, NETWORK
from tests.support.network.paid_network import PaidNetwork, paid_network
from tests.support.network.paid_site import POLICY
from tests.support.network.scan_kit import scanned
from tests.support.patience import HANG_S

PLAIN = PutOptions(class_name="custom", k=2, m=1, term="100")
SEALED = replace(PLAIN, sealed=True)
DATA = Random(1).randbytes(20_000)


def connect(paid: PaidNetwork, **changes: object) -> Path:
    """The creator's home to the nodes; a file to put."""
    home, peers = paid.desk.home, tuple(f"{id_text(node.node_id)}@{node.address}" for node in paid.nodes)
    write_client_config(home.config_file, replace(home.client_config(), bootstrap=peers, **changes))
    (paid.directory / "file").write_bytes(DATA)
    return paid.directory / "file"


@asynccontextmanager
async def creator(directory: Path, count: int, **params: object) -> AsyncIterator[tuple[PaidNetwork, ClientSession, Path]]:
    async with paid_network(directory, count, seal_epochs=1, **params) as paid:
        source = connect(paid)
        async with open_client(paid.desk.home) as client:
            yield paid, client, source


def only_segment(paid: PaidNetwork) -> SegmentID:
    (segment,) = {segment for node in paid.nodes for segment, _ in node.store.segments_after(b"", 100)}
    return segment


async def sealed_at(paid: PaidNetwork) -> set[int]:
    """The holders, each of which has sealed its share by the ledger's word, and opens the scan that the ledger wants."""
    await paid.pass_epochs(2)
    segment, replica = only_segment(paid), paid.desk.replica
    await paid.ledger.submit(CREATOR, Settle([segment]))  # a block: the epoch has begun, and stands
    entry = paid.segment(segment)
    for node in (paid.nodes[each.node] for each in entry.assignments):
        sealer = Sealer(node.node_id, node.store, paid.ledger, Registry(), lambda: False)
        sealer.on_entries({segment: entry})
        await sealer.seal_heard()
        await sealer.stop()
        asked = challenge_of(replica, node.number, replica.epoch)
        assert asked.scan and not node.store.unsealed(segment, entry.segment_root)
        scan = scanned(node.store, asked)
        assert is_opened(asked, scan.root(), b"draw", scan.open(b"draw"))
    return {each.node for each in entry.assignments}


async def test_sealed_copies_are_handed_over_repaired_and_moved_and_sealed_anew_each_time(tmp_path: Path) -> None:
    async with creator(tmp_path, 7) as (paid, client, source):
        offers = []
        put = await client.put(source, SEALED, confirm=lambda offer: not offers.append(offer))
        assert offers[0].quote.total * 0.8 < put.payment.total <= offers[0].quote.total
        first, segment = await sealed_at(paid), only_segment(paid)

        async with paid_parts(paid, paid.nodes[min(first)]) as (parts, ledger):
            leaving = PaidExit(parts.files, parts.heal, parts.client, ledger)
            parts.files.wish()
            await leaving.go_on()
        assert first - await sealed_at(paid) == {min(first)}

        loser = paid.nodes[paid.segment(segment).assignments[1].node]
        loser.store.release(segment, 1)
        await paid.ledger.submit(loser.key, ReportLoss([Loss(segment, 1)]))
        assert (await repair_segment(paid.network, paid.ledger, segment)).is_whole
        repaired = await sealed_at(paid)
        assert loser.number not in repaired

        await client.move(put.content, "custom", k=1, m=1)
        moved = await sealed_at(paid)
        assert len(moved) == 2
        for node in paid.nodes:
            if node.number not in moved:
                await node.stop()
        await client.get(put.content, tmp_path / "copy")
        assert (tmp_path / "copy").read_bytes() == DATA


async def test_what_is_stored_already_is_sealed_where_it_lies_once_and_within_the_quote(tmp_path: Path) -> None:
    async with creator(tmp_path, 3) as (paid, client, source):
        await client.put(source, replace(PLAIN, term="8000"))
        with pytest.raises(InputError, match="the quote was not accepted"):
            await client.put(source, SEALED, confirm=lambda offer: not offer.is_extension)
        assert not paid.segment(only_segment(paid)).seals
        again = await client.put(source, SEALED, confirm=lambda offer: True)
        assert again.payment.total and not again.encoded_bytes
        assert [(await client.put(source, each)).payment.total for each in (SEALED, PLAIN)] == [0, 0]
        assert len(await sealed_at(paid)) == 3


def test_a_daemon_packs_sealed_puts_apart() -> None:
    plain, sealed = (OriginPut(b"/file", "standard", None, None, "fixed", False, False, sealed=each) for each in (False, True))
    assert terms_of(plain) != terms_of(sealed)


async def test_private_content_is_audited_without_its_key_and_the_audit_says_what_it_paid(tmp_path: Path) -> None:
    async def dds(*argv: str, stderr: int | None = None) -> str:
        command = [sys.executable, "-m", "dds.apps.cli.main", "--home", str(paid.desk.home.root), *argv]
        return await asyncio.to_thread(subprocess.check_output, command, stderr=stderr, text=True, timeout=HANG_S)

    async with paid_network(tmp_path, 3) as paid, AsyncExitStack() as stack:
        dear, book = paid.nodes[0], tmp_path / "meter"
        book.mkdir()
        dear.meter = PaidMeter(dear.key, NETWORK, POLICY, book, paid.ledger, dear._pool, wall_clock_ms, redeem_epochs=24)
        stack.push_async_callback(dear.meter.stop)
        await dear.stop()
        await dear.start(paid.nodes)
        source = connect(paid, reading_deposit=TOKEN)
        source.write_bytes(Random(2).randbytes(2_400_000))
        put = ("put", str(source), "--private", "--sealed", "-y", "--class", "custom", "-k", "2", "-m", "1")
        link, size, safety, cost, private = (await dds(*put, stderr=subprocess.STDOUT)).splitlines()
        assert size.startswith("stored 2.3 MiB in ") and private.startswith("private: ")
        assert safety.startswith("on 3 nodes in ") and safety.split(", but")[0].endswith("survives the loss of any 1 node")
        assert cost.startswith("paid ") and "with renewals at today's price; 20" in cost
        assert "sealed" in await dds("contract", "show", id_text(paid.segment(only_segment(paid)).sponsors[0].contract))
        said = await dds("audit", link.partition("#")[0])
        assert "every byte is proven: 3 of 3" in said and "paid nothing" in said
        read = json.loads(await dds("audit", link, "--read", "--json"))
        assert 1_024 <= read["paid"] // POLICY.price <= 1_200  # KiB; a debt for less than a MiB waits


async def test_stat_says_what_is_sealed_and_a_put_says_when_that_ends(tmp_path: Path) -> None:
    async with creator(tmp_path, 6) as (paid, client, source):
        content = (await client.put(source, PLAIN)).content
        assert (await client.stat(content)).sealed is None
        await client.put(source, SEALED)
        assert (await client.stat(content)).sealed == "all"
        await paid.nodes[paid.segment(only_segment(paid)).assignments[0].node].stop()
        assert any("--sealed" in note for note in (await client.put(source, PLAIN)).notes)
