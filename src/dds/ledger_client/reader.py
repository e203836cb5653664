"""Reads a ledger: proven entries, heads, events, blocks and checkpoints.

An entry is accepted when its proof, or the node's own replay (own_copy.py), leads to a head that heads.py accepts. Events are
not proven; a replay checks them.
failover.py chooses the host, survey.py compares hosts, and client.py adds transactions.

Source: docs/spec/ledger.md, "App hash and proofs".
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeVar, cast

from dds.ledger.events import Event
from dds.ledger.genesis import GENESIS_BYTES_MAX, Genesis
from dds.ledger.records import (
    CHAIN,
    NODES,
    RENT,
    SEGMENTS,
    UPGRADE,
    Rent,
    Segment,
    Table,
    V,
)
from dds.ledger.rules.rates import told_in_epochs
from dds.ledger.rules.upgrade import require_known
from dds.ledger.tree import verify_proof
from dds.ledger_client.failover import NOT_FOUND, READ_TIMEOUT_S, Failover, HostLink, HostsChanged
from dds.ledger_client.following import HostFollower, contacts_in
from dds.ledger_client.heads import LedgerFork, TrustedHeads, broken
from dds.ledger_client.own_copy import LAG_MS_MAX, OwnCopy, may_lag
from dds.ledger_client.prefetch import NodeNumbers, Wanted
from dds.ledger_client.results import LedgerEvent
from dds.ledger_client.survey import Survey
from dds.primitives.errors import FormatError, NotFoundError, PeerRefused, RemoteError, UnavailableError
from dds.primitives.ids import NodeID
from dds.primitives.units import KIB
from dds.protocol.host_chain import Signers
from dds.protocol.rollback import Lineage, compare
from dds.runtime.logs import TOLD
from dds.runtime.silence import Silence, command_silence
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.client import PeerClient
from dds.wire.codec import decode, encode
from dds.wire.ledger_api import (
    BLOCK_REPLY_BYTES_MAX,
    ENTRIES_PER_QUERY_MAX,
    ENTRIES_REPLY_BYTES_MAX,
    EVENTS_PER_QUERY_MAX,
    EVENTS_REPLY_BYTES_MAX,
    SIGNED_HEAD_BYTES_MAX,
    BlockReply,
    EntriesReply,
    EntriesRequest,
    EventsReply,
    EventsRequest,
    Head,
    genesis_hash,
    head_signers,
)
from dds.wire.ledger_checkpoint import KEPT_BYTES_MAX, PART_BYTES_MAX, KeptReply
from dds.wire.ledger_hosts import LOG_BYTES_MAX, LOG_PATH, OBJECTION_PATH, LogReply, Objection, ObjectionReply

BULK_TIMEOUT_S: Final = 120.0  # for a block or the genesis
TAKE_TIMEOUT_S: Final = 600.0  # for a new checkpoint
READ_HEDGE_S: Final = 0.75  # until the next host is asked too; a new connection at 200 ms round trip takes 0.6 s
BULK_HEDGE_S: Final = 15.0
ROLLED_BACK: Final = "the ledger was restored or replaced: it no longer has block %s"

_told: Final = logging.getLogger(TOLD)

T = TypeVar("T")


class LedgerReader:
    """One ledger at one or more pinned hosts.

    Methods raise RemoteError if no host gives a valid answer, and LedgerFork if hosts disagree and none has a majority.
    """

    def __init__(self, peers: PeerClient, host: NodeID, *further: NodeID, network: str, genesis: bytes | None = None) -> None:
        """`genesis` is the required genesis hash; by default, that of the first head seen."""
        self.network, self._peers = network, peers
        self._heads = TrustedHeads((host, *further), network, genesis)
        self._failover = Failover(peers, self._heads.hosts)
        self.survey = Survey(peers, self._heads, self._failover)
        self._looked_height = 0  # of the newest head whose entries this program has seen
        self.numbers = NodeNumbers()
        self._shown: Head | None = None  # the newest head of a ticket, until `head_since` has checked it
        self.rollbacks = 0  # noticed so far; entries read before one may be wrong
        self.follower: HostFollower | None = None
        self.own_copy: OwnCopy | None = None
        self.directory: Path | None = None  # of the home or node, which remembers the names of nodes
        self._asked_ms = 0  # when the host was last asked for its head, and answered
        self._appointed_ms = 0
        self._outgoing: tuple[Signers, int] | None = None  # the hosts before the last vote, and when it was noticed

    def follow(self, follower: HostFollower) -> None:
        """From now on, use the hosts that `follower` finds."""
        self.follower, follower.on_change = follower, self._use_present_hosts
        self._failover.look_for_hosts, self._heads.on_quorum = follower.look_if_due, follower.require_quorum
        self._use_present_hosts()

    def _use_present_hosts(self) -> None:
        assert self.follower is not None
        trust, hosts, heads = self.follower.trust, contacts_in(self.follower.hosts), self._heads
        for host, addresses in hosts.items():
            self._peers.learn(host, addresses)
        if trust.changes:
            present, before = trust.changes[-1], trust.changes[-2]
            newest, appointed_ms = heads.newest, present.hosts.appointed_ms
            is_replaced = newest is not None and (newest.time_ms < appointed_ms or bool(heads.latest.keys() - hosts.keys()))
            if newest is not None and is_replaced and appointed_ms != self._appointed_ms:
                self._start_over(newest, "the operators have appointed a new ledger host; it may lack the blocks up to %s")
            self._appointed_ms, heads.genesis = appointed_ms, present.hosts.genesis
            self._outgoing = None if present.is_appointment or newest is None else (Signers.of(before.hosts), wall_clock_ms())
            self.trust_former(self.follower.all_keys)
        heads.change_hosts(list(hosts), trust.signers.quorum)
        self._failover.order = list(hosts)

    def serve_user(self) -> None:
        """Say when the ledger is silent, and do not let each read wait for it in full."""
        self._failover.silence = command_silence.get(None) or Silence()

    def trust_former(self, keys: frozenset[bytes]) -> None:
        """Accept past heads and checkpoints that these have signed."""
        self._heads.former = keys

    @property
    def host(self) -> NodeID:
        """The host in use."""
        return self._failover.order[0]

    @property
    def signers(self) -> frozenset[bytes]:
        """The hosts whose signed heads are accepted."""
        return frozenset(self._heads.trusted)

    def trusts(self, signer: bytes, head: Head) -> bool:
        """Whether a head presented by a third party belongs to this ledger."""
        return signer in self.signers and self._heads.genesis in (None, head.genesis_hash)

    @property
    def past_signers(self) -> frozenset[bytes]:
        """Whose checkpoints and evidence are accepted."""
        return self.signers | self._heads.former

    async def presented_head(self, raw: bytes) -> Head | None:
        """Verify a recent head that a third party presents; None if this ledger's hosts have not signed it.

        Raises:
            FormatError: it is no signed head.
        """
        head, signers = head_signers(raw, self.network)
        if self._heads.genesis not in (None, head.genesis_hash):
            return None
        if not self._is_current(head, signers) and self.follower is not None:
            await self.follower.look_if_due(is_urgent=True)
        return head if self._is_current(head, signers) else None

    def _is_current(self, head: Head, signers: frozenset[bytes]) -> bool:
        """A put that began before a vote took effect may still finish."""
        if self._outgoing is not None and self._outgoing[0].accept(signers) and head.time_ms <= self._outgoing[1]:
            return True
        return Signers(self.signers, self._heads.quorum).accept(signers)

    # ---- entries

    async def find(self, table: Table[V], identifier: bytes = b"") -> V | None:
        """Return an entry, or None if it is absent. Both are proven."""
        (found,) = await self.find_many([(table, identifier)])
        return cast("V | None", found)

    async def find_many(self, wanted: Sequence[Wanted]) -> list[Any]:
        """Return the entries in order. Long lists take several replies, which may have different heads.

        The ends of a segment's sponsorships are returned as epochs, even if the ledger stores them otherwise.
        """
        clock: list[Wanted] = [(CHAIN, b""), (RENT, b"")] if any(each[0] is SEGMENTS for each in wanted) else []
        if wanted and (answer := await self._find_in_copy([*clock, *wanted])) is not None:
            return _in_epochs(answer) if clock else answer
        found: list[Any] = []
        while len(found) < len(wanted):
            part = wanted[len(found) : len(found) + ENTRIES_PER_QUERY_MAX - len(clock)]
            answer = await self._find([*clock, *part])
            while clock and len(answer) <= len(clock):  # the rest did not fit beside it
                answer += await self._find(part)
            found += _in_epochs(answer) if clock else answer
        return found

    async def _find_in_copy(self, wanted: Sequence[Wanted]) -> list[Any] | None:
        if self.own_copy is None or not self.own_copy.is_following:
            return None
        head = (may_lag() and self._recent_head()) or await self.head()
        found = await self.own_copy.find_under(head, lambda: self._heads.newest, wanted)
        if found is None:
            return None
        for (table, _), value in zip(wanted, found.values, strict=True):
            self._note_entry(table, value)
        self._looked_height = max(self._looked_height, found.height)
        return found.values

    def _recent_head(self) -> Head | None:
        """The newest head, unless it is old or a later block is known to exist."""
        newest, known = self._heads.newest, max(self._heads.floor, self._shown.height if self._shown else 0)
        is_recent = 0 <= wall_clock_ms() - self._asked_ms < LAG_MS_MAX and self._heads.dispute is None
        return newest if is_recent and newest is not None and newest.height >= known else None

    async def _find(self, wanted: Sequence[Wanted], *, is_shown: bool = True) -> list[Any]:
        return (await self._entries(wanted, is_shown=is_shown))[0]

    async def _entries(self, wanted: Sequence[Wanted], *, is_shown: bool) -> tuple[list[Any], EntriesReply]:
        request = EntriesRequest([table.key(identifier) for table, identifier in wanted])

        async def read(link: HostLink) -> tuple[list[Any], EntriesReply]:
            floor = self._heads.floor
            reply = await link.call("/v1/ledger/entries", request, EntriesReply, ENTRIES_REPLY_BYTES_MAX, READ_TIMEOUT_S)
            return self._checked(link.host, reply, wanted, floor, is_shown=is_shown), reply

        return await self._ask(read, READ_HEDGE_S)

    def _checked(self, host: NodeID, reply: EntriesReply, wanted: Sequence[Wanted], floor: int, *, is_shown: bool) -> list[Any]:
        """`is_shown`: the entries are returned to this client's user."""
        keys = [table.key(identifier) for table, identifier in wanted]
        head = self._heads.accept(host, reply.head, floor)
        if not 0 < len(reply.entries) <= len(keys):
            raise broken(host, f"{len(reply.entries)} entries for {len(keys)} keys")
        values: list[Any] = []
        for (table, _), key, entry in zip(wanted, keys, reply.entries, strict=False):
            if not verify_proof(entry.proof, key, entry.value, head.root):
                raise broken(host, f"an invalid proof of entry {key.hex()[:16]} at height {head.height}")
            values.append(None if entry.value is None else self._parse(entry.value, table.kind))
            self._note_entry(table, values[-1])
        if is_shown:
            self._looked_height = max(self._looked_height, head.height)
        return values

    def _note_entry(self, table: Table[Any], value: Any) -> None:
        if table is UPGRADE and value is not None:
            require_known(value.version)
        if table is NODES and value is not None:
            self.numbers.ids[value.number] = NodeID(value.node_id)
            self.numbers.held[value.number] = value.promised_bytes
            self.numbers.capacities[value.number] = value.capacity_bytes
            self.numbers.locations[NodeID(value.node_id)] = value.region, value.subnet

    async def node_ids(self, numbers: Sequence[int]) -> list[NodeID]:
        """Return the IDs of numbered nodes. Only a rollback changes a number's meaning, so they are cached."""
        while unknown := self.numbers.unknown(numbers):  # a rollback meanwhile empties the cache
            if None in await self.find_many(unknown):
                raise UnavailableError("the ledger no longer has a node that it named: it was restored", hint="try again")
        return [self.numbers.ids[number] for number in numbers]

    async def proven(self, wanted: Sequence[Wanted]) -> tuple[list[Any], bytes]:
        """Return a few entries under one head, and the EntriesReply that proves them to anyone who trusts the same host."""
        values, reply = await self._entries(wanted, is_shown=True)
        if len(values) < len(wanted):
            raise broken(self.host, f"{len(values)} of {len(wanted)} entries")
        return values, encode(reply)

    # ---- heads, events and blocks

    async def head(self) -> Head:
        """The last durable block, as its host signed it."""
        asked_ms = wall_clock_ms()
        head = await self._ask(self._head_of, READ_HEDGE_S)
        self._asked_ms = asked_ms
        return head

    async def newest_head(self) -> Head:
        """The newest head that this client has accepted; only the first costs a request."""
        return self._heads.newest or await self.head()

    def note_shown(self, head: Head) -> None:
        """Note a verified head that a peer has shown. If the ledger loses it, `head_since` counts a rollback."""
        if self._shown is None or head.height > self._shown.height:
            self._shown = head

    async def _check_shown(self) -> None:
        if (shown := self._shown) is None:
            return
        newest = self._heads.newest
        if not await self._continues(shown, newest if newest and newest.height >= shown.height else await self.head()):
            if not await self.survey.has_lost(shown):  # the host lags
                return
            self._start_over(shown)
        if self._shown is shown:
            self._shown = None

    async def head_since(self, earlier: Head | None) -> tuple[Head, bool]:
        """The newest head that this client has seen, and whether the ledger has lost `earlier`.

        Raises:
            UnavailableError: the hosts lag behind it, or disagree without a majority.
        """
        await self._check_shown()
        newest = await self.newest_head()
        if earlier is not None and earlier.time_ms < self._appointed_ms:  # nobody knows what the dead host had added
            return await self.head(), True
        if earlier is None or await self._continues(earlier, newest):
            return newest, False
        if not await self.survey.has_lost(earlier):
            raise UnavailableError(
                f"the ledger host lags or has forked: it lacks block {earlier.height:,}, which was seen earlier"
            )
        self._start_over(earlier)
        return await self.head(), True

    async def _continues(self, earlier: Head, newest: Head) -> bool:
        """Also true if the block is pruned, so that it cannot be checked."""
        lineage = compare(earlier, newest)
        if lineage != Lineage.AHEAD:
            return lineage == Lineage.SAME
        try:
            return self.past_head(await self.head_at(earlier.height)).root == earlier.root
        except NotFoundError:
            return (await self.kept()).first_height > earlier.height

    def _start_over(self, lost: Head, why: str = ROLLED_BACK) -> None:
        """Forget what was learned from blocks that the ledger has lost."""
        _told.warning(why, f"{lost.height:,}")
        self.rollbacks += 1
        self._heads.start_over()
        self._looked_height, self.numbers = 0, NodeNumbers()

    async def events(
        self,
        *,
        account: bytes | None = None,
        node: int | None = None,
        contract: bytes | None = None,
        segment: bytes | None = None,
        tx_id: bytes | None = None,
        after: int = 0,
        limit: int = EVENTS_PER_QUERY_MAX,
    ) -> list[LedgerEvent]:
        """Return up to `limit` events, and at most a page, that match all filters and follow the cursor `after`, oldest first.

        Only an empty list marks the end.
        """
        request = EventsRequest(account, node, contract, segment, tx_id, after, min(limit, EVENTS_PER_QUERY_MAX))

        async def read(link: HostLink) -> EventsReply:
            await self._require_current(link)
            return await link.call("/v1/ledger/events", request, EventsReply, EVENTS_REPLY_BYTES_MAX + KIB, READ_TIMEOUT_S)

        rows = (await self._ask(read, READ_HEDGE_S)).events
        if any(row.seq <= before for before, row in zip((after, *(row.seq for row in rows)), rows, strict=False)):
            raise broken(self.host, "events that are out of order")
        return [LedgerEvent(row.seq, row.height, row.tx_id, row.tx_name, self._parse(row.event, Event)) for row in rows]

    async def all_events(self, **filters: Any) -> AsyncIterator[LedgerEvent]:
        """As `events`, page after page to the end."""
        after = filters.pop("after", 0)
        while page := await self.events(after=after, **filters):
            for event in page:
                yield event
            after = page[-1].seq

    async def block(self, height: int) -> BlockReply:
        """Return a block as stored, for a replay.

        Raises:
            PeerRefused: there is no such block (404).
        """
        raw = await self._get(f"/v1/ledger/blocks/{height}", BLOCK_REPLY_BYTES_MAX, BULK_TIMEOUT_S)
        return self._parse(raw, BlockReply, BLOCK_REPLY_BYTES_MAX)

    async def genesis(self) -> Genesis:
        """Return the genesis, whose hash the heads carry."""
        if self._heads.genesis is None:
            await self.head()
        raw = await self._get("/v1/ledger/genesis", GENESIS_BYTES_MAX, BULK_TIMEOUT_S)
        if genesis_hash(raw) != self._heads.genesis:
            raise broken(self.host, "a genesis that does not match its heads")
        return self._parse(raw, Genesis, GENESIS_BYTES_MAX)

    # ---- history

    async def kept(self) -> KeptReply:
        """Return the host's first retained block and event, and its checkpoints."""
        raw = await self._get("/v1/ledger/kept", KEPT_BYTES_MAX, READ_TIMEOUT_S)
        return self._parse(raw, KeptReply, KEPT_BYTES_MAX)

    async def take_checkpoint(self) -> None:
        """Have the host take a checkpoint of the present state."""

        async def take(link: HostLink) -> None:
            await self._require_current(link)
            await link.peers.post(link.host, "/v1/ledger/checkpoints", b"", max_bytes=KEPT_BYTES_MAX, timeout_s=TAKE_TIMEOUT_S)

        await self._ask(take, TAKE_TIMEOUT_S)

    async def log_after(self, height: int) -> LogReply:
        """Return the next blocks. They are proven only by a replay that reaches the reply's head, which is verified.

        Raises:
            PeerRefused: they are pruned (404).
        """

        async def read(link: HostLink) -> LogReply:
            floor = self._heads.floor
            reply = self._parse(await link.get(f"{LOG_PATH}/{height}", LOG_BYTES_MAX, BULK_TIMEOUT_S), LogReply, LOG_BYTES_MAX)
            head = self._heads.accept(link.host, reply.head, floor) if reply.head else None
            is_other = (
                head is not None and reply.blocks and (head.height, head.root) != (height + len(reply.blocks), reply.root)
            )
            if is_other or reply.after != height or not (reply.blocks or head):
                raise broken(link.host, "blocks that do not lead to their head")
            return reply

        return await self._ask(read, BULK_HEDGE_S)

    async def send_objection(self, objection: Objection) -> ObjectionReply:
        """Tell the host that this node refuses its blocks."""
        return await self._peers.call(
            self.host, OBJECTION_PATH, objection, ObjectionReply, max_bytes=KIB, timeout_s=READ_TIMEOUT_S
        )

    async def checkpoint_part(self, height: int, number: int) -> bytes:
        """Return a part of a checkpoint, unverified.

        Raises:
            PeerRefused: the host has no such checkpoint, or not any more (404).
        """
        path = f"/v1/ledger/checkpoints/{height}/{number}"
        return await self._get(path, PART_BYTES_MAX, BULK_TIMEOUT_S)

    async def head_at(self, height: int) -> bytes:
        """The signed head of a block that the host keeps.

        Raises:
            NotFoundError: it has none.
        """
        try:
            raw = await self._get(f"/v1/ledger/heads/{height}", SIGNED_HEAD_BYTES_MAX, READ_TIMEOUT_S)
        except PeerRefused as error:
            if error.status != NOT_FOUND:
                raise
            raise NotFoundError(f"the ledger host has no head for block {height:,}", hint="it has pruned the block") from None
        if self.past_head(raw).height != height:
            raise broken(self.host, f"the wrong head for block {height}")
        return raw

    def past_head(self, raw: bytes) -> Head:
        """Verify a head of any height, signed by any trusted host."""
        return self._heads.open(self.host, raw, any_signer=True)

    def _parse(self, raw: bytes, kind: type[T], max_bytes: int = ENTRIES_REPLY_BYTES_MAX) -> T:
        try:
            return decode(raw, kind, max_bytes=max_bytes)
        except FormatError as error:
            raise broken(self.host, error.message) from None

    # ---- requests

    async def _ask(self, request: Callable[[HostLink], Awaitable[T]], hedge_s: float) -> T:
        while True:
            with suppress(HostsChanged):  # each time the chain of changes has grown
                return await self._ask_present(request, hedge_s)

    async def _ask_present(self, request: Callable[[HostLink], Awaitable[T]], hedge_s: float) -> T:
        rollbacks = self.rollbacks
        self.survey.start_if_due()
        await self.survey.settle_dispute()

        def ask() -> Awaitable[T]:
            return self._failover.ask(request, self._heads.trusted, hedge_s, is_small_read=hedge_s == READ_HEDGE_S)

        try:
            return await ask()
        except LedgerFork:
            await self.survey.settle_dispute()
            return await ask()
        except RemoteError:
            newest = self._heads.newest
            if (
                self._heads.went_back
                and newest is not None
                and await self.survey.has_lost(newest)
                and rollbacks == self.rollbacks
            ):
                self._start_over(newest)
            if rollbacks == self.rollbacks:
                raise
            return await ask()
        finally:
            self.survey.answered.set()

    async def _get(self, path: str, max_bytes: int, timeout_s: float) -> bytes:
        hedge_s = BULK_HEDGE_S if timeout_s > READ_TIMEOUT_S else READ_HEDGE_S
        return await self._ask(lambda link: link.get(path, max_bytes, timeout_s), hedge_s)

    async def _head_of(self, link: HostLink) -> Head:
        floor = self._heads.floor
        return self._heads.accept(link.host, await link.signed_head(), floor)

    async def _require_current(self, link: HostLink) -> None:
        """For replies without a head: check that the host is current and on this ledger. Only a new host costs a request."""
        is_unchecked = self._heads.genesis is not None and link.host not in self._heads.latest
        if is_unchecked or self._heads.may_lag(link.host):
            await self._head_of(link)


def _in_epochs(answer: list[Any]) -> list[Any]:
    """`answer` begins with the chain and the rent clock. Returns the entries after them."""
    chain, rent, *entries = answer
    if chain is None:
        return entries
    clock = (rent or Rent()).clock
    return [  # a host that has not converted its ledger may have segments that are in epochs already
        told_in_epochs(each, chain.epoch, clock) if isinstance(each, Segment) and each.charged >= 0 else each
        for each in entries
    ]
