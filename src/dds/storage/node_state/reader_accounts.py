"""A node's persistent reader accounts and vouchers (SQLite).

    accounts   per reader: bytes read, debt and free allowance; written in batches, a second or so behind
    vouchers   the best voucher of each (reader, payer): durable before it is acknowledged; kept after redemption, since
               its amount is part of the account

The accounting is in protocol/reading_account.py. Another process may read the file while the node writes it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dds.protocol.reading_account import Promise, ReaderAccount
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import Durability

BOOK_VERSION: Final = 1
PARTS_BYTES: Final = 16  # bytes x price outgrows SQLite's integers

_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS accounts(reader BLOB PRIMARY KEY, at_ms INT, free_bytes INT, rest INT, read_bytes INT, owed
  BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS vouchers(reader BLOB, payer BLOB, cumulative INT, base INT, covered INT, redeemed INT, voucher BLOB,
grant_file BLOB, PRIMARY KEY(reader, payer)) WITHOUT ROWID;
"""
_PUT_ACCOUNT: Final = "INSERT OR REPLACE INTO accounts VALUES (?, ?, ?, ?, ?, ?)"
_LAYOUT: Final = Layout(
    "the database of readers' accounts",
    "Vouchers that were lost before they were redeemed are not paid",
    Durability.DURABLE,
    BOOK_VERSION,
    _SCHEMA,
    is_shared=True,
)


@dataclass(frozen=True, slots=True)
class HeldVoucher:
    """`payer` is an account, followed by the grant's name if there is one. Amounts are cumulative, in base units."""

    reader: bytes
    payer: bytes
    cumulative: int
    base: int
    covered: int
    redeemed: int  # paid on the ledger
    voucher: bytes
    grant: bytes = b""


@dataclass(frozen=True, slots=True)
class Earnings:
    """Totals over all accounts, in base units."""

    readers: int
    read_bytes: int
    owed: int  # for reads beyond the free allowance, as far as the accounts go back
    promised: int  # by the vouchers held
    redeemed: int  # the part already paid on the ledger
    covered: int  # the unredeemed part that deposits covered at the last ledger query


def _account_row(reader: bytes, account: ReaderAccount) -> tuple[bytes, int, int, int, int, bytes]:
    owed = account.owed_parts.to_bytes(PARTS_BYTES, "big")
    return reader, account.at_ms, account.free_bytes, account.rest, account.read_bytes, owed


class ReaderAccountStore:
    """Safe to use from several threads; one process writes."""

    def __init__(self, path: Path) -> None:
        """Open the file, creating it (mode 0600) if needed.

        Raises:
            ConfigError: it is from a newer release.
            StorageError
        """
        self.path = path
        self._db = Database(path, _LAYOUT)

    def close(self) -> None:
        self._db.close()

    # ---- accounts

    def accounts(self) -> list[tuple[bytes, ReaderAccount]]:
        """List all accounts with their promises, least recently active first."""
        promises: dict[bytes, dict[bytes, Promise]] = {}
        for held in self.vouchers():
            promises.setdefault(held.reader, {})[held.payer] = Promise(held.cumulative, held.base, held.covered)
        query = "SELECT reader, at_ms, free_bytes, rest, read_bytes, owed FROM accounts ORDER BY at_ms, reader"
        return [
            (reader, ReaderAccount(at, free, rest, read, int.from_bytes(owed, "big"), promises.get(reader, {})))
            for reader, at, free, rest, read, owed in self._db.run(
                "reading accounts", lambda: self._db.execute(query).fetchall()
            )
        ]

    def save(self, changed: Iterable[tuple[bytes, ReaderAccount]], forgotten: Sequence[bytes]) -> None:
        """Save accounts durably. The vouchers of a forgotten reader are kept until they are redeemed.

        Raises:
            StorageError
        """
        rows = [_account_row(reader, account) for reader, account in changed]

        def write() -> None:
            self._db.executemany("DELETE FROM accounts WHERE reader = ?", [(reader,) for reader in forgotten])
            self._db.executemany(
                "DELETE FROM vouchers WHERE reader = ? AND redeemed >= min(cumulative, covered)",
                [(reader,) for reader in forgotten],
            )
            self._db.executemany(_PUT_ACCOUNT, rows)

        self._db.write("saving accounts", write)

    # ---- vouchers

    def keep_voucher(self, held: HeldVoucher, account: ReaderAccount) -> None:
        """Durably replace the best voucher of its reader and payer, and save the account with it.

        Raises:
            StorageError
        """
        row = (held.reader, held.payer, held.cumulative, held.base, held.covered, held.redeemed, held.voucher, held.grant)
        account_row = _account_row(held.reader, account)
        statement = (
            "INSERT INTO vouchers VALUES (?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT(reader, payer) DO UPDATE SET "
            "cumulative = excluded.cumulative, covered = excluded.covered, redeemed = max(redeemed, excluded.redeemed), "
            "voucher = excluded.voucher, grant_file = excluded.grant_file WHERE excluded.cumulative >= cumulative"
        )

        def keep() -> None:
            self._db.execute(_PUT_ACCOUNT, account_row)
            self._db.execute(statement, row)

        self._db.write("storing a voucher", keep)

    def note_ledger(self, rows: Sequence[tuple[bytes, bytes, int, int]]) -> None:
        """Record (reader, payer, covered, redeemed) from the ledger, and delete the redeemed vouchers of forgotten readers.

        Raises:
            StorageError
        """
        values = [(covered, redeemed, reader, payer) for reader, payer, covered, redeemed in rows]

        def note() -> None:
            self._db.executemany("UPDATE vouchers SET covered = ?, redeemed = ? WHERE reader = ? AND payer = ?", values)
            self._db.execute(
                "DELETE FROM vouchers WHERE redeemed >= cumulative AND reader NOT IN (SELECT reader FROM accounts)"
            )

        self._db.write("recording payments", note)

    def vouchers(self) -> list[HeldVoucher]:
        query = "SELECT reader, payer, cumulative, base, covered, redeemed, voucher, grant_file FROM vouchers"
        rows = self._db.run("reading vouchers", lambda: self._db.execute(query + " ORDER BY reader, payer").fetchall())
        return [HeldVoucher(*row) for row in rows]

    def own_voucher(self, reader: bytes) -> bytes | None:
        """Return the best voucher that a reader has signed for its own deposit."""
        query = "SELECT voucher FROM vouchers WHERE reader = ? AND payer = reader"
        row = self._db.run("reading vouchers", lambda: self._db.execute(query, (reader,)).fetchone())
        return row[0] if row else None

    def earnings(self) -> Earnings:
        """
        Raises:
            StorageError
        """
        accounts, held = self.accounts(), self.vouchers()
        return Earnings(
            readers=len(accounts),
            read_bytes=sum(account.read_bytes for _, account in accounts),
            owed=sum(account.owed - account.bases for _, account in accounts),
            promised=sum(each.cumulative for each in held),
            redeemed=sum(each.redeemed for each in held),
            covered=sum(max(0, min(each.cumulative, each.covered) - each.redeemed) for each in held),
        )
