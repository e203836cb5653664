"""What a node can draw from the bytes that sessions record ahead."""

from dds.primitives.money import AMOUNT_MAX
from dds.primitives.units import KIB, MIB
from dds.protocol.payment_channel import next_promise
from dds.storage.client_state.payment_channels import AHEAD_BYTES, ChannelStore
from dds.wire.retrieval import ReadingTerms

NODE = bytes(32)
GREEDY = ReadingTerms(KIB, 0, MIB, AMOUNT_MAX, AMOUNT_MAX, 0)  # a base unit for each byte


def session(tmp_path):
    store = ChannelStore(tmp_path / "catalog", "net", b"payer")
    store.record_ahead([NODE])
    return store


def drawn(store):
    return store.promise(NODE, lambda tab, *_: next_promise(tab, GREEDY, price_max=KIB, at_hand=AMOUNT_MAX)).amount


def end(store):
    store.take_back_ahead()
    store.close()


def test_sessions_that_end_are_charged_only_for_their_reads(tmp_path):
    for _ in range(3):
        store = session(tmp_path)
        store.add_bytes({NODE: MIB})
        assert drawn(store) == MIB
        end(store)


def test_a_killed_session_is_charged_once(tmp_path):
    session(tmp_path).close()
    store = session(tmp_path)
    assert [drawn(store), drawn(store)] == [AHEAD_BYTES, 0]
    end(store)


def test_what_is_drawn_from_running_sessions_does_not_add_up_and_is_set_off(tmp_path):
    server = session(tmp_path)
    amounts = []
    for _ in range(3):
        command = session(tmp_path)
        amounts.append(drawn(server))
        end(command)
    assert amounts == [AHEAD_BYTES, 0, 0]
    server.add_bytes({NODE: AHEAD_BYTES + MIB})
    assert drawn(server) == MIB
    end(server)
