"""Paid nodes repair what they hold themselves: from the ledger's word who is gone to a segment that is whole again."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from dds.client.maintenance.repair.segment import repair_segment
from dds.client.results import PutOptions
from dds.client.transfer.share import ShareUpload
from dds.ledger.records import SEGMENTS, Holding
from dds.ledger_client.client import open_ledger
from dds.ledger_client.results import TxDone
from dds.ledger_client.watch import EpochClock
from dds.node.keep.garbage_collector import LAST_ID
from dds.node.node import open_node
from dds.node.repair.own_client import RepairContext
from dds.node.repair.service import NodeRepair
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.repair.policy import Urgency
from dds.runtime.metrics import Registry
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import NodeConfig, NodeHome
from dds.storage.homes.keyfile import create_key
from dds.storage.node_state.repair_state import load_repair_notes
from dds.transport.bandwidth import Bandwidth
from dds.wire.ledger import AnyBody
from tests.integration.client.test_mend import holders, lose, read
from tests.support.ledger.ledger_desk import NETWORK
from tests.support.network.node_sites import Site, holders_of, reader
from tests.support.network.paid_network import PaidNetwork, paid_network

OPTIONS = PutOptions(class_name="custom", k=2, m=2)
AWAY, EXPIRES = 2, 3  # epochs


async def stored(paid: PaidNetwork, size: int = 300_000) -> tuple[CID, SegmentID]:
    source = paid.directory / "file"
    source.write_bytes(random.Random(size).randbytes(size))
    content = (await paid.put(source, OPTIONS)).content
    (segment,) = {segment for node in paid.nodes for segment, _ in node.store.segments_after(b"", 100)}
    await paid.pass_epochs(2)
    return content, segment


def notes_of(paid: PaidNetwork, site: Site) -> Path:
    (paid.directory / f"repair-{site.number}").mkdir(exist_ok=True)
    return paid.directory / f"repair-{site.number}" / "repairs"


@asynccontextmanager
async def healing(paid: PaidNetwork, sites: Sequence[Site]) -> AsyncIterator[dict[Site, NodeRepair]]:
    """The repairing part of each of these nodes."""
    address = paid.desk.home.client_config().ledger
    async with AsyncExitStack() as stack:
        pool, found = stack.enter_context(ThreadPoolExecutor(1)), {}
        for site in sites:
            ledger = await stack.enter_async_context(open_ledger(address, network=NETWORK, key=site.key))
            parts = RepairContext(
                config=NodeConfig(f"node-{site.number}", NETWORK),
                key=site.key,
                store=site.store,
                pool=pool,
                metrics=Registry(),
                bandwidth=Bandwidth(),
                dht=None,
                distance=None,
                peers=lambda: [node.record() for node in paid.nodes],
                repairs_file=notes_of(paid, site),
            )
            found[site] = NodeRepair(parts, ledger)
            stack.push_async_callback(found[site].stop)
        yield found


async def look(paid: PaidNetwork, parts: dict[Site, NodeRepair]) -> list[Site]:
    """An epoch's look of each; whose turn it is."""
    epoch = paid.desk.replica.params.epoch_of(paid.desk.now_ms[0])
    for site, part in parts.items():
        held = [segment for segment, _ in site.store.segments_after(b"", 100)]
        entries = await paid.ledger.find_many([(SEGMENTS, segment) for segment in held])
        part.on_entries(b"", LAST_ID, dict(zip(held, entries, strict=True)))
        await part.absence.hear(epoch)
        await part.look(epoch, paid.desk.now_ms[0])
    return [site for site, part in parts.items() if part.queue.next_ms() is not None]


async def mended(paid: PaidNetwork, parts: dict[Site, NodeRepair], gone: Sequence[Site]) -> int:
    """Until nobody has anything to do; in how many epochs somebody had. The ledger may draw one that is away, too."""
    rounds = 0
    while at_work := await look(paid, parts):
        for site in at_work:
            entry = parts[site].queue.take(paid.desk.now_ms[0])
            assert entry is not None
            await parts[site].repair(entry)
        rounds += 1
        await paid.pass_epochs(EXPIRES, without=gone)
    return rounds


async def test_one_of_the_holders_repairs_what_others_have_lost(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 9, down_epochs=AWAY, reservation_epochs=EXPIRES) as paid:
        content, segment = await stored(paid)
        left = await lose(paid.nodes, segment, 1)
        gone = [node for node in paid.nodes if node not in left]
        async with healing(paid, left) as parts:
            assert not await look(paid, parts)
            await paid.pass_epochs(AWAY + 2, without=gone)
            rounds = 0
            while at_work := await look(paid, parts):
                assert len(at_work) == 1
                part, rounds = parts[at_work[0]], rounds + 1
                entry = part.queue.take(paid.desk.now_ms[0])
                assert entry is not None and entry.urgency == Urgency.AT_ONCE
                result = await part.repair(entry)
                assert result is not None and result.read_bytes <= result.share_bytes  # the other of two is at hand
                await part.hand_on_supplied()  # a next loss may come before the next epoch does
                assert set(result.made.values()) <= {site.node_id for site in holders_of(paid.nodes, content)}
                notes = load_repair_notes(notes_of(paid, at_work[0]))
                assert notes is not None and notes.outcomes[0].segment_id == segment
                await paid.pass_epochs(EXPIRES, without=gone)  # the ledger may have drawn one that is away, too
            assert rounds
            assert all(each.state == Holding.ACTIVE for each in paid.segment(segment).assignments)
            assert set(holders(left, segment)) == {0, 1, 2, 3}
            assert all(part.health_now["whole"] == len(part.neighbours) and not part.health() for part in parts.values())
            assert await read(paid.network, content, tmp_path / "out") == (tmp_path / "file").read_bytes()


async def test_under_a_slow_ledger_a_node_learns_who_is_gone_and_looks_once_a_turn_at_who_only_seems_so(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4, down_epochs=AWAY) as paid:
        await stored(paid)
        away, *left = paid.nodes
        async with healing(paid, left) as parts:
            assert not await look(paid, parts)
            await paid.pass_epochs(AWAY + 2, without=[away])
            late, absences = parts[left[0]].absence, parts[left[0]].absences
            for _ in range(AWAY):
                await late.look({0, 1, 2, 3})
                assert not absences.gone
                await late.hear(late.heard_epoch + 1)  # long over
            await late.look({0, 1, 2, 3})
            assert absences.gone.keys() == {away.number}

            (site,) = await look(paid, parts)
            found = await parts[site].repair(parts[site].queue.take(paid.desk.now_ms[0]))
            assert found.is_whole and not found.made and not await look(paid, parts)
            await paid.pass_epochs(absences.params.repair_turn_epochs * len(left), without=[away])
            assert await look(paid, parts) == [site]


async def test_a_restarted_node_knows_at_once_what_it_is_to_repair_and_skips_what_another_has_repaired(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 5, down_epochs=AWAY) as paid:
        _, segment = await stored(paid)
        async with healing(paid, paid.nodes) as parts:
            await look(paid, parts)
        left = await lose(paid.nodes, segment, 1)
        await paid.pass_epochs(AWAY + 2, without=[node for node in paid.nodes if node not in left])
        async with healing(paid, left) as parts:  # they have heard neither their segments' entries nor any votes
            for part in parts.values():
                await part.look(paid.desk.replica.params.epoch_of(paid.desk.now_ms[0]), paid.desk.now_ms[0])
            (part,) = (part for part in parts.values() if part.queue.entries)
            assert (await repair_segment(paid.network, paid.ledger, segment)).made
            assert await part.repair(part.queue.take(paid.desk.now_ms[0])) is None and not part.queue.entries
            await part.holders.flush()
            assert part.neighbours.get(segment).holders == tuple(each.node for each in paid.segment(segment).assignments)


async def test_two_that_repair_the_same_at_once_harm_nothing(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 9, down_epochs=AWAY, reservation_epochs=EXPIRES) as paid:
        _, segment = await stored(paid)
        left = await lose(paid.nodes, segment, 0, 3)
        gone = [node for node in paid.nodes if node not in left]
        async with healing(paid, left) as parts:
            await paid.pass_epochs(AWAY + 2, without=gone)
            await look(paid, parts)
            one, other = (parts[found[0]] for found in holders(left, segment).values())
            entry = next(entry for part in parts.values() for entry in part.queue.entries.values())
            await asyncio.gather(one.repair(entry), other.repair(entry))
            await mended(paid, parts, gone)
        found = holders(left, segment)
        assert set(found) == {0, 1, 2, 3}
        assigned = [each.node for each in paid.segment(segment).assignments]
        assert all(paid.nodes[number] in found[index] for index, number in enumerate(assigned))


async def test_what_is_hopeless_waits_for_its_holders_and_costs_nothing(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 9, down_epochs=AWAY, reservation_epochs=EXPIRES) as paid:
        _, segment = await stored(paid)
        left = await lose(paid.nodes, segment, 0, 1, 2)
        gone = [node for node in paid.nodes if node not in left]
        async with healing(paid, left) as parts:
            (part,) = (parts[found[0]] for found in holders(left, segment).values())
            await paid.pass_epochs(AWAY + 2, without=gone)
            assert not await look(paid, parts)
            assert part.health() == {"repairs": {"queued": 1, "hopeless": 1}}
            assert part.queue.take(paid.desk.now_ms[0]) is None
            back = gone.pop()
            await back.start(paid.nodes)
            await paid.pass_epochs(2, without=gone)
            async with healing(paid, [back]) as more:
                assert await mended(paid, parts | more, gone)
            assert not part.health() and all(each.state == Holding.ACTIVE for each in paid.segment(segment).assignments)


async def test_new_holders_get_the_manifest_from_the_old_ones(tmp_path: Path) -> None:
    """Every holder is replaced, one after the other: the content is read by those who never had anything to do with its put."""
    async with paid_network(tmp_path, 9, down_epochs=AWAY, reservation_epochs=EXPIRES) as paid:
        content, segment = await stored(paid)
        first = [found[0] for _, found in sorted(holders(paid.nodes, segment).items())]
        left = paid.nodes
        async with healing(paid, paid.nodes) as parts:
            for site in first:
                await site.stop()
                left = [node for node in left if node is not site]
                gone = [node for node in paid.nodes if node not in left]
                await paid.pass_epochs(AWAY + 2, without=gone)
                assert await mended(paid, {site: parts[site] for site in left}, gone)
                await look(paid, {site: parts[site] for site in left})
                for site in left:
                    await parts[site].hand_on_manifests()
                async with reader(left) as other:
                    out = tmp_path / f"out-{len(left)}"
                    assert await read(other, content, out) == (tmp_path / "file").read_bytes()
        assert set(holders(left, segment)) == {0, 1, 2, 3}
        assert len(holders_of(left, content)) == 4


PHASES = ["Redraw", "read", "staged", "commit", "AddReceipts"]


@pytest.mark.parametrize("phase", PHASES)
async def test_a_repairer_that_is_killed_in_any_phase_has_its_repair_finished(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, phase: str
) -> None:
    """By whoever has the next turn, or by itself after its restart."""
    async with paid_network(tmp_path, 9, down_epochs=AWAY, reservation_epochs=EXPIRES) as paid:
        content, segment = await stored(paid)
        left = await lose(paid.nodes, segment, 2)
        gone = [node for node in paid.nodes if node not in left]
        was_killed = False

        async def die(*_: object, **__: object) -> None:
            nonlocal was_killed
            was_killed = True
            raise Killed

        while not was_killed:  # the ledger may have drawn one that is away
            await paid.pass_epochs(AWAY + 2, without=gone)
            async with healing(paid, left) as parts:
                (site,) = await look(paid, parts)
                part = parts[site]
                entry, network = part.queue.take(paid.desk.now_ms[0]), await part.network()
                assert entry is not None
                with monkeypatch.context() as cut:
                    match phase:
                        case "Redraw" | "AddReceipts":
                            submit = part.ledger.submit

                            cut.setattr(part.ledger, "submit", done_and_then(submit, phase, die))
                        case "read":
                            cut.setattr(network.client, "get", after(network.client.get, "/v1/fragments/", die))
                        case "staged":
                            cut.setattr(network.client, "put", after(network.client.put, "/v1/uploads/", die))
                        case "commit":
                            cut.setattr(ShareUpload, "commit", die)
                    with suppress(Killed):
                        await part.repair(entry)
        async with healing(paid, left) as parts:  # started anew
            await mended(paid, parts, gone)
        assert all(each.state == Holding.ACTIVE for each in paid.segment(segment).assignments)
        assert set(holders(left, segment)) == {0, 1, 2, 3}
        assert await read(paid.network, content, tmp_path / "out") == (tmp_path / "file").read_bytes()


def done_and_then(
    submit: Callable[[SigningKey, AnyBody], Awaitable[TxDone]], name: str, then: Callable[[], Awaitable[None]]
) -> Callable[[SigningKey, AnyBody], Awaitable[TxDone]]:
    """The ledger has done it, and nobody hears that."""

    async def submitting(key: SigningKey, body: AnyBody) -> TxDone:
        done = await submit(key, body)
        if type(body).__name__ == name:
            await then()
        return done

    return submitting


class Killed(BaseException):
    """Nothing catches it."""


def after(call: Callable[..., Awaitable[Any]], path: str, then: Callable[[], Awaitable[None]]) -> Callable[..., Awaitable[Any]]:
    async def calling(node: object, at: str, *args: object, **named: object) -> Any:
        found = await call(node, at, *args, **named)
        if at.startswith(path) and at.count("/") >= path.count("/") + (path == "/v1/uploads/"):
            await then()
        return found

    return calling


async def test_a_running_node_does_all_that_by_itself(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The daemon itself, with the key and the store of a holder; the ledger's time moves when it has seen each epoch."""

    async def at_once(*_: object) -> None: ...

    monkeypatch.setattr(EpochClock, "until", at_once)
    monkeypatch.setattr(EpochClock, "pause", lambda clock: asyncio.sleep(0.02))
    async with paid_network(tmp_path, 9, down_epochs=AWAY, reservation_epochs=EXPIRES) as paid:
        _, segment = await stored(paid)
        first, second, *_ = (found[0] for _, found in sorted(holders(paid.nodes, segment).items()))
        for site in (first, second):
            await site.stop()
        first.close()
        files = NodeHome(tmp_path / "daemon")
        files.root.mkdir(mode=0o700)
        (tmp_path / f"node-{first.number}").rename(files.store_dir)
        create_key(files.key_file, first.key.seed)
        config = NodeConfig("daemon", NETWORK, region="region-9", ledger=paid.desk.home.client_config().ledger)
        async with open_node(config, files) as node:
            (part,) = (each for each in node._parts if isinstance(each, NodeRepair))
            for site in paid.nodes:
                if site not in (first, second):
                    node.peers.offer(site.record(), site.node_id)
            while not any(outcome.made for outcome in part.book.outcomes):
                epoch = paid.desk.replica.params.epoch_of(paid.desk.now_ms[0])
                while part.absence.heard_epoch < epoch or part.queue.is_busy(wall_clock_ms()):
                    await asyncio.sleep(0.02)
                await paid.pass_epochs(1, without=[second])
            assert "dds_repairs_total" in await node.metrics_page()
        assert load_repair_notes(files.repairs_file) is not None
