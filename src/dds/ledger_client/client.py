"""The ledger client: sends transactions, and returns proven entries and events.

reader.py does the reading, and sender.py assigns nonces. Outcomes are not proven; a replay checks them. Resending a transaction
to any host is safe, because a nonce counts once. A program has one client per ledger, so that its parts share requests and
nonces; another program with the same key costs both a few retries.

    async with open_ledger("NODEID@127.0.0.1:4100", network="devnet") as ledger:
        done = await ledger.submit(key, Transfer(to, amount))
        account = await ledger.find(ACCOUNTS, to)

Source: docs/spec/ledger.md, "Transactions".
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from dds.ledger.events import Event
from dds.ledger.params import Params
from dds.ledger.records import (
    ACCOUNTS,
    CHAIN,
    PARAMS,
    TRAFFIC,
    UPGRADE,
    Chain,
    Traffic,
    Upgrade,
    signed_networks,
)
from dds.ledger.rules.upgrade import NEWEST, require_writable
from dds.ledger_client.failover import HostLink
from dds.ledger_client.fees import Fees
from dds.ledger_client.following import HostFollower, contacts_in
from dds.ledger_client.heads import broken
from dds.ledger_client.journal import Journal
from dds.ledger_client.prefetch import Prefetch, Wanted
from dds.ledger_client.reader import ROLLED_BACK, LedgerReader
from dds.ledger_client.refusal_text import refusal_text
from dds.ledger_client.results import TxDone
from dds.ledger_client.sender import AccountSender
from dds.ledger_client.spending import note_events, record_spending
from dds.primitives.errors import LedgerRefused, RemoteError, StorageError
from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.runtime.dates import date_text
from dds.runtime.logs import TOLD
from dds.storage.homes.addresses import LedgerAccess
from dds.transport.client import PeerClient
from dds.wire.ledger import AnyBody
from dds.wire.ledger_api import (
    SUBMIT_REPLY_BYTES_MAX,
    SUBMIT_TXS_MAX,
    Head,
    SubmitAnswer,
    SubmitRequest,
    TxOutcome,
)

SUBMIT_TIMEOUT_S: Final = 45.0
SUBMIT_HEDGE_S: Final = 4.0  # longer than a block takes on any engine
SENDERS_MAX: Final = 4096  # keys whose next nonce is remembered

_told: Final = logging.getLogger(TOLD)


@asynccontextmanager
async def open_ledger(
    address: str | LedgerAccess, *, network: str, key: SigningKey | None = None, journal: Path | None = None
) -> AsyncIterator[LedgerClient]:
    """Open a client of the ledger at `address`: its hosts, or one "NODEID@host:port". `key` is only for TLS; None is anonymous.

    `journal` is a directory that records sent transactions, so that an interrupted program can be rerun safely (`repeat`).

    Raises:
        InputError: not an address.
    """
    async with PeerClient(key, network=network) as peers:
        client = ledger_at(address, peers, network)
        client.journal_dir = journal
        try:
            yield client
        finally:
            client.close_journals()
            await client.survey.stop()


def ledger_at(address: str | LedgerAccess, peers: PeerClient, network: str) -> LedgerClient:
    """The ledger at `address`, as in `open_ledger`, over the connections of `peers`.

    Raises:
        InputError: not an address.
    """
    access = LedgerAccess((address,)) if isinstance(address, str) else address
    client = LedgerClient(peers, *contacts_in(access.hosts or ("",)), network=network, genesis=access.genesis)
    client.follow(HostFollower(access, network))
    client.directory = access.directory
    return client


class LedgerClient(LedgerReader):
    """A reader that also signs and sends transactions."""

    def __init__(self, peers: PeerClient, host: NodeID, *further: NodeID, network: str, genesis: bytes | None = None) -> None:
        super().__init__(peers, host, *further, network=network, genesis=genesis)
        self.upgrade = Upgrade()  # as of the last time that anything was signed
        self._names: tuple[str, ...] = (network,)  # the network names to sign for
        self._named_epoch: int | None = None  # the epoch in which they were read
        self.prefetches: list[Prefetch] = []
        self._senders: dict[bytes, AccountSender] = {}
        self.journal_dir: Path | None = None  # where sent transactions are recorded
        self._journals: list[Journal] = []
        self.params: Params | None = None  # like `upgrade`
        self.chain: Chain | None = None
        self.fees = Fees(lambda: self._ask_names([]), lambda raw: self._parse(raw, Event))

    async def submit(self, key: SigningKey, body: AnyBody, *, escrow_max: int | None = None) -> TxDone:
        """Send one transaction, and return when it is final and durable. `escrow_max` is the most that it takes from an escrow,
        which a body that pays rent must state under a spending limit.

        Raises:
            LedgerRefused: the rules refuse it; `refusal` is their code. OverLimit: it was not sent.
        """
        (outcome,) = await self.submit_many(key, [body], escrow_max=None if escrow_max is None else [escrow_max])
        if isinstance(outcome, LedgerRefused):
            raise outcome
        return outcome

    async def submit_many(
        self, key: SigningKey, bodies: Sequence[AnyBody], *, escrow_max: Sequence[int] | None = None
    ) -> list[TxDone | LedgerRefused]:
        """Send transactions in order, each at most once. A refused one does not block later ones. `escrow_max` is as in
        `submit`, for each body.
        """
        done: list[TxDone | LedgerRefused] = []
        sender = self._sender_of(key)
        for start in range(0, len(bodies), SUBMIT_TXS_MAX):
            part = slice(start, start + SUBMIT_TXS_MAX)
            sent = await sender.send(bodies[part], escrow_max and escrow_max[part])
            done += [self._outcome(*each) for each in sent]
            note_events(event for each in done[start:] if isinstance(each, TxDone) for event in each.events)
            with suppress(StorageError):  # the outcomes must reach the caller; the upper bounds then stay recorded
                await record_spending(is_paid=True)
        return done

    async def repeat(self, key: SigningKey, is_same: Callable[[AnyBody], bool]) -> TxDone | None:
        """Return the result of an equal transaction that an interrupted program sent, or None if none was applied. Call this
        before submitting anything else with the key.
        """
        sent = await self._sender_of(key).repeat(is_same)
        done = None if sent is None else self._outcome(*sent)
        return replace(done, is_repeated=True) if isinstance(done, TxDone) else None

    @property
    def is_unsettled(self) -> bool:
        """Whether a sent transaction has an unknown outcome."""
        return any(journal.is_open for journal in self._journals)

    def close_journals(self) -> None:
        for journal in self._journals:
            journal.close()

    def _sender_of(self, key: SigningKey) -> AccountSender:
        account = key.public
        if account not in self._senders:
            if len(self._senders) >= SENDERS_MAX:
                idle = next((known for known, sender in self._senders.items() if sender.is_idle), None)
                if idle is not None:
                    del self._senders[idle]
            journal = None if self.journal_dir is None else Journal(self.journal_dir, account)
            self._journals += [] if journal is None else [journal]
            self._senders[account] = AccountSender(
                key,
                lambda: self._names[0],
                self._next_nonce,
                self._send,
                looked_height=lambda: self._looked_height,
                journal=journal,
                fees=self.fees,
            )
        return self._senders[account]

    async def _next_nonce(self, account: bytes) -> int:
        _, found = await self._ask_names([(ACCOUNTS, account)])
        require_writable(self.upgrade)
        return found.nonce if found is not None else 0

    async def signed_networks(self) -> tuple[str, ...]:
        """Return the network names that vouchers may be signed for, the preferred one first.

        Raises:
            UnsupportedVersion: it follows rules that this release does not know.
        """
        if self._named_epoch is None or (self._heads.newest is not None and self._heads.newest.epoch > self._named_epoch):
            await self._ask_names([])
        return self._names

    async def find_before_signing(self, key: SigningKey, wanted: Sequence[Wanted]) -> list[Any]:
        """Return the chain, the key's account and `wanted` as stored, in a request that also fetches what signing needs."""
        chain, account, *others = await self._ask_names([(ACCOUNTS, key.public), *wanted], is_shown=True)
        require_writable(self.upgrade)
        self._sender_of(key).note_nonce(0 if account is None else account.nonce)
        return [chain, account, *others]

    async def _ask_names(self, beside: Sequence[Wanted], *, is_shown: bool = False) -> list[Any]:
        """Fetch the names to sign for, together with other entries. Returns the chain and those entries."""
        wanted: list[Wanted] = [(UPGRADE, b""), (CHAIN, b""), *beside]
        if self.fees.catalog_file is not None:
            wanted += [(TRAFFIC, b"")] if self.params or (PARAMS, b"") in beside else [(TRAFFIC, b""), (PARAMS, b"")]
        found: list[Any] = []
        while len(found) < len(wanted):
            found += await self._find(wanted[len(found) :], is_shown=is_shown)
        upgrade, chain, *others = found
        if chain is not None:
            self.numbers.count = chain.nodes
            self._warn_of_new_rules(upgrade or Upgrade())
            self.upgrade, self._names, self._named_epoch = upgrade or Upgrade(), signed_networks(chain, upgrade), chain.epoch
            self._note_market(chain, others)
        return [chain, *others[: len(beside)]]

    def _note_market(self, chain: Chain, entries: Sequence[object]) -> None:
        self.chain = chain
        self.params = next((each for each in entries if isinstance(each, Params)), self.params)
        traffic = next((each for each in entries if isinstance(each, Traffic)), Traffic())
        if self.params is not None:
            self.fees.note(self.params, chain.epoch, traffic)

    def _warn_of_new_rules(self, upgrade: Upgrade) -> None:
        """Warn once about upcoming rules that this release does not support."""
        if (
            upgrade.next_version > NEWEST
            and self.upgrade.next_version != upgrade.next_version
            and self._heads.newest is not None
        ):
            date = date_text(self._heads.newest.genesis_ms + upgrade.next_epoch * self._heads.newest.epoch_ms)
            _told.warning("upgrade dds by %s: the ledger then switches to rules that this version does not support", date)

    async def _send(self, raws: Sequence[bytes], *, again: bool = False) -> list[TxOutcome]:
        """`again`: they may have been sent before."""
        sendings = int(again)

        async def send(link: HostLink) -> list[TxOutcome]:
            nonlocal sendings
            await self._require_current(link)  # a lagging host would deny a transaction that another has applied
            sendings += 1
            request = SubmitRequest(list(raws), again=sendings > 1)
            ahead, floor = next(iter(self.prefetches), None), self._heads.floor
            path = "/v1/ledger/txs" + (ahead.query if ahead else "")
            reply = await link.call(path, request, SubmitAnswer, SUBMIT_REPLY_BYTES_MAX, SUBMIT_TIMEOUT_S)
            if len(reply.outcomes) != len(raws):
                raise broken(link.host, f"{len(reply.outcomes)} outcomes for {len(raws)} transactions")
            if sendings > 1 and not request.again and any(outcome.code for outcome in reply.outcomes):
                return await send(link)  # it may have been overtaken by its own copy at another host
            self._heads.note_height(link.host, max(outcome.height for outcome in reply.outcomes))
            if ahead and reply.proven:
                with suppress(RemoteError):  # the outcomes stand; the entries are then asked for separately
                    ahead.verified = self._checked(link.host, reply.proven, ahead.wanted, floor, is_shown=False), reply.proven
            return reply.outcomes

        return await self._ask(send, SUBMIT_HEDGE_S)

    def _outcome(self, raw: bytes, outcome: TxOutcome) -> TxDone | LedgerRefused:
        if outcome.code:
            return LedgerRefused(outcome.code, refusal_text(outcome.message))
        events = tuple(self._parse(event, Event) for event in outcome.events)
        return TxDone(sha256(raw), outcome.height, events, outcome.whole)

    def _start_over(self, lost: Head, why: str = ROLLED_BACK) -> None:
        super()._start_over(lost, why)
        self._named_epoch = None
        for sender in self._senders.values():
            sender.forget_nonce()
