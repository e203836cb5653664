"""Lists and restores the objects that were deleted from buckets, or overwritten.

    async with planning(client, Selection("media", at_ms=before)) as restore:
        if agrees_to(restore.planned):
            await restore.run()

protocol/buckets/restoring.py decides. Source: docs/spec/buckets.md, "Restoring".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, TypeVar

from dds.client.buckets.checkpoint_cost import checkpoints_cost_max
from dds.client.buckets.reader import Index, read_points, read_store, unreadable_point, whole
from dds.client.buckets.sponsoring import Sponsoring
from dds.client.buckets.store import Store, open_store
from dds.client.objects.restore_points import undo_period
from dds.client.payment.put_terms import TERM
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.erasure.geometry import ARCHIVE_CLASS, CUSTOM_CLASS, HOT_CLASS
from dds.ledger_client.spending import spending_limit
from dds.primitives.errors import InputError, LimitError, UnknownNameError
from dds.primitives.text import counted
from dds.primitives.time_span import Span
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.history import History
from dds.protocol.buckets.restoring import Plan, Planner, Selection, is_shared
from dds.protocol.buckets.view import View
from dds.protocol.store_logs import ROOM_BYTES
from dds.runtime.dates import date_text, exact_text
from dds.storage.homes.server_lock import is_served
from dds.wire.buckets import Pack

T = TypeVar("T")
CHANGES_AT_ONCE: Final = 500  # in one commit
CHANGES_AT_ONCE_MIN: Final = 16  # if the log has no room for these, a checkpoint is due
PROBLEMS_NAMED_MAX: Final = 20
STOP_SERVER: Final = "stop 'dds s3 run' (or its service), repeat this command, and start the server again"
TAKES_OVER: Final = "an S3 server of this identity on another machine stops when the restore begins: start it again afterwards"


@dataclass(frozen=True, slots=True)
class RemovedObject:
    """The last version that a key has lost."""

    bucket: str
    key: str
    size_bytes: int
    removed_ms: int
    is_deleted: bool  # otherwise it was overwritten
    restorable_until_ms: int


@dataclass(frozen=True, slots=True)
class BucketRestore:
    """What a restore of buckets will do, or has done."""

    buckets: dict[str, int] = field(default_factory=dict)  # the number of objects that come back in each
    objects: int = 0
    size_bytes: int = 0
    replaced: int = 0  # those of `objects` that take the place of a later version
    created: list[str] = field(default_factory=list)  # buckets that had been deleted
    unavailable: list[str] = field(default_factory=list)  # BUCKET/KEY of the objects whose data was not found
    gaps: list[str] = field(default_factory=list)  # why some objects of that time may not be known
    notes: list[str] = field(default_factory=list)
    cost: int = 0  # in base units: the quote, or what was paid
    started_ms: int | None = None  # restoring that moment brings the replaced versions back; None: nothing has changed

    @property
    def total(self) -> int:
        """`cost`, under the name that every quote has."""
        return self.cost

    @property
    def problems(self) -> list[str]:
        names = self.unavailable[:PROBLEMS_NAMED_MAX]
        if more := len(self.unavailable) - len(names):
            names.append(f"{counted(more, 'more object')} of buckets")
        return [*(f"{each}: too few holders answer, or they have deleted the data" for each in names), *self.gaps]


def select(path: str, at_ms: int | Span | None = None, *, public: bool = False) -> Selection:
    """`path`: BUCKET or BUCKET/PREFIX. Raises InputError."""
    bucket, _, prefix = path.removeprefix("s3://").partition("/")
    if not bucket or "\0" in path:
        raise InputError(f"not a bucket: {path[:100]!r}", hint="give BUCKET or BUCKET/PREFIX")
    return Selection(bucket, prefix, public=public).during(at_ms)


async def removed_objects(client: ClientSession, selection: Selection) -> list[RemovedObject]:
    """Does not disturb a running server. Raises UnknownNameError, and as `whole`."""
    async with read_store(client) as state:
        index = whole(state)
        period = await undo_period(client.network)
        since_ms = period.start_ms(client.network.now_ms())
        return [
            RemovedObject(bucket, *found, period.end_ms(found.removed_ms))
            for bucket in _require_known(Planner(index, (), selection, since_ms, index.has_body))
            for key in index.changed_keys(bucket, selection.prefix)
            if (found := index.removed(bucket, key, since_ms))
        ]


class Restore:
    """Use `planning`."""

    def __init__(self, client: ClientSession, selection: Selection, room_bytes: int) -> None:
        self._client = client
        self._selection = selection
        self._room_bytes = room_bytes
        self._sponsoring = Sponsoring(client)
        self._points: list[History] = []
        self._notes: list[str] = []
        self._gaps: list[str] = []
        self._since_ms = 0
        self._options = PutOptions()
        self.planned = BucketRestore()
        self._checkpoints_cost = 0  # its part of the quote

    async def prepare(self, stack: AsyncExitStack) -> None:
        async with read_store(self._client, room_bytes=self._room_bytes) as state:
            index = whole(state)
            self._since_ms = (await undo_period(self._client.network)).start_ms(self._client.network.now_ms())
            if self._selection.at_ms is not None:
                await self._open_points(index, self._selection.at_ms, stack)
            plan = self._plan(index)
            plan.give_up(await self._sponsoring.quote(plan.packs))
            offer = self._sponsoring.offer
            if offer is not None and offer.shortens_others:
                self._notes.append(offer.shortens_others)
            self._options = replace(options_like(plan.packs.values()), term=TERM)  # as quoted, whatever term the contract has
            self._checkpoints_cost = await checkpoints_cost_max(self._client, index, plan, self._options)
            self.planned = self._summary(index, plan, (offer.total if offer else 0) + self._checkpoints_cost)

    def require_no_server(self) -> None:
        """Raises InputError if `run` would stop a server of this home."""
        if self.planned.buckets and is_served(self._client.home):
            raise InputError("buckets cannot be restored while this home's S3 server runs", hint=STOP_SERVER)

    async def run(self) -> BucketRestore:
        """Take over the store and restore, within the quote. After any failure it can be planned and run again.

        Raises:
            As `require_no_server`, `open_store` and `Sponsoring.pay`.
        """
        if not self.planned.buckets:
            return self.planned
        self.require_no_server()
        # Without upkeep, nothing is released or compacted between the payment and the commits.
        async with open_store(self._client, options=self._options, room_bytes=self._room_bytes, upkeep=False) as store:
            started_ms = self._client.network.now_ms() - 1
            store.shorten_commits((await undo_period(self._client.network)).start_ms(started_ms))
            plan = self._plan(store.history)  # again, because a server may have written until now
            plan.packs = {content: store.own_pack(pack) for content, pack in plan.packs.items()}
            # Record the packs before paying, so that any later writer releases them if this one is killed.
            with spending_limit(self._checkpoints_cost) as before:
                await _commit(store, [*plan.packs.items()], lambda change, each: change.restore_pack(*each))
            plan.give_up(await self._sponsoring.pay(plan.packs))
            with spending_limit(before.left) as after:
                await _commit(store, [*plan.buckets.items()], lambda change, each: change.restore_bucket(*each))
                await _commit(store, plan.versions, lambda change, it: change.restore(it.bucket, it.key, it.found, it.pieces))
            cost = self._sponsoring.spent + before.reported.total() + after.reported.total()
            return self._summary(store, plan, cost, started_ms)

    async def _open_points(self, index: Index, at_ms: int, stack: AsyncExitStack) -> None:
        """Load the points on either side of the moment. One from before a forgotten deletion would undo that too."""
        forgotten_ms = index.forgotten_ms()
        if at_ms < forgotten_ms:
            self._notes.append(f"what was deleted or overwritten until {date_text(forgotten_ms)} can no longer be restored")
        notes = [each for each in await read_points(self._client, index.key) if each.stored_ms > forgotten_ms]
        after = [each for each in notes if each.stored_ms > at_ms]
        before = [each for each in notes if each.stored_ms <= at_ms]
        for note in after[:1] + before[-1:]:
            point = await stack.enter_async_context(read_store(self._client, room_bytes=self._room_bytes, at=note))
            if point.unreadable:
                self._gaps.append(f"{unreadable_point(note, point).message}; objects that only it lists are left out")
            else:
                self._points.append(point.value)

    def _plan(self, index: Index) -> Plan:
        planner = Planner(index, self._points, self._selection, self._since_ms, index.has_body)
        _require_known(planner)
        return planner.plan()

    def _summary(self, store: View, plan: Plan, cost: int, started_ms: int | None = None) -> BucketRestore:
        counts = dict.fromkeys(plan.buckets, 0) | Counter(each.bucket for each in plan.versions)
        notes = [f"bucket {name} comes back private; --public restores its policy and ACL" for name in plan.made_private]
        for name, created_ms in plan.younger.items():
            notes.append(f"bucket {name} did not exist at that time: it was created on {date_text(created_ms)}")
        if plan.overwritten_then and (first_ms := self._selection.first_ms):
            notes.append(
                f"that time includes the overwriting of {counted(plan.overwritten_then, 'key')}; "
                f"to undo that too, use --at {exact_text(first_ms - 1)}"
            )
        if count := sum(each.loses_grant for each in plan.versions):
            notes.append(f"the ACL of {counted(count, 'object')} becomes private; --public restores it")
        for name, bucket in (store.buckets() | plan.buckets).items():
            if name in counts and is_shared(bucket):
                notes.append(f"bucket {name} has a policy or ACL, which also applies to what is restored")
        return BucketRestore(
            buckets=counts,
            objects=len(plan.versions),
            size_bytes=sum(each.found.size for each in plan.versions),
            replaced=sum(each.replaces for each in plan.versions),
            created=[*plan.buckets],
            unavailable=plan.lost,
            gaps=self._gaps,
            notes=[*notes, *self._notes, *([TAKES_OVER] if counts else [])],
            cost=cost,
            started_ms=started_ms,
        )


@asynccontextmanager
async def planning(client: ClientSession, selection: Selection, *, room_bytes: int = ROOM_BYTES) -> AsyncIterator[Restore]:
    """Plan and quote a restore. That changes nothing, and does not disturb a running server.

    Raises:
        UnknownNameError. InputError: the account has too little. As `open_store`.
    """
    async with AsyncExitStack() as stack:
        restore = Restore(client, selection, room_bytes)
        await restore.prepare(stack)
        yield restore


def _require_known(planner: Planner) -> list[str]:
    names = planner.bucket_names()
    if planner.selection.bucket and not names:
        hint = "see 'dds s3 list' and 'dds list --removed'; with --at, a restore also searches the restore points"
        raise UnknownNameError(f"there is no bucket {planner.selection.bucket[:100]!r}, and none was deleted lately", hint=hint)
    return names


def options_like(packs: Iterable[Pack]) -> PutOptions:
    """For a checkpoint without a server: the class that the server was given for the newest of these packs."""
    entry = max((pack.entry for pack in packs if not pack.is_narrow), key=lambda each: each.put_ms, default=None)
    if entry is not None and entry.class_name == CUSTOM_CLASS and entry.tier[0]:
        return PutOptions(class_name=CUSTOM_CLASS, k=entry.tier[0], m=entry.tier[1])
    if entry is not None and entry.class_name in (HOT_CLASS, ARCHIVE_CLASS):
        return PutOptions(class_name=entry.class_name)
    return PutOptions()


async def _commit(store: Store, items: Sequence[T], change: Callable[[Transaction, T], None]) -> None:
    def change_all(some: Sequence[T], transaction: Transaction) -> None:
        for each in some:
            change(transaction, each)
        # A transaction is admitted by its full size but takes far less, so smaller ones may avoid a checkpoint.
        if len(some) > CHANGES_AT_ONCE_MIN and transaction.size_bytes > store.free_bytes:
            raise LimitError("these changes do not fit into the rest of the log")

    done = 0
    count = CHANGES_AT_ONCE
    while done < len(items):
        try:
            await store.commit(partial(change_all, items[done : done + count]))
            done += count
            count = min(2 * count, CHANGES_AT_ONCE)
        except LimitError:
            if count == 1:
                raise
            count //= 2
