"""What a soak decides without a network: which faults happen, what may be lost, how repairs are timed."""

import asyncio
from dataclasses import replace
from math import inf
from random import Random

import pytest

from dds.devnet.cable import Cable
from dds.devnet.devnet import Devnet
from dds.devnet.faults import Kind, flip_bit
from dds.devnet.shape import Member, Shape, places
from dds.primitives.errors import PeerTimeout, PeerUnreachable
from dds.protocol.repair.policy import Policy
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import Home
from dds.storage.node_state.repair_state import Outcome
from harness.soak.__main__ import keep_logs
from harness.soak.health import Health, SegmentHolders
from harness.soak.plan import AT_FAULT_MAX, CABLED_MAX, ever_cut, leaver, plan, under_way
from harness.soak.record import Record, quantile
from tests.support.network.node_sites import reader, sites
from tests.support.patience import HANG_S
from tests.support.storage.store_kit import OWNER, UPLOAD, content_of, open_store, raw_of, segment_of

MEMBERS = [
    Member(site.name, site.name, site.region, site.operator, site.subnet, site.roles, "")
    for site in places(Shape(nodes=24, regions=6, operators=12))
]
JUDGING = {member.name for member in MEMBERS if "witness" in member.roles}
HOLDERS = tuple(f"node-{number:02}" for number in range(16))


@pytest.mark.parametrize("seed", range(20))
def test_never_more_nodes_are_at_fault_than_a_segment_may_lose(seed: int) -> None:
    faults = plan(seed, 600, MEMBERS)
    assert {fault.kind for fault in faults} == set(Kind) and len(ever_cut(faults)) <= CABLED_MAX
    dead = {fault.node for fault in faults if fault.lasts_s == inf}
    assert len(dead) == 2 and leaver(seed, MEMBERS) not in dead
    for fault in faults:
        assert (fault.at_s + fault.lasts_s <= 600) != (fault.node in dead)
        together = [each.node for each in under_way(faults, fault.at_s)]
        assert len(set(together)) == len(together) <= AT_FAULT_MAX


def test_a_seed_plans_the_same_faults_again_and_another_others() -> None:
    assert plan(7, 600, MEMBERS) == plan(7, 600, MEMBERS) != plan(8, 600, MEMBERS)


def test_victims_are_chosen_whatever_their_roles() -> None:
    plain = [replace(member, roles=("ssn",)) for member in MEMBERS]
    most = 0
    for seed in range(10):
        faults = plan(seed, 600, MEMBERS)
        assert (faults, leaver(seed, MEMBERS)) == (plan(seed, 600, plain), leaver(seed, plain))
        most = max(most, *(sum(each.node in JUDGING for each in under_way(faults, fault.at_s)) for fault in faults))
    assert most > len(JUDGING) // 3  # the quorum is lost at times


def test_long_faults_outlast_the_ledgers_wait_for_a_node() -> None:
    lengths = [fault.lasts_s for fault in plan(1, 3_600, MEMBERS, down_s=120) if fault.at_s < 3_000 and fault.lasts_s < inf]
    assert max(lengths) > 120 and not any(20 < each <= 120 for each in lengths)


def test_a_segment_may_lose_six_holders_and_no_seventh() -> None:
    health = Health(Record(1))
    health.see({b"s": SegmentHolders(10, HOLDERS)}, {}, 0)
    assert health.may_lose("node-15", HOLDERS[:5])
    assert not health.may_lose("node-15", HOLDERS[:6])
    assert health.may_lose("node-20", HOLDERS[:6])  # holds nothing of it
    health.see({b"s": SegmentHolders(10, (None, *HOLDERS[1:]))}, {}, 0)  # one is awaited
    assert not health.may_lose("node-15", HOLDERS[1:6])
    assert health.lacking() == {b"s": "15 of 16 holders"}
    health.see({b"s": SegmentHolders(1, HOLDERS[:7])}, {}, 0)  # copies
    assert health.may_lose("node-06", HOLDERS[:5])
    assert not health.may_lose("node-06", HOLDERS[:6])


def test_with_the_production_policy_a_standard_segment_may_lack_no_holder_at_the_end() -> None:
    health = Health(Record(1), Policy())
    health.see({bytes([lost]): SegmentHolders(10, (*[None] * lost, *HOLDERS[lost:])) for lost in (0, 1, 2, 7)}, {}, 0)
    assert health.lacking() == {b"\x01": "15 of 16 holders", b"\x02": "14 of 16 holders", b"\x07": "9 of 16 holders"}


def test_a_node_that_leaves_has_to_hand_everything_over() -> None:
    health = Health(Record(1, leaving={"node-00": 2}))
    health.see({b"s": SegmentHolders(10, HOLDERS), b"t": SegmentHolders(10, HOLDERS)}, {}, 0)
    assert health.not_handed_over() == ["node-00 is leaving and still holds 2 shares"]
    health.see({b"s": SegmentHolders(10, ("node-20", *HOLDERS[1:]))}, {}, 0)
    assert not health.not_handed_over()


def test_a_repair_is_timed_from_the_loss() -> None:
    record = Record(1)
    health = Health(record)
    health.see({b"s": SegmentHolders(10, HOLDERS)}, {"node-00": 100.0}, 102.0)
    failed = Outcome(b"s", 131_000, 0, 0, 0, 1_000, "somebody does not answer")
    done = Outcome(b"s", 140_000, 1, 10, 1, 4_000, "")
    for outcome in (failed, failed, done, done):  # notes are read again and again
        health.heard("node-05", outcome)
    assert (record.detected, record.repaired, record.repairs, record.made) == ([30.0], [40.0], 1, 1)


def test_a_quantile_is_one_of_the_values() -> None:
    assert quantile([], 0.5) is None
    assert [quantile(range(1, 101), part) for part in (0.5, 0.99)] == [50, 99]
    assert [quantile([4, 2], part) for part in (0.5, 0.99)] == [2, 4]


def test_a_flipped_bit_is_open_until_it_is_put_right_or_let_go(tmp_path) -> None:
    devnet, data = Devnet(Home(tmp_path)), content_of("flipped", 20_000)
    assert flip_bit(devnet, "node-00", Random(1)) is None, "nothing is stored"
    node = devnet.node_home("node-00")
    node.root.mkdir(parents=True)
    what = segment_of([data])
    with open_store(node.store_dir) as store:
        store.stage(UPLOAD, OWNER, data)
        store.commit(UPLOAD, OWNER, what, raw_of(what), 0)
        (file,) = (node.store_dir / "frags").glob("*/*.frag")
        before = file.read_bytes()
        flip = flip_bit(devnet, "node-00", Random(1))
        assert flip is not None and flip.is_open and flip.segments() == {what.segment_id}
        assert sum((a ^ b).bit_count() for a, b in zip(before, file.read_bytes(), strict=True)) == 1
        file.write_bytes(before)
        assert not flip.is_open
        again = flip_bit(devnet, "node-00", Random(2))
        assert again is not None and again.is_open
        store.release(what.segment_id, 0)
        assert not again.is_open


async def test_a_cut_ends_what_is_under_way_and_lets_nothing_through_until_it_is_over(tmp_path) -> None:
    async with sites(tmp_path, 1) as (site,), reader([]) as network, Cable() as cable:
        network.client.learn(site.node_id, [("127.0.0.1", await cable.lay(0, parse_host_port(site.address)))])
        asked = asyncio.Event()

        async def ask(timeout_s: float = HANG_S) -> bytes:
            return await network.client.get(site.node_id, "/healthz", max_bytes=1000, timeout_s=timeout_s)

        async def hang(request: object) -> None:
            asked.set()
            await asyncio.Event().wait()

        site.lies["GET", "/healthz"] = hang
        under_way = asyncio.create_task(ask())
        await asked.wait()
        site.lies.clear()
        with cable.cut(), pytest.raises((PeerTimeout, PeerUnreachable)):
            await ask(0.2)
        with pytest.raises(PeerUnreachable):
            await under_way
        assert b"ready" in await ask()


def test_a_soak_that_fails_keeps_the_logs_and_no_keys(tmp_path) -> None:
    devnet = Devnet(Home(tmp_path / "home"))
    node = devnet.node_home("node-00")
    node.root.mkdir(parents=True)
    for file in (node.log_file, node.key_file):
        file.write_text(file.name)
    told = keep_logs(devnet, tmp_path)
    (kept,) = tmp_path.glob("dds-soak-logs-*")
    assert str(kept) in told and [file.read_text() for file in kept.rglob("*") if file.is_file()] == ["node.log"]
    assert "could not be kept" in keep_logs(devnet, tmp_path / "nowhere")
