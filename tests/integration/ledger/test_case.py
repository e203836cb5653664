"""Evidence files: every kind of slash can be shown to who has no ledger, and nothing else can."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from dds.apps.cli.common import exits
from dds.apps.cli.ledgers.ledger_replay import Copy
from dds.apps.cli.main import run
from dds.ledger.case import PURSES, Slash, cut_case, verify_case
from dds.ledger.excerpt import RecordingBackend, Shown
from dds.ledger.facts import asked_of
from dds.ledger.genesis import GenesisOperator, hash_of
from dds.ledger.machine import Context, apply_block
from dds.ledger.records import SEGMENTS, Holding
from dds.ledger.tree import BucketTree, bucket_of
from dds.primitives.errors import FormatError, IntegrityError, UnsupportedVersion
from dds.primitives.hashing import sha256
from dds.primitives.ids import id_text
from dds.primitives.money import TOKEN
from dds.wire.case import decode_case, encode_case
from dds.wire.ledger import LossFound, OpenContract, Redraw, Settle, WitnessReport
from dds.wire.ledger_api import Head, open_head, sign_head
from tests.support.ledger.ledger_desk import CREATOR, HOST_KEY, NODES, STRANGER, genesis, ledger_desk
from tests.support.ledger.ledger_moves import play, settle_in
from tests.support.ledger.ledger_world import NETWORK, World

VECTOR = Path(__file__).parents[2] / "vectors" / "loss.evidence"
HOSTS = {HOST_KEY.public}


def shown_of(world: World) -> Iterator[Slash]:
    """Each slash of a history, as its evidence file tells it."""
    copy, ledger = Copy(world.genesis), hash_of(world.genesis)

    def head(height: int, time_ms: int, root: bytes) -> bytes:
        return sign_head(HOST_KEY, Head(1, NETWORK, ledger, "", height, time_ms, world.params.epoch_of(time_ms), 0, 0, root))

    for height, (time_ms, txs) in enumerate(world.blocks, start=1):
        block = apply_block(copy.state, txs, Context(height, time_ms))
        events = [*block.events, *(event for result in block.results for event in result.events)]
        if taken := [(event.node, event.amount, event.detail) for event in events if event.name in PURSES]:
            after = head(height, time_ms, copy.tree.stage(copy.state.changes()).root)
            case = cut_case(copy.tree, NETWORK, head(height - 1, 0, copy.tree.root), txs, after)
            slashes = verify_case(encode_case(case), HOSTS).slashes
            assert [(each.node, each.amount, each.reason) for each in slashes] == taken
            yield from slashes
        copy._keep()


def silence() -> World:
    """One holder is away until it is replaced, another until it is gone."""
    world = World()
    settle_in(world, Random(1))
    segment_id, segment = max(world.all(SEGMENTS), key=lambda each: each[1].sponsors[0].end_epoch)
    held = [(index, each.node) for index, each in enumerate(segment.assignments) if each.state == Holding.ACTIVE][:2]
    passed = (1 << len(world.nodes)) - 1 - sum(1 << node for _, node in held)
    for _ in range(world.params.gone_epochs + 2):
        for witness in world.epoch_record(world.epoch).committee:
            world.send(world.nodes[witness], WitnessReport(world.epoch, passed.to_bytes(3, "little"), [], b"", b""))
        world.end_block(1)
        world.send(world.publishers[0], Redraw(segment_id, [held[0][0]]))
        world.send(world.publishers[0], Settle([segment_id]))
    return world


def test_every_kind_of_slash_is_shown_with_what_it_rests_on() -> None:
    grounds = {
        "invalid-answer": "own-signature",
        "conflicting-statements": "own-signature",
        "witness-equivocation": "own-signature",
        "loss reported": "own-signature",
        "loss found": "witnesses",
        "replaced while": "record",
        "gone for": "record",
        "beacon secret": "record",
    }
    unseen = set(grounds)
    for world in chain([silence()], (play(seed, 500) for seed in range(8))):
        for slash in shown_of(world):
            kind = re.findall("|".join(grounds), slash.reason)[0]
            assert slash.ground == grounds[kind], slash
            assert bool(slash.leaves) == (kind in ("invalid-answer", "conflicting-statements"))
            unseen.discard(kind)
        if not unseen:
            break
    assert not unseen


def test_a_loss_is_explained_down_to_the_leaf_and_checked_where_no_ledger_is(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    began, file, segment, node = genesis(), str(tmp_path / "loss.evidence"), sha256(b"one"), id_text(NODES[2].public)
    second = replace(began.nodes[1], roles=("ssn", "witness"), operator=STRANGER.public)
    operators = (*began.operators, GenesisOperator(STRANGER.public, 200 * TOKEN, ()))
    began = replace(began, operators=operators, nodes=(began.nodes[0], second, began.nodes[2]))
    with ledger_desk(tmp_path, began=began) as desk:
        desk.send(CREATOR, OpenContract("standard", 2, 1, 30, 10_000, 10 * TOKEN))
        desk.store("standard", b"one")
        index = [each.node for each in desk.replica.find(SEGMENTS, segment).assignments].index(2)
        vote = WitnessReport(1, b"\x03", [LossFound(2, segment, index)], b"", b"")
        desk.pass_epochs(1)
        desk.send(NODES[0], vote)
        asked = asked_of(desk.replica, 2, 1)
        assert desk.run("explain", node, "--slash") == exits.NOT_FOUND
        desk.pass_epochs(1)
        desk.send(NODES[1], vote)
        assert desk.run("explain", node) == exits.OK and "--slash" in capsys.readouterr().out
        assert desk.run("explain", node, "--epoch", "1") == exits.NOT_FOUND
        assert desk.run("explain", node, "--evidence", file) == exits.OK
        assert f"stripe 0, leaf {asked.targets[0].leaf}" in capsys.readouterr().out
        assert desk.run("explain", node, "--evidence", file) == exits.BAD_INPUT
    assert desk.run("verify-evidence", file) == exits.OK
    elsewhere = ["--home", str(tmp_path / "none"), "verify-evidence"]
    assert run([*elsewhere, file]) == run([*elsewhere, file + "s", "--host", node]) == exits.BAD_INPUT
    assert run([*elsewhere, file, "--host", node]) == exits.INTEGRITY
    capsys.readouterr()
    assert run([*elsewhere, file, "--host", id_text(HOST_KEY.public), "--json"]) == exits.OK
    (slash,) = json.loads(capsys.readouterr().out)["slashes"]
    assert set(slash["witnesses"]) == {id_text(key.public) for key in NODES[:2]}
    assert [(each["stripe"], each["leaf"]) for each in slash["leaves"]] == [(each.stripe, each.leaf) for each in asked.targets]


def test_a_file_that_was_written_once_holds_for_good() -> None:
    raw = VECTOR.read_bytes()
    (slash,) = verify_case(raw, HOSTS).slashes
    assert (slash.node_id, slash.reason) == (NODES[2].public, "loss found in epoch 1 by 2 of 2 witnesses")
    assert len(slash.witnesses) == 2 and slash.leaves and encode_case(decode_case(raw)) == raw


def test_a_file_from_before_the_ledgers_conversion_is_not_called_a_forgery() -> None:
    with pytest.raises(UnsupportedVersion) as raised:
        verify_case(VECTOR.with_name("loss-unconverted.evidence").read_bytes(), HOSTS)
    assert "dds 0.4" in raised.value.hint


def test_the_heads_of_one_file_may_be_signed_by_different_known_hosts() -> None:
    case = decode_case(VECTOR.read_bytes())
    mixed = replace(case, after=sign_head(STRANGER, open_head(case.after, case.network)[0]))
    assert verify_case(encode_case(mixed), HOSTS | {STRANGER.public}).slashes


def test_nothing_that_a_slash_rests_on_can_be_left_out_or_exchanged() -> None:
    case = decode_case(VECTOR.read_bytes())
    state, head = case.before, open_head(case.after, case.network)[0]
    forged = [
        replace(case, txs=()),
        replace(case, before=case.challenges[0]),
        replace(case, before=replace(state, buckets=state.buckets[1:])),
        replace(case, before=replace(state, head=sign_head(STRANGER, open_head(state.head, case.network)[0]))),
        *(
            replace(case, after=sign_head(HOST_KEY, replace(head, **change)))
            for change in ({"root": bytes(32)}, {"genesis_hash": bytes(32)}, {"height": head.height + 1})
        ),
        *(replace(case, before=replace(state, values=tuple(set(state.values) - {value}))) for value in state.values),
    ]
    for each in forged:
        with pytest.raises(IntegrityError):
            verify_case(encode_case(each), HOSTS)
    with pytest.raises(UnsupportedVersion):
        verify_case(encode_case(replace(case, version=2)), HOSTS)


@given(st.integers(0, 1 << 20), st.binary(max_size=4), st.integers(0, 4))
def test_a_damaged_file_is_refused_or_says_the_same(at: int, put: bytes, cut: int) -> None:
    raw = VECTOR.read_bytes()
    at %= len(raw)
    try:
        (slash,) = verify_case(raw[:at] + put + raw[at + cut :], HOSTS).slashes
    except FormatError:
        return
    (true,) = verify_case(raw, HOSTS).slashes
    assert (slash.node_id, slash.amount, slash.leaves) == (true.node_id, true.amount, true.leaves)
    assert set(slash.witnesses) <= set(true.witnesses)


def test_an_excerpt_gives_the_root_of_the_whole_state_also_where_buckets_deepen(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dds.ledger.tree.SPLIT_MAX", 1)
    keys, tree = [b"%d" % number for number in range(1_000)], BucketTree()
    assert len({bucket_of(key) for key in keys}) < len(keys)
    tree.update(dict.fromkeys(keys[:900], b"old"))
    changes = dict.fromkeys(keys[:300]) | dict.fromkeys(keys[600:], b"new")
    assert Shown(RecordingBackend(tree).excerpt(b"", changes), tree.root).root_after(changes) == tree.stage(changes).root
