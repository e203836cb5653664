"""What a newer release has written, with other fields and another signature: it's called newer, not corrupt."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from dds.client.discovery.resolver import Resolver
from dds.devnet.devnet import Devnet
from dds.primitives.cid import cid_of
from dds.primitives.errors import ConfigError, DDSError, FormatError, NotFoundError, UnsupportedVersion
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import Home
from dds.storage.ledger_state.ledger_home import LedgerHome
from dds.storage.ledger_state.ledger_store import LedgerStore
from dds.storage.node_state.block_file import INDEX_NAME, BlockFile
from dds.storage.node_state.origin_jobs import _saved_job
from dds.storage.node_state.reader_accounts import ReaderAccountStore
from dds.storage.node_state.unassigned import UnassignedLog
from dds.transport.routes import Request, Response
from dds.wire.api import ContentReply
from dds.wire.audit import open_answer
from dds.wire.codec import encode
from dds.wire.dagcbor import encode_dag_cbor
from dds.wire.discovery import NODE, open_record
from dds.wire.evidence import decode_evidence
from dds.wire.ledger import TX_TAG, open_tx
from dds.wire.ledger_api import open_head
from dds.wire.ledger_block import open_block
from dds.wire.manifest import open_manifest
from dds.wire.receipts import open_receipt
from dds.wire.segment import decode_encoding
from dds.wire.signed import sign
from dds.wire.vouchers import open_grant, open_voucher
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import PUBLISHER, reader, sites

NEWER = 77
RECORD = msgspec.msgpack.encode([NEWER, "other", {"fields": 1.5}, [b"in", "any order"]])
MANIFEST = encode_dag_cbor({"version": NEWER, "body": "elsewhere"})


def signed(payload: bytes) -> bytes:
    return sign(PUBLISHER, b"dds/record/v77", NETWORK, payload)


@pytest.mark.parametrize(
    ("what", "opened"),
    [
        ("manifest", lambda: open_manifest(signed(MANIFEST), NETWORK)),
        ("encoding record", lambda: decode_encoding(RECORD)),
        ("node record", lambda: open_record(signed(RECORD), NODE, NETWORK)),
        ("receipt", lambda: open_receipt(signed(RECORD), NETWORK)),
        ("grant", lambda: open_grant(signed(RECORD), NETWORK)),
        ("voucher", lambda: open_voucher(signed(RECORD), NETWORK, {})),
        ("audit", lambda: open_answer(signed(RECORD), NETWORK)),
        ("block", lambda: open_block(signed(RECORD), NETWORK)),
        ("head", lambda: open_head(signed(RECORD), NETWORK)),
        ("evidence", lambda: decode_evidence(RECORD)),
        ("job", lambda: _saved_job(msgspec.msgpack.encode([*range(9), NEWER, "more"]))),
    ],
)
def test_a_newer_record_is_told_by_its_version_before_anything_else(what: str, opened: Callable[[], object]) -> None:
    with pytest.raises(UnsupportedVersion, match=rf"{what}.* newer version \({NEWER}\) than this dds supports") as caught:
        opened()
    assert caught.value.hint == "upgrade dds"


def test_a_newer_transaction_is_refused_by_the_code_that_old_ledgers_have_for_it() -> None:
    for tag, code in ((b"dds/record/v77", "integrity"), (TX_TAG, "format")):
        with pytest.raises(FormatError) as caught:
            open_tx(sign(PUBLISHER, tag, NETWORK, RECORD), NETWORK)
        assert caught.value.code == code


async def test_a_content_with_only_a_newer_manifest_is_not_called_unknown(tmp_path: Path) -> None:
    async def newer(request: Request) -> Response:
        return Response(body=encode(ContentReply([signed(MANIFEST)], [], [])))

    async with sites(tmp_path, 3) as nodes, reader(nodes) as network:
        for node in nodes:
            node.lies[("GET", "/v1/content/{cid}")] = newer
        resolver = Resolver(network)
        with pytest.raises(NotFoundError, match="newer version") as caught:
            await anext(resolver.manifests(cid_of(b"x")))
        resolver.close()
        assert caught.value.hint == "upgrade dds"


@pytest.mark.parametrize("opened", [Catalog, ReaderAccountStore, UnassignedLog, LedgerStore])
def test_a_newer_database_is_left_as_it_is(tmp_path: Path, opened: Callable[[Path], object]) -> None:
    path = tmp_path / "some.sqlite"
    with sqlite3.connect(path) as db:
        db.execute(f"PRAGMA user_version = {NEWER}")
    db.close()
    with pytest.raises(ConfigError, match="newer version") as caught:
        opened(path)
    assert caught.value.hint == "upgrade dds"
    with sqlite3.connect(path) as db:
        assert db.execute("PRAGMA user_version").fetchone() == (NEWER,)
    db.close()


def newer_config(root: Path) -> object:
    (root / "config.toml").write_text(f'version = {NEWER}\nnetwork = {{ name = "x" }}\n')
    return Home(root).client_config()


def newer_devnet(root: Path) -> object:
    (root / "devnet").mkdir()
    (root / "devnet" / "devnet.json").write_text(json.dumps({"version": NEWER, "nodes": []}))
    return Devnet(Home(root)).members()


def newer_genesis(root: Path) -> object:
    LedgerHome(root).genesis_file.write_bytes(RECORD)
    return LedgerHome(root).genesis()


def newer_blocks(root: Path) -> object:
    (root / INDEX_NAME).write_bytes(b"DDSBLK2\n" + bytes(500))
    (root / "blocks").touch()
    return BlockFile(root)


@pytest.mark.parametrize("opened", [newer_config, newer_devnet, newer_genesis, newer_blocks])
def test_a_newer_file_is_called_newer(tmp_path: Path, opened: Callable[[Path], object]) -> None:
    with pytest.raises(DDSError, match="newer version") as caught:
        opened(tmp_path)
    assert caught.value.hint == "upgrade dds"


def test_a_configuration_may_say_the_version_that_is_known(tmp_path: Path) -> None:
    (tmp_path / "config.toml").write_text('version = 1\nnetwork = "x"\n')
    assert Home(tmp_path).client_config().network == "x"
