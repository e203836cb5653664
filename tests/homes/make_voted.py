"""Records the ledger of d2eb0d7 after release 0.4 has voted it to rules 11 (README.md). Run it with that release."""

from __future__ import annotations

import sys
import tarfile
import tempfile
from contextlib import closing
from pathlib import Path

from dds.engines.replica import Replica
from dds.ledger.records import ACCOUNTS, CHAIN
from dds.storage.homes.keyfile import load_key
from dds.storage.ledger_state.ledger_home import LedgerHome
from dds.wire.ledger import AcceptRules, sign_tx

KEPT = ("identity.key", "wallets/*.key", "devnet/nodes/*/node.key", "devnet/ledger/host-0/*")


def main(archive: str) -> None:
    with tempfile.TemporaryDirectory() as directory, tarfile.open(Path(__file__).with_name("d2eb0d7.tar.xz")) as source:
        source.extractall(directory)
        home = Path(directory, "home")
        files = LedgerHome(home / "devnet/ledger/host-0")
        with closing(Replica.open(files.store_file, files.genesis())) as replica:
            keys = [load_key(path) for path in home.glob("wallets/operator-*.key")]
            name = replica.find(CHAIN).network
            votes = [sign_tx(key, name, replica.find(ACCOUNTS, key.public).nonce, AcceptRules(11)) for key in keys]
            for epochs, txs in ((0, votes), (replica.params.unbonding_epochs + 1, [])):
                replica.apply(replica.height + 1, replica.time_ms + epochs * replica.params.epoch_ms, txs)
                replica.commit()
        with tarfile.open(archive, "w:xz") as target:
            for path in sorted(path for pattern in KEPT for path in home.glob(pattern)):
                target.add(path, path.relative_to(directory))


if __name__ == "__main__":
    main(sys.argv[1])
