"""A paid node's part in outliving the ledger's hosts: it follows their changes and passes them on, keeps the newest proof of
the voters, and on about KEEPERS nodes keeps a copy of the ledger that a new host can be built from.

The node's lookups use that copy (copy_reader.py), so a node with many shares keeps one too.
It also says whether the ledger's head is verified, which every deletion on the ledger's word needs.
Source: docs/spec/hosts.md, "Following", "Copies" and "Checking".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dds.ledger.host_records import Hosting, digest_of
from dds.ledger.records import HOSTING, UPGRADE
from dds.ledger.rules.upgrade import UNCONVERTED, needs_conversion
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.roots import KEEPERS, RootComparison
from dds.ledger_client.roots import is_keeper as is_keeper
from dds.node.keep.copy_reader import CopyReader
from dds.node.part import Part
from dds.primitives.errors import DDSError, FormatError, LocalError, NotFoundError, RemoteError
from dds.primitives.ids import NodeID
from dds.primitives.units import MIB
from dds.protocol.host_chain import PROVEN, open_voters, rank
from dds.protocol.ledger_checks import RootTally, is_ahead, is_overruled
from dds.runtime.checkpoint_routes import checkpoint_routes, parse_height
from dds.runtime.logs import event
from dds.runtime.workers import NOW, Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.disk.fileops import disk_errors
from dds.storage.ledger_state.node_copy import LedgerCopies, LedgerCopy
from dds.storage.node_state.head_file import HeadFile
from dds.transport.routes import Request, Response, Route, message_response, rpc_route
from dds.wire.ledger_api import Head, open_head
from dds.wire.ledger_hosts import (
    COPY_PATH,
    HOSTS_PATH,
    LOG_BYTES_MAX,
    LOG_PATH,
    OFFER_BYTES_MAX,
    ROOTS_PATH,
    CopyReply,
    HostsOffer,
    Objection,
    RootReply,
)

if TYPE_CHECKING:
    from dds.node.keep.verified_copy import Mismatch, VerifiedCopy

KEEPERS_POLL_S: Final = 2.0  # between two requests that the hosts get from any of them
POLL_S_MIN: Final = 5.0
POLL_S_MAX: Final = 300.0  # for the other nodes, and after a failure
HEAR_PAUSE_S: Final = 0.5
FALSE_NEWS_PAUSE_S: Final = 20.0  # anyone may claim a change, and each claim costs a lookup
RETRY_S: Final = 30.0
VOTERS_AGE_MS_MAX: Final = 30 * 60_000  # well below the time after which an appointment lapses
LOG_BYTES_MIN: Final = 4 * MIB  # of blocks, before a copy starts from a newer checkpoint
YOUNG_BLOCKS: Final = 2000  # a ledger with fewer is copied from its genesis
READER_SHARES_MIN: Final = 128  # a node with so many keeps a copy, in place of fetching their entries each epoch
READER_NODES_MAX: Final = 256  # in a larger network, most blocks are about other nodes' shares
AHEAD: Final = "its time is ahead of this node's clock"
UNACCEPTED: Final = "its host went on without a majority; to accept that, run 'dds ledger appoint ADDRESS --without-majority'"
OBJECTED: Final = "nodes that replay its blocks refuse it"
UNCONFIRMED: Final = "too few of the nodes that replay its blocks confirm it"

_log: Final = logging.getLogger("dds.ledger.copy")


class LedgerKeeper(Part):
    """`records` gives the signed records of this node's peers, `own_record` its own, and `shares` the number that it holds."""

    serves_requests = True

    def __init__(
        self,
        node: NodeID,
        root: Path,
        ledger: LedgerClient,
        records: Callable[[], Sequence[bytes]],
        own_record: Callable[[], bytes] = bytes,
        others: RootComparison | None = None,
        shares: Callable[[], int] = int,
    ) -> None:
        assert ledger.follower is not None
        self._node, self._root, self._ledger, self._follower = node, root, ledger, ledger.follower
        self._follower.records = records
        self._copies: LedgerCopies | None = None
        self._told: dict[bytes, HostsOffer] = {}  # the last offer of a later chain
        self._news = asyncio.Event()
        self._own_record = own_record
        self._others = others
        self._verified: VerifiedCopy | None = None
        self._is_keeper = False
        self._shares = shares
        self._is_reader = False  # it keeps a copy for its own lookups, even if it is no keeper
        self._reader = ledger.own_copy = CopyReader(self._catch_up)
        self._is_unconverted = False  # as of the last poll
        self._refusal = ""  # why the ledger does not continue this node's copy
        self._doubt = ""  # why the last head was not verified otherwise
        self._confirmed: Head | None = None  # by other nodes

    async def start(self) -> None:
        self._copies = await asyncio.to_thread(LedgerCopies, self._root)

    async def stop(self) -> None:
        self._reader.copy = None
        if self._verified is not None:
            self._verified.close()

    def jobs(self) -> Mapping[str, Worker]:
        async def hear() -> Wait:
            told, self._told = self._told, {}
            is_false = not await self._follower.look(told)
            return Wait(None, self._news, FALSE_NEWS_PAUSE_S if is_false else HEAR_PAUSE_S)

        return {
            "ledger-copy": Worker(self._poll, Wait(RETRY_S), first=NOW, tolerate=logging.DEBUG),
            "ledger-replay": self._reader.worker(),
            "ledger-hosts": Worker(hear, Wait(None, self._news, debounce_s=HEAR_PAUSE_S), tolerate=logging.INFO),
        }

    def health(self) -> Mapping[str, object]:
        copy = self._copies and self._copies.whole
        said: dict[str, object] = {"ledger_copy_height": copy.height} if copy else {}
        if why := self._refusal or self._doubt:
            said["ledger_unverified"] = {"why": why, "is_refused": why not in (UNCONFIRMED, UNCONVERTED)}
        return said

    async def _poll(self) -> Wait:
        follower = self._follower
        hosting = await self._hosting()
        if hosting is not None and hosting.digest != (digest_of(follower.changes[-1]) if follower.changes else b""):
            await follower.look_if_due(is_urgent=True)
        try:
            if self._is_unconverted:  # the copy stays as it is
                self._doubt = UNCONVERTED
            elif self._is_keeper or self._is_reader:
                await self._copy()
            else:
                self._reader.copy = None
        except LocalError as error:  # a node with a full disk still follows the voters
            event(_log, logging.DEBUG, "the ledger was not copied", error=error)
        if self._refusal:
            return Wait(RETRY_S)
        head = await self._ledger.newest_head()
        if self._doubt or is_ahead(head, wall_clock_ms()) or follower.trust.lacks_appointment(hosting or Hosting()):
            await self.is_verified()
        if hosting is None:  # no operator yet, or not converted
            return Wait(POLL_S_MIN)
        known = follower.trust.voters
        if known is None or known.hosting != hosting or abs(head.time_ms - known.head.time_ms) > VOTERS_AGE_MS_MAX:
            _, proof = await self._ledger.proven(PROVEN)
            await asyncio.to_thread(follower.remember, open_voters(proof, self._ledger.network))
        return Wait(max(POLL_S_MIN, KEEPERS_POLL_S * min(hosting.nodes, KEEPERS)) if self._is_keeper else POLL_S_MAX)

    async def _hosting(self) -> Hosting | None:
        """Also decides whether this node keeps a copy. A state that it refuses cannot end that."""
        found = await self._ledger.find_many([(HOSTING, b""), (UPGRADE, b"")])
        hosting: Hosting | None = found[0]
        self._is_unconverted = needs_conversion(found[1])
        if hosting is None:
            self._is_keeper = self._copies is not None and self._copies.newest is not None
        else:
            self._is_keeper = bool(self._refusal) or is_keeper(self._node, hosting.nodes)
        self._is_reader = hosting is not None and hosting.nodes <= READER_NODES_MAX and self._shares() >= READER_SHARES_MIN
        return hosting

    # -- verifying --------------------------------------------------------------------------------------------------------

    async def is_verified(self) -> bool:
        """Whether the node may delete on the word of the entries that it has just read."""
        rollbacks = self._ledger.rollbacks
        try:
            self._doubt = await self._doubt_of(await self._ledger.newest_head())
        except DDSError as error:
            event(_log, logging.INFO, "the ledger's head cannot be verified", error=error)
            return False
        return not (self._doubt or self._refusal) and rollbacks == self._ledger.rollbacks

    async def _doubt_of(self, head: Head) -> str:
        if is_ahead(head, wall_clock_ms()):
            return AHEAD
        hosting, upgrade = await self._ledger.find_many([(HOSTING, b""), (UPGRADE, b"")])
        if needs_conversion(upgrade):
            return UNCONVERTED
        # Its blocks are valid, but a host that appoints itself decides which witnesses count.
        if self._follower.trust.lacks_appointment(hosting or Hosting()):
            return UNACCEPTED
        if not self._is_keeper and self._follower.trust.voters is None and await self._hosting() is None:
            return ""  # without an operator, nobody keeps a copy
        if root := await self._replayed_root(head.height):
            return "" if root == head.root else OBJECTED
        if self._refusal or head == self._confirmed:
            return ""
        tally = await self._tally(head)
        if tally.confirms:
            self._confirmed = head
            return ""
        return OBJECTED if tally.objecting else UNCONFIRMED

    async def _replayed_root(self, height: int) -> bytes:
        """Empty if this node cannot tell."""
        if not self._is_keeper or self._refusal:
            return b""
        copy = self._verified_copy()
        if not copy.root_at(height):
            with suppress(DDSError):
                if (await self._ledger.newest_head()).height < height:
                    await self._ledger.head()
                await self._catch_up()
        return copy.root_at(height)

    async def _tally(self, head: Head, verified: VerifiedCopy | None = None) -> RootTally:
        return RootTally() if self._others is None else await self._others.tally(head, verified or self._ledger)

    # -- copying ----------------------------------------------------------------------------------------------------------

    def _verified_copy(self) -> VerifiedCopy:
        if self._verified is None:
            from dds.node.keep.verified_copy import VerifiedCopy  # only keepers load the ledger's rules

            assert self._copies is not None
            self._verified = VerifiedCopy(self._copies, self._ledger, LOG_BYTES_MIN)
        return self._verified

    async def _catch_up(self) -> Mismatch | None:
        try:
            mismatch = await self._verified_copy().catch_up()
        except DDSError:
            self._reader.copy = None
            raise
        self._reader.copy = self._verified if mismatch is None else None
        if mismatch is not None and mismatch.text and not self._refusal:
            event(_log, logging.WARNING, "this node refuses the ledger's head, and deletes nothing", why=mismatch.text)
        self._refusal = "" if mismatch is None else mismatch.text
        return mismatch

    async def _copy(self) -> None:
        assert self._copies is not None
        if (mismatch := await self._catch_up()) is not None:
            await self._start_over(mismatch)
        if (lost := self._copies.lost) is not None:
            with suppress(FormatError):
                if await self._is_accepted(open_head(lost.head, self._ledger.network)[0]):
                    await asyncio.to_thread(self._copies.drop_lost)

    async def _start_over(self, mismatch: Mismatch) -> None:
        """Begin a new copy, if the node has a reason besides the host's blocks."""
        head = await self._ledger.newest_head()
        kept = await self._ledger.kept()
        is_young = kept.first_height == 1 and (head.height < YOUNG_BLOCKS or not kept.checkpoints)
        if mismatch.text and not await self._may_leave_copy(head):
            return
        if mismatch.kind == "gap" and not is_young and (tally := await self._tally(head)).objecting and not tally.confirms:
            self._doubt = OBJECTED
            return
        if mismatch.kind == "invalid":  # an older checkpoint would lead to the same blocks
            await self._ledger.take_checkpoint()
        await self._verified_copy().begin(from_genesis=is_young and mismatch.kind != "invalid", keep_old=mismatch.kind != "gap")
        await self._catch_up()

    async def _may_leave_copy(self, head: Head) -> bool:
        """Whether people chose the ledger's new history, or other keepers have verified it. Also tells the host."""
        copy = self._verified_copy()
        if (own := copy.head) is None:
            return (await self._tally(head)).confirms
        decided_ms = self._follower.changes[-1].hosts.appointed_ms if self._follower.changes else 0
        with suppress(RemoteError):
            reply = await self._ledger.send_objection(Objection(self._own_record(), own.root))
            decided_ms = max(decided_ms, reply.restored_ms)
        if is_overruled(own, decided_ms, wall_clock_ms()) or await self._is_accepted(own):
            return True
        return (await self._tally(head, copy)).confirms  # the refused state must not name its own judges

    async def _is_accepted(self, lost: Head) -> bool:
        return is_overruled(lost, await asyncio.to_thread(HeadFile(self._root).accepted_ms), wall_clock_ms())

    # -- serving ----------------------------------------------------------------------------------------------------------

    def routes(self) -> Sequence[Route]:
        async def offer(_request: Request) -> Response:
            return message_response(self._follower.offer())

        async def told(_request: Request, message: HostsOffer) -> HostsOffer:
            if rank(message.changes) > rank(self._follower.changes):
                self._told = {b"": message}
                self._news.set()
            return self._follower.offer()

        async def summary(_request: Request) -> Response:
            return message_response(CopyReply(self._whole().base, self._whole().head))

        async def genesis(_request: Request) -> Response:
            path = self._whole().directory.with_name("genesis.bin")
            with disk_errors(f"reading {path}"):
                return Response(200, await asyncio.to_thread(path.read_bytes))

        async def log(request: Request) -> Response:
            raw = await asyncio.to_thread(self._whole().log_after, parse_height(request.params["after"]))
            if raw is None:
                raise NotFoundError("this node's copy has no blocks that begin there")
            return Response(200, raw)

        async def root(request: Request) -> Response:
            found = await self._replayed_root(parse_height(request.params["height"]))
            return message_response(RootReply(found, bool(self._refusal)))

        return [
            Route("GET", f"{ROOTS_PATH}/{{height}}", root),
            Route("GET", HOSTS_PATH, offer),
            rpc_route(HOSTS_PATH, HostsOffer, told, max_body_bytes=OFFER_BYTES_MAX),
            Route("GET", COPY_PATH, summary),
            Route("GET", "/v1/ledger/genesis", genesis),
            Route("GET", f"{LOG_PATH}/{{after}}", log, max_reply_bytes=LOG_BYTES_MAX),
            *checkpoint_routes(lambda: self._whole().shelf, self._ledger.network),
        ]

    def _whole(self) -> LedgerCopy:
        if self._copies is None or self._copies.whole is None:
            raise NotFoundError("this node keeps no copy of the ledger")
        return self._copies.whole
