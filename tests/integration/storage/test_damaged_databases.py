"""Every SQLite file of a home, node or ledger, damaged in the ways that disks and people damage files."""

from __future__ import annotations

import errno
import random
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from dds.apps.cli.admin.doctor import check_contents
from dds.apps.cli.main import run
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.node.node import open_node
from dds.primitives.cid import cid_of
from dds.primitives.errors import ConfigError, CorruptError, DDSError, StorageError
from dds.primitives.ids import SegmentID, id_text
from dds.primitives.units import MIB
from dds.protocol.reading_account import ReaderAccount
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.payment_channels import ChannelStore
from dds.storage.disk.database import damaged_copies
from dds.storage.disk.salvage import salvage
from dds.storage.homes.home import ClientConfig, Home, NodeConfig, NodeHome, private_directory, write_client_config
from dds.storage.homes.keyfile import create_key
from dds.storage.ledger_state.ledger_store import LedgerStore
from dds.storage.node_state.head_store import HeadStore
from dds.storage.node_state.log_store import LogStore
from dds.storage.node_state.provider_index import ProviderIndex
from dds.storage.node_state.reader_accounts import HeldVoucher, ReaderAccountStore
from dds.storage.node_state.unassigned import UnassignedLog
from tests.integration.storage.test_catalog import NODES, add, chunks_of
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import sites

PAGE = 4096


def page_of(data: bytes) -> int:
    return int.from_bytes(data[16:18])


DAMAGES: dict[str, Callable[[bytes], bytes]] = {
    "zeroed after the first page": lambda data: data[: page_of(data)].ljust(len(data), b"\0"),
    "noise after the first page": lambda data: data[: page_of(data)] + random.Random(1).randbytes(len(data) - page_of(data)),
    "truncated": lambda data: data[: page_of(data) + 100],
    "header overwritten": lambda data: b"x" * 100 + data[100:],
    "no database": lambda data: b"a letter to somebody" * 100,
}
OPENERS = {
    "catalog": (Catalog, Catalog.contents),
    "purse": (lambda path: ChannelStore(path, "net", b"payer"), ChannelStore.tabs),
    "reading": (ReaderAccountStore, ReaderAccountStore.accounts),
    "providers": (lambda path: ProviderIndex(path, MIB), lambda index: index.expire(range(9), 0)),
}
NOTES = [ContentNote(cid_of(b"%d" % number), f"name {number}", number, "hot", "file", number, NODES) for number in range(200)]


def damage(path: Path, how: str = "zeroed after the first page") -> bytes:
    damaged = DAMAGES[how](path.read_bytes())
    path.write_bytes(damaged)
    return damaged


def zero_page_of(path: Path, marker: bytes) -> None:
    """Every page that has these bytes."""
    data = path.read_bytes()
    pages = [data[at : at + page_of(data)] for at in range(0, len(data), page_of(data))]
    assert any(marker in page for page in pages)
    path.write_bytes(b"".join(bytes(len(page)) if marker in page else page for page in pages))


def filled_catalog(path: Path) -> None:
    with Catalog(path) as catalog:
        for note in NOTES:
            catalog.add_content(note)


@pytest.mark.parametrize("how", DAMAGES)
@pytest.mark.parametrize("kind", OPENERS)
def test_a_damaged_file_is_kept_and_replaced(tmp_path: Path, kind: str, how: str, caplog: pytest.LogCaptureFixture) -> None:
    path, (opened, use) = tmp_path / "file.sqlite", OPENERS[kind]
    opened(path).close()
    damaged = damage(path, how)
    for _ in range(2):
        with closing(opened(path)) as database:
            assert not use(database)
    assert [each.read_bytes() for each in damaged_copies(path)] == [damaged]
    assert caplog.text.count("kept as file.sqlite.damaged.") == 1 and path.stat().st_mode & 0o777 == 0o600


def test_a_damaged_log_of_unassigned_shares_fails_one_operation_and_starts_over(tmp_path: Path) -> None:
    path = tmp_path / "unassigned.sqlite"
    with closing(UnassignedLog(path)) as log:
        log.set_cursor(b"a marker")
        log.meet(b"ledger", 7)
    zero_page_of(path, b"a marker")
    with closing(UnassignedLog(path)) as log:
        with pytest.raises(StorageError, match="was rebuilt"):
            log.cursor()
        assert (log.cursor(), log.epochs_seen()) == (b"", 0)


def test_heads_outlive_a_damaged_header(tmp_path: Path) -> None:
    with closing(HeadStore(tmp_path)) as heads:
        heads.schedule(SegmentID(bytes(32)), 7)
    damage(tmp_path / "heads.sqlite", "header overwritten")
    with closing(HeadStore(tmp_path)) as heads:
        assert heads.first_due(9) == [(bytes(32), 7, 0)]


@pytest.mark.parametrize("page_bytes", [1024, PAGE])
def test_logs_outlive_a_damaged_header_whichever_release_made_the_file(tmp_path: Path, page_bytes: int) -> None:
    with closing(sqlite3.connect(tmp_path / "logs.sqlite")) as db:
        db.executescript(f"PRAGMA page_size = {page_bytes}; PRAGMA journal_mode = WAL")
    with closing(LogStore(tmp_path)) as logs:
        logs.schedule(SegmentID(bytes(32)), 7)
    damage(tmp_path / "logs.sqlite", "header overwritten")
    with closing(LogStore(tmp_path)) as logs:
        assert [row.anchor for row in logs.first_due(9)] == [bytes(32)]


def test_a_catalog_keeps_its_readable_rows_and_every_connection_follows_the_rebuild(tmp_path: Path) -> None:
    path = tmp_path / "catalog.sqlite"
    filled_catalog(path)
    with Catalog(path) as catalog, closing(ChannelStore(path, "net", b"payer")) as purse:
        catalog.compaction.retire(add(catalog, "lost"), 1)
        purse.set_cover(100, 1, {b"node": 7})
    zero_page_of(path, b"name 78Nhot")  # its name, size and class, on a leaf page
    zero_page_of(path, b"encoding lost")
    with Catalog(path) as catalog, Catalog(path) as other, closing(ChannelStore(path, "net", b"payer")) as purse:
        purse.add_bytes({b"node": 5})  # only in the write-ahead log
        kept = catalog.contents()
        assert set(kept) < set(NOTES) and len(kept) > 150
        assert (purse.tab(b"node").promised, purse.tab(b"node").bytes, purse.cover()) == (7, 5, (0, 0))
        assert catalog.compaction.retiring() == {}  # a lost content may need it
        other.add_content(NOTES[77])
        add(other, "new")  # takes the lost segment's number
        assert catalog.content(NOTES[77].cid) == NOTES[77] and catalog.lookup([cid_of(chunks_of("lost")[0])]) == {}
    assert len(damaged_copies(path)) == 1
    damage(path)
    with Catalog(path) as catalog:
        assert (catalog.contents(), len(damaged_copies(path))) == ([], 2)


def test_vouchers_outlive_a_damaged_header_and_damaged_accounts(tmp_path: Path) -> None:
    path = tmp_path / "reading.sqlite"
    held = [HeldVoucher(b"reader", b"payer %d" % number, 9 << 40, 0, 1, 0, b"signed" * 300) for number in range(9)]
    with closing(ReaderAccountStore(path)) as book:
        for each in held:
            book.keep_voucher(each, ReaderAccount(0, 0, 0, int.from_bytes(b"marker"), 0, {}))
    zero_page_of(path, b"marker")
    damage(path, "header overwritten")
    with closing(ReaderAccountStore(path)) as book:
        assert (book.accounts(), book.vouchers()) == ([], held)


def test_salvage_copies_a_sound_file_exactly_and_survives_any_noise(tmp_path: Path) -> None:
    path, rng = tmp_path / "file.sqlite", random.Random(2)
    values = [None, 0, 1, -1, 300, -(1 << 63), 1 << 40, 0.5, "é", b"", *(rng.randbytes(size) for size in (990, 4062, 9000))]

    def dump(db: sqlite3.Connection) -> list[object]:
        return [db.execute(f"SELECT * FROM {table} ORDER BY k").fetchall() for table in "ab"]

    with closing(sqlite3.connect(path, isolation_level=None)) as db, closing(sqlite3.connect(":memory:")) as copy:
        db.executescript("CREATE TABLE a(k INTEGER PRIMARY KEY, v); CREATE TABLE b(v, k INT PRIMARY KEY) WITHOUT ROWID; BEGIN")
        for table in "ab":
            db.executemany(f"INSERT INTO {table}(k, v) VALUES (?, ?)", enumerate(values * 9, -5))
        db.execute("DELETE FROM a WHERE k % 7 = 0")
        db.commit()
        salvage(path, copy)
        assert dump(copy) == dump(db)
    sound = path.read_bytes()
    for _ in range(60):
        data = bytearray(sound)
        for _ in range(150):
            data[rng.randrange(0, len(data), PAGE) + rng.choice((rng.randrange(16), rng.randrange(PAGE)))] = rng.randrange(256)
        path.write_bytes(data)
        with closing(sqlite3.connect(":memory:")) as copy:
            salvage(path, copy)


@pytest.mark.parametrize("is_disk_full", [False, True])
async def test_reading_never_needs_the_catalog(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_disk_full: bool) -> None:
    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    home, source = Home.open(tmp_path / "home"), tmp_path / "source"
    source.write_bytes(b"the only copy")
    async with sites(tmp_path, 3) as nodes:
        write_client_config(home.config_file, ClientConfig(NETWORK, (f"{id_text(nodes[0].node_id)}@{nodes[0].address}",)))
        async with open_client(home) as client:
            content = (await client.put(source, PutOptions(class_name="custom", k=2, m=1))).content
        damaged = damage(home.catalog_file)
        if is_disk_full:
            monkeypatch.setattr("dds.storage.disk.salvage.salvage", full)
        async with open_client(home) as client:
            await client.get(content, tmp_path / "copy")
            assert (await client.stat(content)).content == content
            if is_disk_full:
                for refused in (client.contents(), client.put(source)):
                    with pytest.raises(CorruptError, match="cannot be rebuilt: No space left"):
                        await refused
    assert (tmp_path / "copy").read_bytes() == b"the only copy"
    assert [path.read_bytes() for path in damaged_copies(home.catalog_file) or [home.catalog_file]] == [damaged]


def test_a_rebuilt_catalog_is_not_forgotten_while_the_damaged_one_is_kept(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    home = Home.open(tmp_path)
    write_client_config(home.config_file, ClientConfig(NETWORK, ()))
    filled_catalog(home.catalog_file)
    damage(home.catalog_file)
    for _ in range(2):  # before and after the rebuild: another key could not renew what was put
        with pytest.raises(ConfigError, match="key"):
            home.identity()
        with Catalog(home.catalog_file) as catalog:
            assert catalog.contents() == []
    assert any(check.grade == "warn" and "catalog.sqlite.damaged" in str(check) for check in check_contents(home))
    create_key(home.identity_file, bytes(32))
    assert run(["--home", str(home.root), "list"]) == 0
    out, err = capsys.readouterr()
    assert "this home has no objects" not in out and "this list may be incomplete" in err


async def test_a_node_starts_with_all_its_databases_damaged(tmp_path: Path) -> None:
    config, files = NodeConfig("node", NETWORK), NodeHome(private_directory(tmp_path / "node"))
    async with open_node(config, files):
        pass
    databases = [*files.root.glob("*.sqlite"), files.store_dir / "index.db"]
    assert files.root / "providers.sqlite" in databases
    for path in databases:
        damage(path)
    async with open_node(config, files) as node:
        assert node.store.holding([bytes(32)]) == [[]]


@pytest.mark.parametrize("how", DAMAGES)
def test_a_damaged_ledger_is_left_as_it_is_and_the_advice_is_to_restore_it(tmp_path: Path, how: str) -> None:
    path = tmp_path / "ledger.sqlite"
    LedgerStore(path).close()
    damaged = damage(path, how)
    with pytest.raises(DDSError) as caught:
        LedgerStore(path)
    assert "dds ledger restore" in (caught.value.hint or "") and path.read_bytes() == damaged
