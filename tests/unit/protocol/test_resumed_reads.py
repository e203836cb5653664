"""What a node sends again for free."""

from hypothesis import given
from hypothesis import strategies as st

from dds.protocol.resumed_reads import ITEM_RANGES_MAX, ITEMS_MAX, REPEATS_MAX, RecentReplies, Sent
from dds.wire.retrieval import RECENT_ITEMS_MAX


def items(count):
    return [Sent(number.to_bytes(4), 0, 1) for number in range(count)]


def test_repeats_are_limited_and_belong_to_one_reader_and_item():
    recent = RecentReplies()
    free = [recent.record(b"ann", [Sent(b"a", 0, 100)], is_resumed=True) for _ in range(REPEATS_MAX + 2)]
    assert free == [0, *[100] * REPEATS_MAX, 0]
    assert recent.record(b"bob", [Sent(b"a", 0, 100)], is_resumed=True) == 0
    assert recent.record(b"ann", [Sent(b"b", 0, 100)], is_resumed=True) == 0


@given(st.lists(st.tuples(st.integers(0, 40), st.integers(0, 20), st.booleans()), max_size=ITEM_RANGES_MAX))
def test_exactly_the_marked_bytes_that_were_sent_before_are_free(requests):
    recent = RecentReplies()
    sent = set()
    for lo, size, is_resumed in requests:
        wanted = set(range(lo, lo + size))
        assert recent.record(b"ann", [Sent(b"a", lo, lo + size)], is_resumed=is_resumed) == len(wanted & sent) * is_resumed
        sent |= wanted


def test_memory_is_bounded_and_the_oldest_goes_first():
    recent = RecentReplies()
    recent.record(b"ann", items(RECENT_ITEMS_MAX + 1), is_resumed=False)
    assert recent.items_of(b"ann") == [each.item for each in items(RECENT_ITEMS_MAX + 1)[1:]]
    readers = [bytes([number]) for number in range(ITEMS_MAX // RECENT_ITEMS_MAX)]
    for reader in readers:
        recent.record(b"ann", [], is_resumed=False)
        recent.record(reader, items(RECENT_ITEMS_MAX), is_resumed=False)
    assert [each for each in (b"ann", *readers) if not recent.items_of(each)] == readers[:1]
