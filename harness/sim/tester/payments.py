"""Checks at quiet points that the ledger pays for all that is promised, and renews nothing else.

It compares three things: what commands have printed, the manifests that nodes hold, and the ledger's sponsorships. The
product's references are not consulted. Looking at nodes and the ledger sends no packet, so stale homes stay stale.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from typing import Any, Final

from dds.client.payment.executor import Executor
from dds.engines.embedded import EmbeddedEngine
from dds.engines.replica import Replica
from dds.ledger.notice import stripes_at
from dds.ledger.records import CONTRACTS, NUMBERS, RENT, SEGMENTS, Course, Holding, Rent, Segment, SponsorEntry
from dds.primitives.cid import cid_text, parse_cid
from dds.primitives.errors import DDSError
from dds.primitives.ids import id_text
from dds.primitives.ipns_names import ed25519_public
from dds.protocol.terms import paid_until_ms
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import OWN_PREFIX
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.pack_members import all_manifests
from dds.wire.manifest import Manifest, open_manifest
from harness.sim.ledger import decoded
from harness.sim.tester.faults import Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.oracle import SLACK_MS, Dated, Object, instant
from harness.sim.tester.small_segments import segments_of
from harness.sim.tester.users import User, Users
from harness.sim.tester.world import DAY_S, NETWORK, Host, World
from harness.sim.virtual.process import Process
from harness.sim.virtual.system import patch

CANCELLED: Final = "the daily check cancels the release of live data"
MANIFESTS_MAX: Final = 16  # of one object on one node
PAUSES_S: Final = (40.0, 320.0)  # before further looks: servers and daemons finish their work and synchronize in this time

_opened: Final = cache(open_manifest)


class Books:
    """The ledger's sponsorships at one moment."""

    def __init__(self, replica: Replica) -> None:
        self._replica, self._behind = replica, replica.epoch - (replica.find(RENT) or Rent()).clock
        self.segments: dict[bytes, Segment] = {
            key[1:]: decoded(key, value) for key, value in replica.store.entries() if key[:1] == SEGMENTS.prefix
        }

    def sponsors(self, segment: bytes, account: str | None, *, with_endowments: bool = False) -> Iterator[SponsorEntry]:
        """Yield the sponsorships that were not ended, of one account or of all."""
        for entry in self.segments[segment].sponsors if segment in self.segments else ():
            contract = self._replica.find(CONTRACTS, entry.contract)
            assert contract is not None
            if (
                entry.course != Course.LEAVING
                and contract.cancelled_epoch < 0
                and (
                    account in (None, id_text(contract.publisher)) or (with_endowments and contract.publisher == entry.contract)
                )
            ):
                yield entry

    def pays_for(self, node_id: bytes, segment_id: bytes, root: bytes, index: int) -> bool:
        """Whether this node is paid for that share now, be it during a notice."""
        segment = self.segments.get(segment_id)
        node = self._replica.find(NUMBERS, node_id)
        if segment is None or node is None or segment.segment_root != root:
            return False
        holder = segment.assignments[index]
        running = (each for each in segment.sponsors if each.end_epoch + self._behind > self._replica.epoch)
        is_paid = any(each.stripes & stripes_at(segment, index) for each in running)
        return is_paid and holder.node == node.number and holder.state == Holding.ACTIVE

    def until_ms(self, segment: bytes, account: str | None) -> int:
        ends = (each.end_epoch + self._behind for each in self.sponsors(segment, account, with_endowments=True))
        return paid_until_ms(self._replica.params, max(ends, default=0))


class Payments:
    """Create it before any node starts."""

    def __init__(self, users: Users) -> None:
        self._users, self._world = users, users.world
        self._stores: dict[Process, FragmentStore] = {}
        self._engines: dict[Process, EmbeddedEngine] = {}
        self._needed: dict[User, set[bytes]] = defaultdict(set)  # segments that were needed since the last audit
        _note_instances(FragmentStore, self._stores, self._world)
        _note_instances(EmbeddedEngine, self._engines, self._world)
        take_back = Executor.take_back

        async def reporting(executor: Executor, books: Any, released: Any) -> None:
            """The daily check must not hide a bug. After an interruption, a home may rightly still list what was removed."""
            name = self._world.scheduler.current.name
            is_asked = name.endswith("contract restore") and all(entry.is_cancelled for _, entry in released)
            if (
                released
                and not is_asked
                and any(user.is_tidy and user.account == id_text(executor.key.public) for user in users.all)
            ):
                self._world.history.fail(f"{name}: {CANCELLED}")
            await take_back(executor, books, released)

        patch(Executor, take_back=reporting)

    def books(self) -> Books:
        assert self._world.ledger.daemon is not None
        return Books(self._engines[self._world.ledger.daemon.process].replica)

    async def check(self, faults: Faults, *, with_audit: bool) -> None:
        """Call when no step is under way. An audit runs commands, so without `with_audit` it needs a suspicious segment."""
        if not (faults.is_survivable and self._world.ledger.is_up):
            return
        self._world.history.counts["quiet points"] += 1
        for user in self._users.all:
            for pause_s in (*PAUSES_S, None):
                if not (problem := next(self._unpaid(user, books := self.books()), "")):
                    break
                if pause_s is None:
                    raise Violation(problem)
                await self._world.leap(pause_s)
            is_suspect = not self._needed[user].isdisjoint(self._unexplained(user, books, ()))
            if (with_audit or is_suspect) and faults.is_over:
                await self._audit(user)
                self._needed[user].clear()

    def copies(self, content: str) -> list[set[bytes]]:
        """The segments of each of its manifests."""
        return [*map(segments_of, self._manifests(content))]

    def _manifests(self, content: str) -> list[Manifest]:
        """Return what running nodes would give a reader, newest first."""
        cid, found = parse_cid(content), dict[bytes, None]()
        for process, store in self._stores.items():
            with suppress(DDSError):  # damaged
                found |= dict.fromkeys(() if process.is_dead else all_manifests(store, cid, MANIFESTS_MAX))
        return sorted((_opened(raw, NETWORK) for raw in found), key=lambda each: -each.created_ms)

    # -- all that is promised is paid ---------------------------------------------------------------------------------------

    def _unpaid(self, user: User, books: Books) -> Iterator[str]:
        now_ms, promises, account = self._world.now_ms(), user.promises, user.account
        rooms = {name: each.room.room for name, each in books.segments.items() if each.room is not None}
        log_ms = max((books.until_ms(name, account) for name, room in rooms.items() if room.log_bytes), default=0)
        for each in promises.due(now_ms, instant()):
            paid_ms = self._paid_ms(each.content, books, account)
            if each.backup and paid_ms + SLACK_MS < each.until_ms:
                for path, data in each.files.items():
                    holders = (other for other in promises.objects.values() if other.content and other.files.get(path) == data)
                    paid_ms = max(self._paid_ms(other.content, books, account) for other in holders)
                    yield from self._short(f"{path} of {each.backup}, which is {each.reason},", each, paid_ms, user)
                continue
            is_in_log = each.may_be_in_log and not (user.is_tidy and self._is_packed(each, user))
            yield from self._short(f"{each.name} ({each.content})", each, max(paid_ms, log_ms * is_in_log), user)
        for site in promises.sites.values():
            if site.address and site.is_promised(now_ms) and None not in (shown := site.shows.allowed()):
                key = ed25519_public(site.address.removeprefix("/ipns/"))
                head_ms = max((books.until_ms(name, None) for name, room in rooms.items() if room.key == key), default=0)
                yield from self._short(f"the address of the site {site.name}", site, head_ms, user)
                for content in [content for content, files in site.versions.items() if all(each == files for each in shown)][
                    -1:
                ]:
                    yield from self._short(f"the site {site.name} ({content})", site, self._paid_ms(content, books, None), user)
        for tree in promises.due_trees(now_ms):
            for content in tree.kept():
                yield from self._short(f"{tree.name} ({content})", tree, self._paid_ms(content, books, account), user)

    def _paid_ms(self, content: str, books: Books, account: str | None) -> int:
        copies = self.copies(content)
        return max((min(books.until_ms(each, account) for each in copy) for copy in copies), default=0)

    def _is_packed(self, post: Object, user: User) -> bool:
        """A later manifest shows that, unless a later put of the same bytes may have written it."""
        if any(each.content == post.content and each.put_ms > post.put_ms for each in user.promises.objects.values()):
            return False
        manifests = self._manifests(post.content)
        return any(id_text(each.publisher) == user.account and each.created_ms > post.put_ms for each in manifests)

    def _short(self, what: str, promise: Dated, paid_ms: int, user: User, how: str = "the ledger pays for") -> Iterator[str]:
        now_ms = self._world.now_ms()
        if paid_ms + SLACK_MS + user.promises.clock_error_ms < max(promise.until_ms, now_ms):
            promised, paid = (max(0, each - now_ms) / 1000 / DAY_S for each in (promise.until_ms, paid_ms))
            yield f"{what} is promised for {promised:.1f} more days, and {how} {paid:.1f}"

    # -- nothing else is renewed --------------------------------------------------------------------------------------------

    def _unexplained(self, user: User, books: Books, listed: Iterable[str]) -> list[bytes]:
        """Return the segments of data that the user pays for, although no stored or listed object needs them."""
        stored = {each.content for each in user.promises.objects.values() if each.content and any(each.is_stored.allowed())}
        paid = {name for name, each in books.segments.items() if each.room is None and any(books.sponsors(name, user.account))}
        now_ms = self._world.now_ms()
        lapsed = {each.content for each in user.promises.objects.values() if each.until_ms and not each.is_promised(now_ms)}
        needed, undecided = set[bytes](), list[list[set[bytes]]]()
        for content in sorted(stored.union(listed)):
            manifests = self._manifests(content)
            own = [segments_of(each) for each in manifests if id_text(each.publisher) == user.account]
            if own and content in lapsed:  # it keeps what is left of its latest copy, even if an older one is complete
                needed |= own[0]
            if len(copies := [each for each in own if each <= paid]) > 1 and user.promises.clock_error_ms:
                undecided.append(copies)  # their dates do not tell which is the latest
                continue
            for copy in copies[:1] or map(segments_of, manifests):
                needed |= copy
        for copies in undecided:
            needed |= max(copies, key=lambda copy: len(copy - needed))
        self._needed[user] |= needed
        return sorted(paid - needed - user.taken_back)

    async def _audit(self, user: User) -> None:
        self._world.history.note(f"the payments of {user.name} are audited")
        for pause_s in (*PAUSES_S, None):
            is_repaired = pause_s is None and not user.is_tidy
            if is_repaired and not await self._repair(user):
                return
            if not (problem := await self._surplus(user, is_repaired)):
                return
            if pause_s is None:
                raise Violation(problem + ("" if user.is_tidy else ", after a repair of the catalog"))
            self._world.history.note(f"  {problem}")
            await self._world.leap(pause_s)

    async def _surplus(self, user: User, is_repaired: bool) -> str:
        listed = set[str]()
        for home in user.homes:
            if not (answer := await self._world.dds(home, "list", "--no-health")).ok:
                return ""
            rows = {row["content"]: row for row in answer.results[0]["contents"]}
            if problem := next(self._mislisted(user, home, rows), ""):
                return problem
            listed |= {*rows, *_catalog_packs(home)}
            adopted = self._copies_of_others(user, home, rows) if is_repaired else set()
            if not (orphans := [each for each in self._unexplained(user, self.books(), listed) if each not in adopted]):
                self._world.history.counts["payments audited"] += 1
                return ""
        if user.is_split:  # such a home keeps paying when it is unsure
            return ""
        return f"{user.name} pays for a segment that nothing listed needs (from {self._world.history.payers.get(orphans[0])})"

    def _copies_of_others(self, user: User, home: Host, contents: Iterable[str]) -> set[bytes]:
        """A repair may list an object with a longer paid copy whose manifest another key has signed, such as a former one."""
        with Catalog(home.home.catalog_file) as catalog:
            needs = catalog.terms.needs([*map(parse_cid, contents)])
        return {
            segment
            for content, listed in needs.items()
            for manifest in self._manifests(cid_text(content))
            if id_text(manifest.publisher) != user.account and segments_of(manifest) == listed.keys()
            for segment in listed
        }

    def _mislisted(self, user: User, home: Host, rows: dict[str, Any]) -> Iterator[str]:
        """A listing counts stripes and dependencies, which `_unpaid` does not."""
        for each in user.promises.due(self._world.now_ms(), instant()):
            if each.only_listed_in in (None, home.disk) and (shown_ms := rows.get(each.content, {}).get("stored_until_ms")):
                yield from self._short(f"{each.name} ({each.content})", each, shown_ms, user, "is listed with")
        if user.is_tidy and not user.is_split:
            yield from (f"{each} was removed, and is still listed" for each in user.promises.removed() if each in rows)

    async def _repair(self, user: User) -> bool:
        """Clear up after failed commands and lost homes. Returns whether every home could be synchronized first."""
        for home in user.homes if user.is_backed_up else ():
            if not await self._users.synchronize(user, home):
                return False
        for home in user.homes:
            await self._world.dds(home, "catalog check", "--repair", "--yes")
        if user.has_lost_records:
            user.give_up_unlisted()
            await self._world.dds(user.homes[0], "catalog check", "--repair", "--only-home", "--yes")
        return True


def _note_instances(kind: Any, by_process: dict[Process, Any], world: World) -> None:
    initialize = kind.__init__

    def noting(instance: object, *arguments: object, **options: object) -> None:
        initialize(instance, *arguments, **options)
        by_process[world.scheduler.current] = instance

    patch(kind, __init__=noting)


def _catalog_packs(home: Host) -> list[str]:
    """No command lists them."""
    with Catalog(home.home.catalog_file) as catalog:
        return [cid_text(each.cid) for each in catalog.named(f"{OWN_PREFIX}*")]
