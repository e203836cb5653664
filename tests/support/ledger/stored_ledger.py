"""The ledgers of tests/homes, without their daemons."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec

from dds.engines.replica import CONVERSION, Replica
from dds.ledger.records import ACCOUNTS, BY_PREFIX, CHAIN, EPOCHS, NODES, Table, encoded, number_key
from dds.ledger.tree import BucketTree
from dds.primitives.keys import SigningKey
from dds.storage.homes.keyfile import load_key
from dds.storage.ledger_state.ledger_home import LedgerHome
from dds.wire.codec import Message
from dds.wire.ledger import AnyBody, WitnessReport, sign_tx
from tests.support.archives import extract
from tests.support.ledger.ledger_committee import bitmap

HOMES = Path(__file__).parents[2] / "homes"
RULES_1, RULES_6, RULES_10, VOTED = "d2eb0d7", "9c54906", "b24e41f2", "ledgers/voted"
UNCONVERTED = (RULES_1, RULES_6, "fd212e7", "decc4303", "8901c386", RULES_10, VOTED)


def unpack_ledger(name: str, directory: Path) -> LedgerHome:
    extract(HOMES / f"{name}.tar.xz", directory)
    return LedgerHome(directory / "home/devnet/ledger/host-0")


def table_of(replica: Replica, table: Table[Any]) -> dict[bytes, Any]:
    return {key[1:]: record for key, record in records_of(replica).items() if key[:1] == table.prefix}


def records_of(replica: Replica) -> dict[bytes, Any]:
    return {key: msgspec.msgpack.decode(raw, type=BY_PREFIX[key[:1]].kind) for key, raw in replica.store.entries()}


def converted_root(files: LedgerHome) -> bytes:
    """Changes nothing."""
    with closing(Replica.open(files.store_file, files.genesis())) as replica:
        replica.apply(replica.height + 1, replica.time_ms, [CONVERSION])
        return replica.root_next


class StoredLedger:
    """With a clock that can be moved, and all keys at hand."""

    def __init__(self, name: str, directory: Path) -> None:
        self.files = unpack_ledger(name, directory)
        home = directory / "home"
        self.replica = Replica.open(self.files.store_file, self.files.genesis())
        self.nodes = [load_key(path) for path in sorted(home.glob("devnet/nodes/*/node.key"))]
        self.owner = load_key(home / "identity.key")

    def close(self) -> None:
        self.replica.close()

    def table(self, table: Table[Any]) -> dict[bytes, Any]:
        return table_of(self.replica, table)

    def rewrite(self, records: Mapping[bytes, Message]) -> None:
        """As if the earlier release had left these entries."""
        store = self.replica.store
        staged = BucketTree(store.bucket, store.leaves()).stage({key: encoded(each) for key, each in records.items()})
        store.commit(replace(store.head(), root=staged.root), staged.changes, staged.leaves(), None, ())
        self.replica.start_over()

    def convert(self) -> None:
        self.apply(0, CONVERSION)

    def sign(self, key: SigningKey, body: AnyBody, network: str = "") -> bytes:
        return sign_tx(key, network or self.replica.find(CHAIN).network, self.replica.find(ACCOUNTS, key.public).nonce, body)

    def send(self, key: SigningKey, body: AnyBody) -> str:
        return self.apply(0, self.sign(key, body))[0]

    def apply(self, epochs: int, *txs: bytes) -> list[str]:
        """A block so many epochs later; returns its transactions' codes."""
        replica = self.replica
        result = replica.apply(replica.height + 1, replica.time_ms + epochs * replica.params.epoch_ms, txs)
        replica.commit()
        return [each.code for each in result.results]

    def pass_epoch(self) -> None:
        """Have every node pass this epoch, and end it."""
        epoch = self.replica.epoch
        committee = self.replica.find(EPOCHS, number_key(epoch)).committee
        seated = {self.replica.find(NODES, number_key(number)).node_id for number in committee}
        report = WitnessReport(epoch, bitmap(range(len(self.nodes))), [], b"", b"")
        self.apply(0, *(self.sign(key, report) for key in self.nodes if key.public in seated))
        self.apply(1)
