"""A network that an earlier release made goes on under the newest rules: every balance, contract and content as it was."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from dds.engines.replica import Replica
from dds.ledger.audit_money import check_state
from dds.ledger.records import BY_PREFIX, CONTRACTS, EARNINGS, EPOCHS, NODES, SEGMENTS, UPGRADE, number_key
from dds.ledger.rules.upgrade import NEWEST
from dds.primitives.keys import SigningKey
from dds.storage.homes.keyfile import load_key
from dds.storage.ledger_state.ledger_home import LedgerHome
from dds.wire.ledger import AcceptRules, CollectPay, Settle, WitnessReport, sign_tx
from tests.support.archives import extract
from tests.support.ledger.ledger_committee import bitmap

HOMES = Path(__file__).parents[2] / "homes"


class Old:
    """The ledger of a stored home, with a clock that can be moved and all keys at hand."""

    def __init__(self, directory: Path, release: str) -> None:
        extract(HOMES / f"{release}.tar.xz", directory)
        home = directory / "home"
        files = LedgerHome(home / "devnet/ledger/host-0")
        self.replica = Replica.open(files.store_file, files.genesis())
        self.operators = [load_key(path) for path in sorted((home / "wallets").glob("operator-*.key"))]
        self.nodes = [load_key(path) for path in sorted(home.glob("devnet/nodes/*/node.key"))]
        self.anna = load_key(home / "identity.key")
        self.nonces: dict[bytes, int] = {}

    def records(self) -> dict[bytes, object]:
        return {key: msgspec.msgpack.decode(raw, type=BY_PREFIX[key[:1]].kind) for key, raw in self.replica._store.entries()}

    def block(self, epochs: int, *sent: tuple[SigningKey, object]) -> list[str]:
        """So many epochs later, these transactions; what became of them."""
        at_ms = self.replica.time_ms + epochs * self.replica.params.epoch_ms
        before = self.records()
        rules = before.get(UPGRADE.key())
        network = before[b"!"].network if epochs == 0 or rules is None or not rules.next_version else None
        raws = []
        for key, body in sent:
            assert network is not None, "what is signed changes with this block"
            nonce = self.nonces.setdefault(key.public, before[b"a" + key.public].nonce)
            raws.append(sign_tx(key, network, nonce, body))
            self.nonces[key.public] += 1
        result = self.replica.apply(self.replica.height + 1, at_ms, raws)
        self.replica.commit()
        return [each.code for each in result.results]

    def report(self) -> None:
        """One epoch in which every node passes."""
        epoch = self.replica.epoch
        record = self.replica.find(EPOCHS, number_key(epoch))
        everybody = bitmap(range(len(self.nodes)))
        seated = {self.replica.find(NODES, number_key(number)).node_id for number in record.committee}
        sent = [(key, WitnessReport(epoch, everybody, [], b"", b"")) for key in self.nodes if key.public in seated]
        assert set(self.block(0, *sent)) == {""}
        self.block(1)


@pytest.fixture
def old(tmp_path: Path, request: pytest.FixtureRequest):
    made = Old(tmp_path, getattr(request, "param", "d2eb0d7"))
    yield made
    made.replica.close()


def money(records: dict[bytes, object]) -> dict[bytes, int]:
    return {key: entry.balance for key, entry in records.items() if key[:1] == b"a"}


def test_it_goes_on_under_the_newest_rules_with_everything_that_it_had(old: Old):
    before = old.records()
    assert old.block(0, *((key, AcceptRules(NEWEST)) for key in old.operators)) == [""] * 3
    old.block(old.replica.params.unbonding_epochs + 1)
    after = old.records()
    assert after[UPGRADE.key()].version == NEWEST
    assert money(after) == money(before)
    same = [key for key in before if key[:1] in (CONTRACTS.prefix, SEGMENTS.prefix)]
    assert same and all(after[key] == before[key] for key in same)

    segments = sorted(key[1:] for key in before if key[:1] == SEGMENTS.prefix)
    assert old.block(0, (old.anna, Settle(segments))) == [""]
    now = old.records()
    assert check_state(now.items()) == []
    for segment_id in segments:
        was, found = before[SEGMENTS.key(segment_id)], now[SEGMENTS.key(segment_id)]
        left = was.sponsors[0].end_epoch - (old.replica.epoch - 1)
        assert found.sponsors[0].end_epoch - found.charged == left, "paid for as long as before"
        assert [each.node for each in found.assignments] == [each.node for each in was.assignments]

    for _ in range(6):
        old.report()
    earned = [old.replica.find(EARNINGS, number_key(number)) for number in range(len(old.nodes))]
    assert all(each is not None and each.rate + each.rate_part > 0 for each in earned), "every node holds something"
    old.block(0, *((key, CollectPay(number)) for number, key in enumerate(old.nodes)))
    assert check_state(old.records().items()) == []


@pytest.mark.parametrize("old", ["9c54906"], indirect=True)
def test_a_ledger_stored_under_rules_6_gets_rules_7_and_pays_its_witnesses(old: Old):
    old.block(2)
    before = old.records()
    assert before[UPGRADE.key()].version == 6
    assert old.block(0, *((key, AcceptRules(7)) for key in old.operators)) == [""] * 3
    old.block(old.replica.params.unbonding_epochs + 1)
    after = old.records()
    assert after[UPGRADE.key()].version == 7
    assert money(after) == money(before)
    same = [key for key in before if key[:1] in b"?cgnops"]
    assert any(key[:1] == SEGMENTS.prefix for key in same) and all(after[key] == before[key] for key in same)

    for _ in range(4):
        old.report()
    now = old.records()
    assert sum(money(now).values()) - sum(money(after).values()) == after[b"!"].treasury - now[b"!"].treasury > 0
    assert check_state(now.items()) == []
