"""Meters reads: keeps readers' accounts, accepts their vouchers, and refuses readers that owe too much.

    GET  /v1/reading/terms    the node's price and the reader's balance
    POST /v1/reading/voucher  a voucher, accepted if it is genuine, the sender's own, and for this node
    GET  /v1/reading/last-voucher  the reader's best voucher, for a home that has no record of it
    GET  /v1/reading/recent   what a resumed download of this reader gets for free

A voucher must be signed by the key that reads, so one copied from the ledger is worthless. Its backing is checked on the ledger
at most once per second per payer. While the ledger is unreachable, vouchers of known payers are kept and count up to the last
confirmed backing. protocol/reading_account.py computes debts, and redeemer.py redeems vouchers.

Source: docs/spec/retrieval.md, "Paying for reads".
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Executor
from functools import lru_cache, partial
from pathlib import Path
from typing import Final, ParamSpec, TypeVar

from dds.ledger_client.watch import LedgerPort
from dds.node.part import Part
from dds.node.reads.backing import Backings
from dds.node.reads.port import Charge, OwedRead, Wanted
from dds.node.reads.redeemer import Redeemer
from dds.node.reads.sponsored import SponsoredReads
from dds.primitives.errors import FormatError, IntegrityError, NotFoundError, PaymentRequired, UnavailableError
from dds.primitives.ids import ID_BYTES, NodeID
from dds.primitives.keys import SigningKey
from dds.primitives.money import format_tokens, mul_div_ceil, short_tokens
from dds.primitives.units import KIB, MIB, human_bytes
from dds.protocol.reading_account import DAY_MS, ReaderAccount, ReaderAccounts, ReadingPolicy
from dds.protocol.resumed_reads import RecentReplies, Sent
from dds.runtime.workers import Wait, Worker
from dds.storage.node_state.reader_accounts import HeldVoucher, ReaderAccountStore
from dds.transport.routes import Request, Response, Route, message_response, rpc_route
from dds.wire.api import is_resumed
from dds.wire.retrieval import (
    RECENT_BYTES_MAX,
    RECENT_PATH,
    VOUCHER_REQUEST_BYTES_MAX,
    ReadingTerms,
    RecentReads,
    VoucherRequest,
)
from dds.wire.vouchers import Grant, Voucher, grant_name, open_grant, open_voucher, stated_networks

BOOK_FILE: Final = "reading.sqlite"  # in the node's home
SAVE_EVERY_S: Final = 1.0  # a crash may lose this much usage, but never a voucher
BLOCKS_CACHED_MAX: Final = 4096

P = ParamSpec("P")
T = TypeVar("T")


@lru_cache(maxsize=BLOCKS_CACHED_MAX)
def address_block(address: str) -> bytes:
    """Anonymous readers in one /24 or /48 count as one. The result is longer than a NodeID, so they cannot collide."""
    try:
        parsed = ipaddress.ip_address(address)
    except ValueError:
        return b"anonymous readers without an address"
    net = ipaddress.ip_network((parsed, 24 if parsed.version == 4 else 48), strict=False)
    return b"anonymous readers of " + str(net).encode().rjust(ID_BYTES)


class PaidMeter(Part):
    """Implements `ReadingMeter`. Call `stop` after its workers and routes have ended."""

    serves_requests = True

    def __init__(
        self,
        key: SigningKey,
        network: str,
        policy: ReadingPolicy,
        home: Path,
        ledger: LedgerPort,
        pool: Executor,
        now_ms: Callable[[], int],
        *,
        redeem_epochs: int,
        sponsored: SponsoredReads | None = None,
    ) -> None:
        """Open the account database in the node's `home`.

        Raises:
            ConfigError, StorageError
        """
        self._node, self._network, self._policy = NodeID(key.public), network, policy
        self._pool, self._now_ms, self._sponsored = pool, now_ms, sponsored
        self._book = ReaderAccountStore(home / BOOK_FILE)
        self._accounts = ReaderAccounts(policy)
        self._accounts.restore(self._book.accounts())
        self._recent = RecentReplies()
        self._has_changes = asyncio.Event()
        self._backings = Backings(ledger, self._node, now_ms)
        self.redeemer = Redeemer(key, network, self._book, ledger, self._backings, self._accounts.cover, pool, redeem_epochs)

    # ---- ReadingMeter

    async def payer_of(self, request: Request, wanted: Wanted | None) -> Charge:
        if self._sponsored is not None and wanted is not None and not isinstance(request, OwedRead):
            reader, anonymous, now_ms = request.peer or address_block(request.address), request.peer is None, self._now_ms()
            if not self._accounts.of(reader, now_ms, anonymous=anonymous).free_bytes:
                is_urgent = not self._accounts.admits(reader, now_ms, anonymous=anonymous)
                if (charge := await self._sponsored.sponsor_of(wanted(), is_urgent=is_urgent)) is not None:
                    return charge
        self.admit(request)
        return partial(self.served, request)

    def record_reply(self, request: Request, reply: Iterable[Sent]) -> int:
        if request.peer is None or isinstance(request, OwedRead):
            return 0
        return self._recent.record(request.peer, reply, is_resumed=is_resumed(request.query_string))

    def admit(self, request: Request) -> None:
        if isinstance(request, OwedRead):
            return
        anonymous = request.peer is None
        reader = request.peer or address_block(request.address)
        if not self._accounts.admits(reader, self._now_ms(), anonymous=anonymous):
            raise self._refusal(reader, anonymous=anonymous)

    def served(self, request: Request, byte_count: int) -> None:
        if isinstance(request, OwedRead):
            return
        reader = request.peer or address_block(request.address)
        self._accounts.charge(reader, byte_count, self._now_ms(), anonymous=request.peer is None)
        self._has_changes.set()

    def is_paying(self, request: Request) -> bool:
        return request.peer is not None and self._accounts.of(request.peer, self._now_ms()).is_paying(self._policy)

    def _refusal(self, reader: bytes, *, anonymous: bool) -> PaymentRequired:
        price = f"{short_tokens(self._policy.price * MIB)} per GiB"
        if anonymous:
            return PaymentRequired(
                f"the free allowance for anonymous readers at this address is used up; reading costs {price}",
                hint="read with a key, which has its own allowance and can pay",
            )
        account = self._accounts.of(reader, self._now_ms())
        unpaid = max(0, account.owed - account.paid)
        per_day = self._policy.free_bytes_per_day
        wait = f"; {human_bytes(per_day)} per day is free" if per_day else ""
        return PaymentRequired(
            f"reading from this node costs {price}{wait}: {format_tokens(unpaid)} are unpaid",
            hint="pay with a voucher (POST /v1/reading/voucher; for dds: get --yes)"
            + (f", or try again in {self._retry_after_s(account):,} s" if per_day else ""),
        )

    def _retry_after_s(self, account: ReaderAccount) -> int:
        """Return the seconds until the debt above the limit is forgiven."""
        beyond = max(0, account.unpaid_parts // self._policy.price - self._policy.debt_bytes_max) + 1
        return mul_div_ceil(beyond, DAY_MS, self._policy.free_bytes_per_day * 1000)

    # ---- routes

    def routes(self) -> list[Route]:
        return [
            Route("GET", "/v1/reading/terms", self._get_terms, max_reply_bytes=KIB, peer_required=True),
            Route("GET", "/v1/reading/last-voucher", self._last_voucher, max_reply_bytes=KIB, peer_required=True),
            Route("GET", RECENT_PATH, self._get_recent, max_reply_bytes=RECENT_BYTES_MAX, peer_required=True),
            rpc_route(
                "/v1/reading/voucher",
                VoucherRequest,
                self._voucher,
                max_body_bytes=VOUCHER_REQUEST_BYTES_MAX,
                max_reply_bytes=KIB,
                peer_required=True,
            ),
        ]

    async def _get_terms(self, request: Request) -> Response:
        assert request.peer is not None  # the route requires it
        return message_response(self._terms(request.peer))

    async def _get_recent(self, request: Request) -> Response:
        assert request.peer is not None  # the route requires it
        return message_response(RecentReads(self._recent.items_of(request.peer)))

    async def _last_voucher(self, request: Request) -> Response:
        assert request.peer is not None  # the route requires it
        voucher = await self._run(self._book.own_voucher, request.peer)
        if voucher is None:
            raise NotFoundError("this node has no voucher of this reader")
        return Response(body=voucher)

    def _terms(self, reader: NodeID) -> ReadingTerms:
        account = self._accounts.of(reader, self._now_ms())
        policy = self._policy
        return ReadingTerms(
            policy.price, account.free_bytes, policy.debt_bytes_max, account.read_bytes, account.owed, account.paid
        )

    async def _voucher(self, request: Request, message: VoucherRequest) -> ReadingTerms:
        assert request.peer is not None  # the route requires it
        reader = request.peer
        voucher, grant = self._opened(reader, message)
        payer = voucher.payer + voucher.grant
        await self._take(reader, payer, voucher, grant, message)
        return self._terms(reader)

    def _opened(self, reader: NodeID, message: VoucherRequest) -> tuple[Voucher, Grant | None]:
        """
        Raises:
            FormatError, IntegrityError: the voucher is forged, for another node, or another reader's.
        """
        grants: dict[bytes, Grant] = {}
        networks = self._backings.networks or stated_networks(message.voucher, self._network)
        if message.grant:
            grant = open_grant(message.grant, networks)
            grants[grant_name(grant)] = grant
        voucher, found = open_voucher(message.voucher, networks, grants)
        if voucher.node_id != self._node:
            raise IntegrityError("the voucher is for another node")
        if (found.grantee if found else voucher.payer) != reader:
            raise IntegrityError("the voucher is not signed with the reader's key")
        return voucher, found

    async def _take(self, reader: NodeID, payer: bytes, voucher: Voucher, grant: Grant | None, message: VoucherRequest) -> None:
        known = self._accounts.of(reader, self._now_ms()).promises.get(payer)
        backing = await self._backings.of(payer, grant, voucher)
        if backing is None and known is None:
            raise UnavailableError("this node cannot verify a new payer with its ledger now", hint="try again later")
        if backing is not None and voucher.epoch > backing.epoch:
            raise FormatError(f"the voucher is for epoch {voucher.epoch}, but the current epoch is {backing.epoch}")
        covered = backing.covered if backing else known.covered if known else 0
        base = known.base if known else backing.paid if backing else 0
        now = self._now_ms()
        self._has_changes.set()
        if not self._accounts.promise(reader, payer, voucher.cumulative, now, covered=covered, base=base):
            return
        paid = backing.paid if backing else 0
        held = HeldVoucher(reader, payer, voucher.cumulative, base, covered, paid, message.voucher, message.grant)
        await self._run(self._book.keep_voucher, held, self._accounts.of(reader, now))
        self.redeemer.wake_for(voucher.cumulative - paid)

    # ---- persistence

    def jobs(self) -> Mapping[str, Worker]:
        saving = Worker(self.save, Wait(event=self._has_changes, debounce_s=SAVE_EVERY_S))
        workers = {"reading-accounts": saving, "redeemer": self.redeemer.run}
        return workers if self._sponsored is None else {**workers, "sponsored-reads": self._sponsored.run}

    async def save(self) -> None:
        """Write what has changed.

        Raises:
            StorageError
        """
        changed, forgotten = self._accounts.take_changes()
        if changed or forgotten:
            await self._run(self._book.save, changed, forgotten)

    async def stop(self) -> None:
        """Save and close. No requests may follow."""
        await self.save()
        self._book.close()
        if self._sponsored is not None:
            await self._sponsored.stop()

    async def _run(self, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._pool, partial(work, *args, **kwargs))
