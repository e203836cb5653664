"""A paid node lets go of what others hold for good or nobody wants: in its time, after asking twice, and never on a guess."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from dds.ledger.params import Params
from dds.ledger.records import Holding, Reservation
from dds.node.keep.service import CommitResult
from dds.primitives.errors import ConfigError, PeerUnreachable, UnavailableError
from dds.protocol.garbage_collection import grace_epochs
from dds.storage.node_state.head_file import HEAD_FILE
from tests.support.network.let_go_kit import NUMBER, OTHER, RESERVATION, WINDOW_MS, Node, paid_node
from tests.support.storage.store_kit import OWNER, UPLOAD, content_of, raw_of

GRACE = grace_epochs(Params()) + 2


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with paid_node(tmp_path) as made:
        yield made


async def test_what_is_assigned_stays_for_ever(node: Node) -> None:
    node.books.assign(node.what, NUMBER)
    assert await node.pass_epochs(50) == 0
    node.books.assign(node.what, NUMBER, state=Holding.PENDING)
    assert await node.pass_epochs(50) == 0


async def test_what_another_node_holds_goes_after_its_epochs_and_its_window_and_is_read_until_then(node: Node) -> None:
    node.replace()
    wait = Params().release_epochs
    assert await node.pass_epochs(wait) == 0 and node.is_held()
    assert await node.pass_epochs(1) == 1
    assert not node.is_held()
    assert node.read() == content_of(1, 5000)
    node.clock.now_ms += WINDOW_MS
    used = node.store.stats().trash_bytes
    assert await node.sweep() == 1
    assert (used, node.store.stats().trash_bytes) == (5000, 0)


async def test_nothing_goes_while_the_ledger_does_not_answer(node: Node) -> None:
    node.replace()
    await node.pass_epochs(Params().release_epochs)
    node.books.away = True
    with pytest.raises(PeerUnreachable):
        await node.pass_epochs(9)
    assert node.is_held()
    node.books.away = False
    assert await node.pass_epochs(1) == 1
    node.clock.now_ms += 10 * WINDOW_MS
    node.books.away = True
    assert await node.sweep() == 0
    node.books.away = False
    assert await node.sweep() == 1


async def test_what_is_assigned_again_leaves_the_trash(node: Node) -> None:
    node.replace()
    await node.pass_epochs(Params().release_epochs + 1)
    node.books.assign(node.what, NUMBER)
    node.clock.now_ms += 10 * WINDOW_MS
    assert await node.sweep() == 0
    assert node.is_held()


async def test_a_share_waits_for_its_reservation_however_long_that_is_open(node: Node) -> None:
    node.replace()
    node.commit(node.what, RESERVATION)
    expires = node.books.epoch + 30
    made = Reservation(b"c" * 32, 1, expires, 5000, (NUMBER,), ())
    node.books.reservations[RESERVATION] = made
    assert await node.pass_epochs(29) == 0
    node.books.reservations[RESERVATION] = replace(made, expires_epoch=expires)
    assert await node.pass_epochs(Params().release_epochs + 1) == 1


async def test_a_commit_begins_the_time_anew(node: Node) -> None:
    node.replace()
    await node.pass_epochs(Params().release_epochs)
    node.commit(node.what, RESERVATION)
    assert await node.pass_epochs(Params().release_epochs) == 0
    assert await node.pass_epochs(1) == 1


async def test_the_time_goes_on_over_a_restart(node: Node) -> None:
    node.replace()
    await node.pass_epochs(Params().release_epochs)
    node.job.close()
    node.open()
    assert await node.pass_epochs(1) == 1


async def test_a_break_in_which_it_was_assigned_begins_the_time_anew(node: Node) -> None:
    node.replace()
    await node.pass_epochs(Params().release_epochs)
    node.books.assign(node.what, NUMBER)
    await node.pass_epochs(1)
    node.replace()
    assert await node.pass_epochs(Params().release_epochs) == 0


async def test_another_ledger_of_the_same_name_takes_nothing_away(node: Node) -> None:
    """The node is registered there too, and its epochs are far ahead: it knows nothing of what was stored here."""
    node.books.assign(node.what, NUMBER)
    await node.pass_epochs(1)
    node.job.close()
    node.books.segments.clear()
    node.books.genesis_ms, node.books.epoch = 77, 5000
    node.open()
    assert await node.pass_epochs(GRACE) == 0 and node.is_held()


async def test_another_ledger_empties_no_trash(node: Node) -> None:
    node.replace()
    await node.pass_epochs(Params().release_epochs + 1)
    node.clock.now_ms += 10 * WINDOW_MS
    node.books.genesis_ms = 77
    assert await node.sweep() == 0 and node.is_held()


async def test_a_ledger_behind_the_epoch_that_an_earlier_release_saw_takes_nothing_away(node: Node) -> None:
    node.books.assign(node.what, NUMBER)
    await node.pass_epochs(40)
    node.job.close()
    (node.directory / HEAD_FILE).unlink()
    node.books.segments.clear()
    node.books.epoch -= 30
    node.open()
    for _ in range(2 * Params().release_epochs):
        with pytest.raises(UnavailableError, match="went back"):
            await node.pass_epochs(1)
    assert node.is_held()


@pytest.mark.parametrize(
    ("case", "kept_epochs"), [("lost", 60), ("ended early", 60), ("registered by another", 60), ("over", 30), ("survived", 0)]
)
async def test_protection_lasts_as_long_as_the_lost_payment(node: Node, case: str, kept_epochs: int) -> None:
    """And at least `recovery_epochs`. What the restored ledger has kept and then ends goes as usual."""
    books, node.books.epoch_ms, node.books.recovery_epochs = node.books, 24 * Params().epoch_ms, 30
    books.assign(node.what, NUMBER, ends=20 if case == "over" else 72)
    await node.pass_epochs(1)
    entry = books.segments.pop(node.what.segment_id)
    books.rollbacks += 1
    if case in ("ended early", "survived"):
        books.assign(node.what, NUMBER, ends=15 if case == "ended early" else 72)
    elif case == "registered by another":
        books.segments[node.what.segment_id] = replace(entry, registered_epoch=books.epoch + 1)
    await node.pass_epochs(1)
    books.segments.clear()
    grace = grace_epochs(Params(epoch_ms=books.epoch_ms))
    assert await node.pass_epochs(kept_epochs + grace - 1) == 0
    assert await node.pass_epochs(2) == 1


async def test_a_share_whose_entry_was_never_seen_stays_until_the_operator_decides(node: Node) -> None:
    node.books.recovery_epochs = 1
    node.books.rollbacks += 1
    assert await node.pass_epochs(GRACE) == 0


async def test_a_damaged_head_file_stops_garbage_collection_and_says_so(node: Node) -> None:
    node.replace()
    node.job.close()
    (node.directory / HEAD_FILE).write_bytes(b"damaged")
    node.open()
    with pytest.raises(ConfigError, match="ledger-head cannot be read"):
        await node.pass_epochs(1)


async def test_what_is_in_the_trash_without_a_note_leaves_it(node: Node) -> None:
    node.replace()
    await node.pass_epochs(Params().release_epochs + 1)
    node.job.close()
    (node.directory / "unassigned.sqlite").unlink()
    node.open()
    node.clock.now_ms += 10 * WINDOW_MS
    assert await node.sweep() == 0
    assert node.is_held()


async def test_what_was_stored_before_the_node_named_a_ledger_is_kept_and_counted(node: Node) -> None:
    free = node.store_free()
    node.replace()
    assert await node.pass_epochs(3 * Params().release_epochs) == 1  # the paid one
    assert node.store.holding([free.segment_id, node.what.segment_id]) == [[0], []]
    assert "dds_shares_without_ledger_bytes 3000" in node.metrics.render()
    node.clock.now_ms += 10 * WINDOW_MS
    assert await node.sweep() == 1
    assert node.store.holding([free.segment_id]) == [[0]]


async def test_a_commit_for_another_ledger_that_never_said_which_it_is_is_no_evidence(tmp_path: Path) -> None:
    """Paid by one that was named for an hour, before the first look; then the node is given another one."""
    node = Node(tmp_path)
    node.commit(node.what, RESERVATION)
    assert await node.pass_epochs(3 * Params().release_epochs) == 0
    assert node.is_held()
    node.job.close()
    node.store.close()


async def test_a_share_of_a_free_node_goes_once_this_ledger_has_assigned_and_freed_it(node: Node) -> None:
    free = node.store_free()
    node.books.assign(free, NUMBER)
    await node.pass_epochs(1)
    node.books.assign(free, OTHER)
    node.books.passes(OTHER)
    await node.pass_epochs(Params().release_epochs + 1)
    assert node.store.holding([free.segment_id]) == [[]]


async def test_a_commit_that_comes_while_the_ledger_is_asked_is_not_released(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.replace()
    await node.pass_epochs(Params().release_epochs)
    seen = node.job._notes.seen

    def seen_then_commit(*args: Any) -> Any:
        since = seen(*args)
        node.commit(node.what, RESERVATION)
        return since

    monkeypatch.setattr(node.job._notes, "seen", seen_then_commit)
    assert await node.pass_epochs(1) == 0
    assert node.is_held()


async def test_a_share_that_was_released_between_its_commit_and_the_note_of_it_is_held(node: Node) -> None:
    node.store.stage(UPLOAD, OWNER, content_of(1, 5000))
    node.store.commit(UPLOAD, OWNER, node.what, raw_of(node.what), 0)
    node.store.release(node.what.segment_id, 0, node.what.root())
    node.job.committed(CommitResult(b"", node.what, 0, None, None), RESERVATION)  # type: ignore[arg-type]
    assert node.is_held()
