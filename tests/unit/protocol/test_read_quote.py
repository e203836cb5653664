"""When a read needs a quote, and its amount. At a price of 1,024 a byte costs one base unit."""

from dds.protocol.read_quote import SegmentLoad, exceeds_allowance, quote_read
from dds.wire.retrieval import ReadingTerms

GB = 10**9
NODES = [bytes([number]) * 32 for number in range(4)]


def terms(*free, price=1024, owed=0):
    return {node: ReadingTerms(price, each, 0, 0, owed, 0) for node, each in zip(NODES, free, strict=False)}


def test_a_read_is_free_while_any_k_holders_serve_it():
    assert not exceeds_allowance([SegmentLoad(4 * GB, 2, NODES)], terms(GB, GB, GB, GB))
    assert exceeds_allowance([SegmentLoad(4 * GB + 2, 2, NODES)], terms(GB, GB, GB, GB))
    assert exceeds_allowance([SegmentLoad(GB, 2, NODES)], terms(100 * GB, 0, 0, 0))
    assert not exceeds_allowance([SegmentLoad(GB, 2, NODES)], terms(GB, 0, 0)), "the fourth may serve it"


def test_a_quote_holds_if_the_most_generous_holders_fail():
    quote = quote_read(8 * GB, [SegmentLoad(8 * GB, 2, NODES)], terms(2 * GB, 2 * GB, GB, 0), 1024)
    assert (quote.least, quote.total) == (3 * GB, 9_100_000_000)


def test_a_node_cannot_raise_a_quote_at_will():
    assert quote_read(GB, (), terms(0, 0) | terms(0, price=10**9), 1024).total == 1_300_000_000
    assert quote_read(GB, (), terms(0, owed=10**18), 1024).total == 1_400_000_000


def test_a_quote_names_the_debt_that_it_includes():
    assert "of which 0.000005 ECHO is for earlier reads" in str(quote_read(1000, (), terms(0, owed=5_000_000), 1024))
    assert "earlier" not in str(quote_read(1000, (), terms(0), 1024))
