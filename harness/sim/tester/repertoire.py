"""The steps that each feature and each kind of fault adds to a run, with their weights."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from typing import Any, Final

from harness.sim.tester.backup_stories import BackupStories
from harness.sim.tester.buckets import Buckets
from harness.sim.tester.changes import Changes
from harness.sim.tester.crowds import Crowds
from harness.sim.tester.disks import FULL_DISKS
from harness.sim.tester.edits import Edits
from harness.sim.tester.erasure import ERASURES, Erasures
from harness.sim.tester.errands import ERRANDS
from harness.sim.tester.faults import Faults
from harness.sim.tester.forwarding import FORWARDED_PUT
from harness.sim.tester.hosts import HostChanges
from harness.sim.tester.lifetimes import Lifetimes
from harness.sim.tester.long_work import LONG_WORK
from harness.sim.tester.mishaps import Mishaps
from harness.sim.tester.objects import Objects
from harness.sim.tester.paid_reads import PAID_READ
from harness.sim.tester.preludes.table import PRELUDES
from harness.sim.tester.reading import Reading
from harness.sim.tester.seeds import BACKUP_STORIES, BACKUPS, EDITS, MORE_FAULTS, SMALL_FRAMES, Options
from harness.sim.tester.sites import Sites
from harness.sim.tester.stories import STORIES, Stories
from harness.sim.tester.subnets import Subnets
from harness.sim.tester.theft.story import THEFT
from harness.sim.tester.undoing import Undoing
from harness.sim.tester.uploads import Uploads
from harness.sim.tester.users import Users
from harness.sim.tester.volunteers import CHORES

Step = Callable[[], Coroutine[Any, Any, None]]
STEPS: Final = (8, 16)
ERASURES_CHANCE: Final = 0.25  # that a run has their stories; the month that follows costs as much as a run
OVERLAP_S_MAX: Final = 1.0
PAUSED_BACKUPS_CHANCE: Final = 0.3  # that months pass after the first story of backups


class Repertoire:
    """`choose` sets the public attributes."""

    def __init__(
        self, users: Users, faults: Faults, changes: Changes, erasures: Erasures, mishaps: Mishaps, reading: Reading,
        buckets: Buckets, uploads: Uploads,
    ) -> None:  # fmt: skip
        self._users = users
        self._world = users.world
        self._random = users.random
        self._faults = faults
        self._changes = changes
        self._erasures = erasures
        self._mishaps = mishaps
        self._reading = reading
        self._buckets = buckets
        self._uploads = uploads
        self._backups = BackupStories(users, erasures)
        self.edits = Edits(users, erasures)
        self._kinds: Sequence[str] = ()
        self.opening: Step | None = None  # the theme's step
        self.traffic: Step | None = None  # a server's, before every step
        self.serverless: list[Step] = []
        self.alone: tuple[Step, ...] = ()  # these overlap with no other step
        self.once: tuple[Step, ...] = ()
        self.certain: list[Step] = []  # one of them is a run's second step, if it has such a kind

    def choose(
        self, features: Sequence[str], kinds: Sequence[str], options: Options, theme: str
    ) -> tuple[list[Step], list[Step]]:
        """Return the operations and events, each repeated by its weight."""
        buckets, uploads = self._buckets, self._uploads
        self._kinds = kinds
        faults, changes = self._faults, self._changes
        objects, sites = Objects(self._users), Sites(self._users)
        upkeep: dict[Step, int] = {objects.renew: 1, objects.list: 1, objects.synchronize: 1, objects.compact: 1}
        repair, repair_owners = partial(self._repair_store, buckets), partial(self._repair_store, uploads)
        mishaps = self._mishaps
        undoing = Undoing(self._users, faults, sites, buckets)
        lifetimes = Lifetimes(self._users, faults, mishaps)
        backups, edits = self._backups, self.edits
        backup_stories: list[Step] = [getattr(backups, each) for each in BACKUP_STORIES]
        undos = (undoing.undo_removal, undoing.undo_publication, undoing.undo_in_bucket)
        themes: tuple[Step, ...] = (*undos, lifetimes.extend, lifetimes.repack, lifetimes.collect)
        self.opening = next((each for each in themes if each.__name__ == theme), None)
        by_feature: dict[str, Mapping[Step, int]] = {
            "undo": dict(zip((*undos, undoing.set_notice), (6, 2, 2, 3), strict=True)),
            BACKUPS: {backups.back_up: 16, backups.share: 14, backups.back_up_elsewhere: 8, backups.back_up_nothing: 8}
            | {backups.erase_share: 2, **dict.fromkeys(backup_stories, 1)},
            EDITS: {edits.edit: 14, edits.race: 8, edits.race_conditionally: 4, edits.erase_path: 5, objects.compact: 2},
            "small-segments": {lifetimes.extend: 1, lifetimes.repack: 1},
            SMALL_FRAMES: {
                step: 6
                for feature, step in (("bucket", buckets.start_unread), ("uploads", uploads.start_unread))
                if feature in features
            },
            "objects": {
                objects.put: 7,
                objects.put_again: 4,
                objects.rotate: 3,
                objects.remove: 4,
                objects.move: 4,
                objects.compact: 1,
            }
            | dict.fromkeys(
                (objects.endow, objects.sponsor, objects.index, objects.tier, objects.export_and_import, objects.repair), 1
            ),
            "posts": {objects.post: 8, objects.pack_posts: 3, objects.put_photos: 4, objects.put_again: 2, objects.remove: 4}
            | dict.fromkeys((objects.compact, objects.purge, objects.endow, objects.move), 1),
            "sites": {
                sites.publish: 12,
                sites.roll_back: 2,
                sites.renew: 1,
                sites.support: 1,
                sites.build_key: 3,
                objects.put_again: 2,
                objects.remove: 1,
            },
            "bucket": {buckets.put: 6, buckets.stream: 5, buckets.restart: 4, buckets.maintain: 3, buckets.delete: 2}
            | dict.fromkeys((buckets.copy, buckets.upload_in_parts, buckets.publish, repair), 1),
            "daemon": {objects.put_by_daemon: 6, objects.keep_renewed: 1, objects.post: 2, objects.remove: 2},
            "uploads": {uploads.upload: 10, uploads.publish: 6, uploads.delete: 4, uploads.sweep: 4, uploads.restart: 3}
            | {uploads.block_stranger: 1, repair_owners: 1, objects.put_again: 2, objects.remove: 2},
        }
        if self._users.variety is not None:
            by_feature["objects"] = {**by_feature["objects"], objects.put_copy: 3, objects.put_with_key: 1}
            by_feature["posts"] = {**by_feature["posts"], objects.put_copy: 2}
        self.serverless = [*upkeep, *by_feature["objects"], *by_feature["posts"], *by_feature["sites"], objects.upgrade]
        has_bucket = "bucket" in features
        growth = partial(self._growth, objects, buckets if has_bucket else None)
        crowd = Crowds(self._users, objects, faults, changes).gather
        hosts = HostChanges(self._users, faults, objects.put)
        rack = Subnets(self._users, faults).crowd
        by_kind: dict[str, Sequence[Step]] = {
            "outages": (faults.outage, self._outage_and_reading),
            "links": (faults.ledger_outage, faults.resets, faults.home_offline, faults.delays),
            "bad-nodes": (faults.delays, faults.wrong_clock, faults.lying_node, faults.full_node),
            "node-disks": (faults.node_restored, faults.node_restored, faults.node_damaged, faults.delays),
            "departures": (faults.node_gone, faults.node_damaged, objects.repair, changes.shrink),
            "homes": (faults.kill_commands, faults.home_lost, faults.home_restored),
            "reverts": (faults.home_restored, faults.server_reverted if has_bucket else faults.kill_commands),
            "growth": (growth, growth, changes.grow_unattended, changes.shrink),
            "money": (changes.empty_wallet, changes.empty_wallet, changes.prices, changes.manage_money, changes.manage_money),
            "time": (changes.minutes, changes.minutes, changes.epochs, changes.absence, changes.absence),
            "ledger-restore": (faults.ledger_restored,),
            "expiry": (),
            "blackout": (),
            "crowds": (crowd,),
            "hosts": (hosts.vote, hosts.appointment, changes.payout),
            "subnets": (rack,),
            "limits": (mishaps.traffic_caps, mishaps.full_stores),
            "lost-disks": (mishaps.disk_returns,),
            "ledger-host": (mishaps.host_damaged, mishaps.host_clock),
            "chores": (),
            FULL_DISKS: (),
        }
        self.traffic = buckets.put_small if has_bucket else uploads.upload if "uploads" in features else None
        uploads.is_renewed = {"money", "expiry", "daemon"}.isdisjoint([*kinds, *features])
        self.alone = (
            repair,
            *backup_stories,
            backups.erase_share,
            edits.erase_path,
            objects.move,
            self._outage_and_reading,
            changes.minutes,
            changes.epochs,
            changes.absence,
        )
        self.once = (
            growth,
            changes.shrink,
            changes.epochs,
            changes.absence,
            changes.prices,
            faults.ledger_restored,
        )
        stories = changes.grow_unattended, crowd, rack, hosts.vote, hosts.appointment, changes.payout
        more = [step for kind in MORE_FAULTS for step in by_kind[kind]]
        self.certain = more
        self.alone = (*self.alone, *stories, *more, *themes)
        self.once = (*self.once, *stories, *more)
        weights = [each for table in (upkeep, *(by_feature[name] for name in features)) for each in table.items()]
        teller = Stories(self._users, sites, uploads)
        weights += [(getattr(teller, story), 1) for name in features for story in STORIES.get(name, ())]
        erasing = {story: getattr(self._erasures, story) for name in features for story in ERASURES.get(name, ())}
        self.alone = (*self.alone, *erasing.values())
        if story := options.story:
            comes_later = story in CHORES["objects"] or story in (
                FORWARDED_PUT,
                PAID_READ,
                THEFT,
                *LONG_WORK,
                *ERRANDS,
                *PRELUDES,
            )
            weights = [(erasing.get(story) or getattr(teller, "put" if comes_later else story), 1)]
            self.traffic = None
        elif not 0 < options.steps <= STEPS[1] and self._users.aside(ERASURES_CHANCE):
            weights += [(step, 3) for step in erasing.values()]
        self._world.history.note(f"features: {', '.join(features)}; faults: {', '.join(kinds)}")
        return [step for step, weight in weights for _ in range(weight)], [step for kind in kinds for step in by_kind[kind]]

    async def first_backups(self, story: str) -> None:
        """Later steps and changes of keys then meet a history. It runs alone."""
        await self._world.drain()
        self._world.history.note(f"a story of backups: {story}")
        with self._world.stepping():
            await getattr(self._backups, story)()
            if self._random.random() < PAUSED_BACKUPS_CHANCE:
                await self._backups.resume_after(self._changes.absence)
            for user in self._users.all:
                if any(each.backup for each in user.promises.objects.values()):
                    await self._reading.check(user, must_succeed=self._faults.is_survivable)

    async def _outage_and_reading(self) -> None:
        await self._faults.outage()
        await self._reading.check(self._users.pick()[0], must_succeed=self._faults.is_survivable)

    async def _repair_store(self, store: Buckets | Uploads) -> None:
        if self._faults.is_survivable or "limits" in self._kinds:  # it must not take a refusal for a loss
            await store.repair()

    async def forgotten_growth(self) -> None:
        """Move a store's log to new holders, between the ledger's backup and its restore."""
        await self._buckets.put_small()
        await self._faults.ledger_restored()
        await self._growth(Objects(self._users), self._buckets)

    async def _growth(self, objects: Objects, buckets: Buckets | None) -> None:
        """In the next epoch, re-encode content as the daemon would, while clients keep writing."""

        async def upgrade() -> None:
            await self._world.next_epoch()
            upgrading = asyncio.create_task(objects.upgrade())
            while buckets is not None and not upgrading.done():
                await buckets.put_small()
                await asyncio.sleep(self._random.uniform(0, OVERLAP_S_MAX))
            await upgrading
            if buckets is not None:
                await buckets.stream()

        await self._changes.grow()
        self._faults.later(upgrade)
