"""Scans: which shares the ledger wants scanned, and that only a node's own seals of all of them pass."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace as changed

from dds.ledger.records import PARAMS, SEGMENTS, UPGRADE, Seal
from dds.ledger.scans import challenge_of
from dds.ledger_client.watch import EpochClock
from dds.node.audit.auditor import Auditor
from dds.node.audit.scanning import Scan
from dds.node.audit.sealer import Sealer
from dds.primitives.errors import FormatError, NotFoundError, UnavailableError
from dds.primitives.hashing import sha256
from dds.primitives.units import LEAF_BYTES
from dds.proofs.audit import Outcome
from dds.proofs.scan import fragments_of, is_opened
from dds.proofs.sealing import seal_key, seal_leaves
from dds.protocol.audit_round import AuditRound, Close, Derived, MessageReceived, Refuse, Vote
from dds.runtime.metrics import Registry
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.upkeep import Upkeep
from dds.wire.codec import decode, encode
from dds.wire.ledger import OpenContract
from dds.wire.scan import ScanMessage, ScanReply
from tests.e2e.test_audits import empty
from tests.support.ledger.ledger_storage import DEPOSIT, PRICE_MAX
from tests.support.network.audit_kit import BEACON, EPOCH, HOLDER
from tests.support.network.scan_kit import ANSWER, ASKED, INDEX, ONE, SHARE, fill, holding, scanned, tell, unsealed, watching
from tests.unit.ledger.test_audit_facts import NODE, assign
from tests.unit.ledger.test_ledger_reencoding import ONE as STORED
from tests.unit.ledger.test_ledger_reencoding import Archive, done

MESSAGE_SHA256 = "fd01a70ee7c6109dede2709903d5a88ad83e2fe3e142a8414dbfdddee2805628"


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FragmentStore]:
    with holding(tmp_path_factory.mktemp("scans") / "store") as made:
        yield made


@pytest.fixture(scope="module")
def message(store: FragmentStore) -> ScanMessage:
    scan = scanned(store)
    return ScanMessage(1, EPOCH, scan.root(), scan.open(tell(watching(), scan.root(), [])[0].reply.draw))


def answered(machine: AuditRound) -> Outcome:
    machine.step(MessageReceived(1, HOLDER.public, ANSWER))
    return machine.outcome(HOLDER.public)


def test_a_pass_takes_the_leaves_and_the_scan_also_across_a_restart(message: ScanMessage) -> None:
    assert sha256(encode(message)).hex() == MESSAGE_SHA256
    without = watching()
    assert answered(without) is Outcome.UNKNOWN and without.step(Close()) == (Vote(b"", ()),)
    assert isinstance(tell(without, message.root, message.openings)[0], Refuse), "it is too late"
    keep, reply = tell(watching(), message.root, message.openings)
    again = AuditRound(EPOCH, BEACON, {HOLDER.public: ASKED.number})
    again.restore(keep.number, keep.asked, keep.proven)
    again.step(Derived(HOLDER.public, ASKED))
    assert again.outcome(HOLDER.public) is not Outcome.PASS and tell(again, message.root, []) == (reply,)
    assert answered(again) is Outcome.PASS and tell(again, message.root, []) == (reply,)


def test_a_node_has_one_draw_at_each_witness_and_cannot_foresee_it(message: ScanMessage) -> None:
    machine = watching()
    assert tell(machine, bytes(32), []) == tell(machine, bytes(32), [])
    assert isinstance(tell(machine, message.root, message.openings)[0], Refuse)
    assert isinstance(tell(watching(), message.root, message.openings, b"another's")[0], Refuse)


def unsealed_copy(root: bytes, holder: bytes, first: int, count: int) -> bytes:
    return SHARE[root][first * LEAF_BYTES :][: count * LEAF_BYTES].ljust(count * LEAF_BYTES, b"\0")


CHEATS = {
    "not sealed": unsealed_copy,
    "another identity's copy": lambda root, _, *at: seal_leaves(
        seal_key(b"twin" * 8, root), unsealed_copy(root, _, *at), at[0]
    ),
    "another key": lambda root, node, *at: seal_leaves(seal_key(node, bytes(32)), unsealed_copy(root, node, *at), at[0]),
    "filler of its own": lambda root, node, first, count: seal_leaves(
        seal_key(node, root), (SHARE[root] + b"x")[first * LEAF_BYTES :][: count * LEAF_BYTES], first
    ),
}


@pytest.mark.parametrize("cheat", CHEATS)
@pytest.mark.parametrize("seals_what_is_drawn", [False, True])
def test_nothing_but_its_own_seals_passes(
    store: FragmentStore, monkeypatch: pytest.MonkeyPatch, cheat: str, seals_what_is_drawn: bool
) -> None:
    monkeypatch.setattr(store, "read_sealed", CHEATS[cheat])
    scan, machine = scanned(store), watching()
    if seals_what_is_drawn:
        monkeypatch.undo()
    tell(machine, scan.root(), scan.open(tell(machine, scan.root(), [])[0].reply.draw))
    assert answered(machine) is Outcome.FAIL and machine.step(Close()) == (Vote(b"", ()),)


def test_a_scan_holds_for_its_own_epoch_node_and_root_alone(store: FragmentStore) -> None:
    scan = scanned(store)
    openings = scan.open(b"draw")
    assert is_opened(ASKED, scan.root(), b"draw", openings)
    assert not is_opened(ASKED, bytes(32), b"draw", openings) and not is_opened(ASKED, scan.root(), b"draw", openings[:-1])
    for other in ({"beacon": bytes(32)}, {"node_id": bytes(32)}):
        assert not is_opened(replace(ASKED, **other), scan.root(), b"draw", openings)
    for path in ("path", "record_path", "salted_path", "top_path"):
        forged = [changed(each, **{path: [bytes(32), *getattr(each, path)[1:]]}) for each in openings]
        assert not is_opened(ASKED, scan.root(), b"draw", forged)
    with pytest.raises(NotFoundError):
        Scan(store, ASKED).open(b"draw")


@given(st.integers(0, 60) | st.integers(3_990, 4_500) | st.integers(0, 69_000), st.binary(max_size=4), st.integers(0, 4))
def test_foreign_bytes_get_an_answer_and_no_pass(message: ScanMessage, at: int, put: bytes, cut: int) -> None:
    machine, raw = watching(), encode(message)
    hostile = raw[:at] + put + raw[at + cut :]
    assert machine.step(MessageReceived(1, HOLDER.public, hostile, b"secret"))
    if answered(machine) is Outcome.PASS:
        assert msgspec.msgpack.decode(hostile, type=ScanMessage).openings == message.openings


@given(st.integers(0, 35), st.binary(max_size=4), st.integers(0, 35))
def test_a_reply_is_what_it_was_and_foreign_bytes_are_refused_or_a_draw(at: int, put: bytes, cut: int) -> None:
    raw = encode(ScanReply(b"d" * 32))
    assert (raw, encode(ScanReply(None))) == (b"\x91\xc4 " + b"d" * 32, b"\x91\xc0")
    with suppress(FormatError):
        draw = decode(raw[:at] + put + raw[at + cut :], ScanReply).draw
        assert draw is None or len(draw) == 32


def test_released_stripes_and_those_without_the_index_are_not_scanned() -> None:
    for index, released, stripes in ((INDEX, 0b010, [0, 2]), (4, 0, [0, 1])):
        assert [each.stripe for each in fragments_of(replace(ASKED, scan=((ONE.segment_id, index, released),)))] == stripes


# -- the ledger's part


def scanned_soon(**params: int) -> Archive:
    ledger = Archive()
    ledger.state.put(PARAMS, b"", changed(ledger.state.params, seal_epochs=2, **params))
    ledger.state.keep()
    return ledger


def scans(ledger: Archive) -> dict[int, tuple]:
    asked = filter(None, (challenge_of(ledger.state, number, ledger.epoch) for number in ledger.storing))
    return {each.number: (each.scan, each.segments) for each in asked if each.scan}


def test_archive_shares_are_scanned_when_they_had_time_and_a_move_changes_nothing_within_an_epoch() -> None:
    ledger = scanned_soon()
    ledger.stored_at(5)
    assert not scans(ledger)
    done(ledger.reencode())
    for epoch in (6, 7):
        assert not scans(ledger)
        ledger.pass_until(epoch)
    due = scans(ledger)
    assert set(due) == {each.node for each in ledger.segment().assignments}
    assert len(msgspec.msgpack.decode(ledger.base[SEGMENTS.key(STORED)])[12]) == 4
    opened = ledger.send(ledger.anna, OpenContract("hot", 3, 1, 50, PRICE_MAX, DEPOSIT))
    reservation = ledger.drawn(opened.events[0].contract)
    ledger.ok(ledger.anna, ledger.anew(reservation, ledger.newcomers(reservation)))
    assert scans(ledger) == due
    ledger.state.put(UPGRADE, b"", changed(ledger.state.find(UPGRADE), since_epoch=6))
    assert not scans(ledger), "the time counts from the new rules on"


@pytest.mark.parametrize(("scan_epochs", "most", "shares"), [(336, 32, 1), (99, 32, 2), (1, 0, 0)])
def test_a_scan_grows_with_the_inventory(scan_epochs: int, most: int, shares: int) -> None:
    ledger = scanned_soon(scan_epochs=scan_epochs, scan_shares_max=most)
    for name in range(100):
        segment_id = assign(ledger, bytes([name]), 0)
        ledger.state.put(SEGMENTS, segment_id, changed(ledger.state.find(SEGMENTS, segment_id), role="asn"))
    ledger.state.keep()
    ledger.to_epoch(ledger.epoch + 2)
    assert len(challenge_of(ledger.state, NODE, ledger.epoch).scan) == shares


@pytest.mark.parametrize(("scan_epochs", "shares"), [(1, 32), (40, 5)])
def test_small_shares_fill_a_scan_up_to_its_bytes(scan_epochs: int, shares: int) -> None:
    """Two full shares are 128 MiB, or 32 of these; one that is drawn twice counts once."""
    ledger = scanned_soon(scan_epochs=scan_epochs, scan_shares_max=2)
    for name in range(200):
        segment_id = assign(ledger, bytes([name]), 0)
        ledger.state.put(SEGMENTS, segment_id, changed(ledger.state.find(SEGMENTS, segment_id), role="asn"))
    ledger.state.keep()
    ledger.to_epoch(ledger.epoch + 2)
    asked = challenge_of(ledger.state, NODE, ledger.epoch)
    assert shares * 3 // 4 <= len(asked.scan) <= shares and sum(each.size for each in fragments_of(asked)) <= 128 << 20


@pytest.mark.parametrize(
    ("role", "seals", "left"),
    [("ssn", (), 3), ("asn", (), 1), ("ssn", (Seal(0b100, 1), Seal(0b11, 0, 1)), 2)],
)
async def test_a_node_seals_what_will_be_scanned_and_goes_on_behind_damage(
    tmp_path: Path, role: str, seals: tuple, left: int
) -> None:
    ledger = scanned_soon()
    ledger.store()

    async def find_many(keys: list) -> list:
        return [ledger.state.find(*key) for key in keys]

    with holding(tmp_path / "store", sealed=False) as store:
        min(store.home.frags.glob("*/*")).unlink()
        sealer = Sealer(HOLDER.public, store, SimpleNamespace(find_many=find_many), Registry(), lambda: False)
        entry = changed(ledger.segment(), role=role, seals=seals, segment_root=ONE.encoding.root(), stripes=ONE.facts().stripes)
        sealer.on_entries({ONE.segment_id: entry, bytes(32): None})
        await sealer.seal_heard()
        empty(store)  # its encoding record too
        sealer.on_entries({ONE.segment_id: entry})
        await sealer.seal_heard()
        await sealer.stop()
        assert len(unsealed(store)) == left


@pytest.mark.parametrize("is_rebuilt", [True, False])
async def test_a_scan_waits_for_a_repair_and_is_sent_again_late_in_the_epoch(tmp_path: Path, is_rebuilt: bool) -> None:
    ledger, machine, damaged, sent = scanned_soon(), watching(), [], []
    ledger.to_epoch(EPOCH)
    now_ms = EPOCH * 1_000 + 300

    async def find_many(keys: list) -> list:
        return [ledger.state.find(*key) for key in keys]

    def repair(shares: set) -> None:
        nonlocal now_ms
        damaged.extend(shares)
        if is_rebuilt:
            Upkeep(store).scrub_step()
            fill(store)
        now_ms += 690

    async def send(_witness: bytes, message: ScanMessage) -> ScanReply:
        sent.append(message)
        if len(sent) == 1:
            raise UnavailableError("lost")
        return tell(machine, message.root, message.openings)[-1].reply

    with holding(tmp_path / "store") as store, ThreadPoolExecutor(1) as pool:
        max(store.home.frags.glob("*/*")).unlink()
        port = SimpleNamespace(find_many=find_many)
        auditor = Auditor(HOLDER, store, pool, port, None, send, Registry())
        auditor.left_out, auditor._clock = (
            partial(asyncio.get_running_loop().call_soon, repair),
            EpochClock(port, lambda: now_ms),
        )
        await auditor._clock.start()
        await auditor._scan(ASKED, [bytes(32)])
    assert damaged == [(ONE.segment_id, INDEX)] and (answered(machine) is Outcome.PASS) == is_rebuilt
