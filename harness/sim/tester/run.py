"""One run: a seed chooses a network, a few features and a few kinds of fault, and then a sequence of overlapping steps.

Choosing few of each makes them meet often (Groce et al., "Swarm Testing", 2012). A run takes over its process: see pool.py.
"""

from __future__ import annotations

import asyncio
import logging
import signal
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from dds.apps.cli.common import exits
from dds.erasure.geometry import STANDARD
from dds.placement.sizing import NODES_MIN, outage_geometries
from dds.primitives.errors import DDSError
from dds.primitives.units import MIB
from harness.sim.tester import disks
from harness.sim.tester.buckets import Buckets
from harness.sim.tester.changes import Changes
from harness.sim.tester.deletions import Deletions
from harness.sim.tester.disasters import Disasters
from harness.sim.tester.erasure import ERASURES, Erasures
from harness.sim.tester.errands import Errands
from harness.sim.tester.expiry import Expiry
from harness.sim.tester.faults import Faults
from harness.sim.tester.filling import Filling
from harness.sim.tester.forwarding import FORWARDED_PUT, FORWARDED_PUT_CHANCE, forwarded_put
from harness.sim.tester.history import History
from harness.sim.tester.invariants import Invariants
from harness.sim.tester.leaps import count_skipped_epochs, delete_expired_in_leaps
from harness.sim.tester.lines import LINE_FAULTS, LINE_NODES, SHORT_WAITS, Lines
from harness.sim.tester.long_work import LONG_REBUILD, LONG_WORK, long_rebuild, put_jobs
from harness.sim.tester.mishaps import Mishaps
from harness.sim.tester.objects import Objects
from harness.sim.tester.paid_reads import PAID_READ, paid_read
from harness.sim.tester.payments import Payments
from harness.sim.tester.preludes.stage import Stage
from harness.sim.tester.preludes.table import Prelude
from harness.sim.tester.protected.story import Protection
from harness.sim.tester.quotes import Quotes
from harness.sim.tester.reading import Reading
from harness.sim.tester.repertoire import OVERLAP_S_MAX, STEPS, Repertoire, Step
from harness.sim.tester.sampling import know_only_samples
from harness.sim.tester.seeds import (
    BACKUPS,
    EDITS,
    FAULTS,
    FEATURES,
    MORE_FAULTS,
    MORE_FEATURES,
    SMALL_FRAMES,
    SMALL_FRAMES_CHANCE,
    THEME_NODES_MAX,
    Options,
    Report,
    backup_story_of,
    has_backups,
    has_edits,
    is_protected,
    plan_of,
    prelude_of,
)
from harness.sim.tester.small_frames import use_small_frames
from harness.sim.tester.small_segments import use_small_segments
from harness.sim.tester.stories import STORIES
from harness.sim.tester.theft.story import THEFT, THEFT_CHANCE, Theft
from harness.sim.tester.unattended import Unattended
from harness.sim.tester.uploads import Uploads
from harness.sim.tester.users import User, Users, require
from harness.sim.tester.verdicts import Verdicts
from harness.sim.tester.volunteers import CHORES, Volunteers
from harness.sim.tester.watching import Watching
from harness.sim.tester.world import World
from harness.sim.virtual import system
from harness.sim.virtual.network import Network
from harness.sim.virtual.process import Machine, Process, Scheduler, resolve

__all__ = ["Options", "Report", "Run", "play", "prelude_of"]

THEME_STEPS: Final = 3  # that a theme replaces
COSTLY_FAULTS: Final = ("growth", "expiry", "crowds", "subnets", "hosts", "blackout")  # each takes as long as several runs
COSTLY_CHANCE: Final = 0.35  # relative to the other kinds
NODES: Final = {3: 30, 4: 30, 5: 12, 6: 6, 7: 6, 8: 8, 10: 4, 18: 3, 34: 1, 26: 1, 38: 1}  # initial network size -> its weight
OPERATORS: Final = (1, 2, 3, 0, 0)  # of the first nodes; 0: one each
CHORES_CHANCE: Final = 0.08  # that a run on a small network ends with one; each costs as much as a run
CHORE_WEIGHTS: Final = (5, 5, 5, 5, 4, 1, 1)
TROUBLED_CHORE_CHANCE: Final = 0.5
WATCHED_CHANCE: Final = 0.25  # that a run on a small network begins with a watched round, in place of half of its steps
WATCHED_NODES_MAX: Final = 6
LAST_LOSSES_CHANCE: Final = 0.3
PAID_READ_CHANCE: Final = 0.3  # that a run ends with one, instead of those losses
DISTANCES_S: Final = (0.001, 0.02, 0.1, 0.25)  # between regions, one way
LONG_STEPS: Final = (200, 300)
LONG_CHANCE: Final = 0.01  # on a small network
LONG_NODES_MAX: Final = 5
ROUND_STEPS: Final = 40  # after so many, all faults end and the payments are audited
LAST_ABSENCE_CHANCE: Final = 0.4  # on a small network, so that nodes have deleted all that is unpaid before the last reading
LAST_ABSENCE_DAYS: Final = (16, 28, 43, 360)  # long enough to delete; most end just before a term does
NO_BACKUP_CHANCE: Final = 0.25
NO_RENEWAL_CHANCE: Final = 0.5  # of a user who needs no budget; renewals would hide a shortened term
PYTHON_CHANCES: Final = (0, 0.2, 0.7)
POOL_CHANCES: Final = (0.1, 0.4, 0.7)
FAULT_CHANCE: Final = 0.35  # per step
OVERLAP_CHANCE: Final = 0.4  # that the next step begins before this one has ended
PAUSE_CHANCE: Final = 0.25  # before a step, so that background work happens in between
PAUSE_S: Final = (3.0, 40.0)
AUDITED_DAY_CHANCE: Final = 0.06  # after damage; it costs as much as ten runs
AUDITED_DAY_NODES_MAX: Final = 8
BLACKOUT_NODES_MAX: Final = 11
SAMPLE_BYTES: Final = MIB  # smaller objects may survive more losses than logs and heads do
WARM_UP_S: Final = 1.0  # in which the first nodes meet


def play(seed: int, root: Path, options: Options) -> Report:
    """`root`: an empty directory."""
    history = History(lambda: scheduler.now_s, lambda: scheduler.current.name, options.log_level)
    scheduler, random = Scheduler(seed, history.fail), Random(seed)  # noqa: S311 - it must repeat
    kernel = scheduler.current = Process(scheduler, Machine("tester", "", "", root), "tester")
    network = Network(scheduler, kernel, random.choice(DISTANCES_S))
    system.install(scheduler, network, seed)
    if options.is_sampled:
        know_only_samples()
    count_skipped_epochs(world := World(root, network, history, random))
    _raise_bugs()
    logging.getLogger().handlers = [history]
    logging.getLogger().setLevel(min(options.log_level, logging.WARNING))
    over = kernel.create_future()
    history.on_violation = lambda: resolve(over)
    story = kernel.create_task(Run(world, options, seed).play())
    story.add_done_callback(
        lambda _: history.fail("the run", story.exception()) if story.exception() else history.on_violation()
    )
    scheduler.run(over)
    return Report(seed, history.violation, tuple(history.lines), +history.counts)


def _raise_bugs() -> None:
    """Raise unexpected exceptions: a command may fail only with a DDS error."""
    tell_error = exits.tell_error

    def tell(error: BaseException, *, as_json: bool) -> int:
        if not isinstance(error, DDSError):
            raise error
        return tell_error(error, as_json=as_json)

    exits.tell_error = tell


class Run:
    def __init__(self, world: World, options: Options, seed: int = 0) -> None:
        self._world, self._random, self._options = world, world.random, options
        self._users = Users(world)
        self._plan = plan_of(seed, options)
        self._is_protected = is_protected(seed, options)
        self._has_backups = has_backups(seed, options)
        self._has_edits = has_edits(seed, options)
        self._backup_story = backup_story_of(seed)
        self._asks_status = self._plan.is_unguided or options.asks_status
        self._protection: Protection | None = None  # during the random steps

    async def play(self) -> None:
        world, random, users = self._world, self._random, self._users
        delete_expired_in_leaps(world)
        self._features = self._options.features or random.sample(FEATURES, random.choice((1, 2, 2, 3)))
        kinds = [each for each in FAULTS if each not in COSTLY_FAULTS or random.random() < COSTLY_CHANCE]
        self._kinds = self._options.faults or random.sample(kinds, random.choice((1, 2, 2, 3)))
        if story := self._options.story:
            self._features, self._kinds = (
                [name for table in (STORIES, ERASURES, CHORES) for name in table if story in table[name]],
                self._options.faults,
            )
        self._draw_more()
        if self._plan.is_unguided or self._options.watches_dates:
            users.variety = users.stream("options")
        self._payments = Payments(users)
        self._deletions = Deletions(users, self._payments)
        await self._found()
        buckets = Buckets(users, users.all[0], random.choice(("30d", "2y")))
        uploads = Uploads(users, users.all[0])
        self._faults, self._reading = Faults(users, buckets), Reading(users, buckets, uploads)
        invariants, self._changes = Invariants(world, self._faults), Changes(users, self._faults)
        self._erasures = Erasures(users, self._faults, uploads)
        self._mishaps = Mishaps(users, self._faults)
        self._verdicts = Verdicts(users, self._faults)
        Quotes(users)
        await self._fund()
        self._repertoire = Repertoire(
            users, self._faults, self._changes, self._erasures, self._mishaps, self._reading, buckets, uploads
        )
        operations, events = self._repertoire.choose(self._features, self._kinds, self._options, self._plan.theme)
        protection = Protection(users, self._faults, buckets) if self._is_protected else None
        if protection and self._plan.prelude is None and "expiry" not in self._kinds:
            await protection.begin()
        if "expiry" in self._kinds and len(world.nodes) <= AUDITED_DAY_NODES_MAX:
            await (Expiry if random.random() < 1 / 2 else Unattended)(users, buckets).play()
            if "uploads" in self._features:  # a gateway takes none while the budget is off
                require(await world.dds(users.all[0].homes[0], "renew", "--auto", "1", "--yes"))
        users.calm = self._calm
        filling = self._plan.disks and Filling(self._plan.disks, users, self._faults, invariants, self._payments)
        if filling:
            await filling.begin()
        if self._plan.prelude is not None:
            stage = self._plan.prelude.stage(users, self._faults, invariants, self._reading, buckets, uploads)
            await self._play_prelude(self._plan.prelude, stage)
        if self._is_watched:
            await Watching(users, self._changes, invariants, self._reading).play(self._repertoire.serverless)
        users.python_chance, users.pool_chance = (
            random.choice(PYTHON_CHANCES) * self._options.uses_python,
            random.choice(POOL_CHANCES),
        )
        is_long = (
            len(world.nodes) <= LONG_NODES_MAX
            and not filling
            and {"growth", "crowds"}.isdisjoint(self._kinds)
            and random.random() < LONG_CHANCE
        )
        steps = self._options.steps or random.randint(*(LONG_STEPS if is_long else STEPS))
        has_other_work = self._is_watched or self._plan.prelude or self._plan.lines.is_certain or filling
        if has_other_work and not (is_long or self._options.steps):
            steps //= 2
        steps -= THEME_STEPS * bool(self._plan.theme)
        if world.archives:  # the other steps take every node for a storage node
            operations = [Objects(users).put, Objects(users).remove, Objects(users).renew]
        elif self._repertoire.opening is not None:
            await self._begin(self._repertoire.opening)
        if BACKUPS in self._features and not world.archives:
            await self._repertoire.first_backups(self._backup_story)
        if self._has_edits and not world.archives:  # later steps and changes of keys then meet a tree
            await self._begin(self._repertoire.edits.race)
        world.history.counts["long runs"] += steps >= LONG_STEPS[0]
        if {"bucket", "growth", "ledger-restore"} <= {*self._features, *self._kinds} and random.random() < 2 / 3:
            events.remove(self._faults.ledger_restored)
            await self._repertoire.forgotten_growth()
        if protection:
            self._protection = protection
            protection.plan(steps, events)
        for done in range(0, steps, ROUND_STEPS):
            if done:
                _, cpu_s = signal.getitimer(signal.ITIMER_PROF)  # the pool's limit starts over
                signal.setitimer(signal.ITIMER_PROF, cpu_s, cpu_s)
                await self._changes.absence()
            await self._round(min(ROUND_STEPS, steps - done), operations, [] if done and random.random() < 1 / 2 else events)
        self._protection = None
        if self._erasures.has_run and len(world.nodes) <= AUDITED_DAY_NODES_MAX:
            for user in users.all:  # the neighbours, before their terms end
                await self._reading.check(user, must_succeed=True)
            await self._erasures.check()
        if self._plan.errand and len(world.nodes) <= AUDITED_DAY_NODES_MAX:
            world.history.note(f"an errand: {self._plan.errand}")
            with world.stepping():
                await getattr(Errands(users, self._faults), self._plan.errand)()
            await self._quiet_point()
        if self._has_chores and len(world.nodes) <= AUDITED_DAY_NODES_MAX:
            await self._chore(invariants, random.choice([each for each in operations if each not in self._repertoire.alone]))
        if self._faults.damaged and len(world.nodes) <= AUDITED_DAY_NODES_MAX and random.random() < AUDITED_DAY_CHANCE:
            await self._changes.audited_day()
        if len(world.nodes) <= AUDITED_DAY_NODES_MAX and random.random() < LAST_ABSENCE_CHANCE:
            await self._changes.absence(LAST_ABSENCE_DAYS)
            await self._quiet_point()
        # A recovery leaves out nodes that are exiting, or that never saw the lost blocks.
        self._reading.is_all_sound = not self._faults.damaged and not (self._faults.rollbacks and len(self._kinds) > 1)
        for user in users.all:
            await self._reading.check(user, must_succeed=True)
        if self._reading.is_all_sound and all(each.is_up for each in world.nodes):
            self._reading.is_all_sound, disasters = False, Disasters(users, self._faults, self._reading, invariants)
            if filling:
                await filling.end(partial(self._round, THEME_STEPS, filling.operations, events), self._reading)
            elif self._plan.lines.is_certain:
                await self._home_lines(invariants, operations)
            elif "blackout" in self._kinds and len(world.nodes) <= BLACKOUT_NODES_MAX:
                await disasters.blackout()
            elif story == THEFT or self._draws_theft():
                if (lacking := NODES_MIN - len({*world.nodes} - self._faults.leaving)) > 0:  # the story begins with puts
                    await self._changes.grow(lacking)
                if not users.all[0].renews:  # and with a gateway
                    require(await world.dds(users.all[0].homes[0], "renew", "--auto", "on"))
                theft = Theft(users, self._faults, invariants, self._reading, buckets, uploads)
                await theft.play(users.all[0], partial(self._round, THEME_STEPS, operations, []))
            elif story == PAID_READ or (self._plan.is_unguided and users.stream(PAID_READ).random() < PAID_READ_CHANCE):
                await paid_read(users)
            elif story not in (FORWARDED_PUT, *LONG_WORK) and random.random() < LAST_LOSSES_CHANCE:
                await disasters.stated_losses()
            elif story == FORWARDED_PUT or (
                self._plan.is_unguided and users.stream(FORWARDED_PUT).random() < FORWARDED_PUT_CHANCE
            ):
                await forwarded_put(users)
            elif self._plan.lines.kinds and len(world.nodes) <= AUDITED_DAY_NODES_MAX and not world.archives:
                await self._home_lines(invariants, operations)
            elif story in LONG_WORK or (self._plan.is_unguided and len(world.nodes) <= AUDITED_DAY_NODES_MAX):
                await self._long_work(story or users.stream("long work").choice(LONG_WORK), invariants)
        invariants.check_sums()
        if self._asks_status and len(world.nodes) <= AUDITED_DAY_NODES_MAX:
            await self._verdicts.at_end()

    def _draws_theft(self) -> bool:
        is_plain = self._plan.prelude is None and len(self._world.nodes) <= WATCHED_NODES_MAX
        is_possible = (
            self._plan.is_unguided and is_plain and self._users.all[0].is_backed_up and not self._changes.has_new_prices
        )
        return is_possible and self._users.stream(THEFT).random() < THEFT_CHANCE

    async def _home_lines(self, invariants: Invariants, operations: Sequence[Step]) -> None:
        lines = Lines(self._plan.lines, self._users, self._faults, invariants, self._payments)
        await lines.play(partial(self._round, THEME_STEPS, operations, []), self._reading)

    async def _long_work(self, story: str, invariants: Invariants) -> None:
        has_plain_disks = not (self._has_chores or self._plan.prelude or "lost-disks" in self._kinds)
        if story == LONG_REBUILD and has_plain_disks:
            await long_rebuild(self._users, self._faults, invariants)
            return
        if "small-segments" not in self._features:
            use_small_segments(self._world.history)
        await put_jobs(self._users)

    def _draw_more(self) -> None:
        """These draws leave the run's generator where it is, so that guided seeds do not depend on them."""
        options = self._options
        if self._plan.is_unguided:
            random = self._users.stream("more")
            self._features = [*self._features, *(name for name, chance in MORE_FEATURES.items() if random.random() < chance)]
            self._kinds = [*self._kinds, *(name for name, chance in MORE_FAULTS.items() if random.random() < chance)]
        if self._has_backups:
            self._features = [*self._features, BACKUPS]
        if self._has_edits:
            self._features = [*self._features, EDITS]
        if self._plan.is_unguided and self._plan.prelude is not None:  # an expiry must be the first thing in its run
            self._kinds = [each for each in self._kinds if self._plan.prelude.allows_faults and each != "expiry"]
            self._features = [each for each in self._features if each != self._plan.prelude.excludes]
        self._chosen_chore = next((each for each in (options.story, self._plan.theme) if each in CHORES["objects"]), "")
        by_chance = not (options.story or options.steps or options.features) and self._users.aside(CHORES_CHANCE)
        if self._plan.lines.is_certain:
            self._kinds = [each for each in options.faults if each not in LINE_FAULTS]
            by_chance = False
        if self._plan.disks is not None:
            self._kinds = options.faults or [*(each for each in self._kinds if each in disks.KINDS), disks.FULL_DISKS]
            drawn = [each for each in self._features if each not in disks.SERVERS]
            self._features = [*dict.fromkeys((*(options.features or ("objects", *drawn)), "small-segments"))]
            by_chance = False
            disks.use_small_disks()
        self._has_chores = bool(self._chosen_chore) or "chores" in self._kinds or by_chance
        if "small-segments" in self._features:
            use_small_segments(self._world.history)
        has_store = not {"bucket", "uploads"}.isdisjoint(self._features)
        if self._plan.is_unguided and has_store and self._users.stream(SMALL_FRAMES).random() < SMALL_FRAMES_CHANCE:
            self._features = [*self._features, SMALL_FRAMES]
        if SMALL_FRAMES in self._features:
            use_small_frames(self._world.history)

    async def _play_prelude(self, prelude: Prelude, stage: Stage) -> None:
        """It leaves the run's generator where it was."""
        self._world.history.note(f"a prelude: {prelude.name}")
        state = self._random.getstate()
        self._random.setstate(self._users.stream("prelude").getstate())
        with self._world.stepping():
            await prelude.play(stage)
        await self._world.drain()
        self._random.setstate(state)
        self._world.history.note("the prelude is over")
        await self._quiet_point()

    async def _round(self, steps: int, operations: Sequence[Step], events: list[Step]) -> None:
        """Removes the events that happen only once from `events`."""
        world, random = self._world, self._random
        for number in range(steps):
            await self._faults.step()
            if not world.steps_running:
                await self._quiet_point()
                if random.random() < PAUSE_CHANCE:
                    await world.leap(random.uniform(*PAUSE_S))
            if self._protection is not None:
                await self._protection.step()
            if self._repertoire.traffic is not None:  # a server has clients all the time
                await self._begin(self._repertoire.traffic)
            step = random.choice(events if number and events and random.random() < FAULT_CHANCE else operations)
            if number == 1 and (due := [each for each in events if each in self._repertoire.certain]):
                step = random.choice(due)
            if step in self._repertoire.once:
                events[:] = [each for each in events if each != step]
            self._verdicts.is_due |= self._asks_status and step not in operations
            await self._begin(step)
            if not world.steps_running:
                await self._verdicts.after_fault()
        await world.drain()
        await self._verdicts.after_fault()
        if self._protection is not None:
            await self._protection.step()
        await self._faults.end()
        world.history.note("the steps are over" if self._faults.out else "all faults are over")
        await self._quiet_point(with_audit=True)

    async def _chore(self, invariants: Invariants, meanwhile: Step) -> None:
        volunteers = Volunteers(self._users, self._faults, invariants, meanwhile)
        random = self._users.stream("trouble")
        if "chores" in self._kinds or (not self._options.story and random.random() < TROUBLED_CHORE_CHANCE):
            faults = self._faults
            limits = self._mishaps.traffic_caps, self._mishaps.full_stores
            volunteers.trouble = random.choice((faults.outage, faults.ledger_outage, faults.resets, *limits))
        if volunteers.sound_nodes():
            name = self._chosen_chore or self._random.choices(CHORES["objects"], CHORE_WEIGHTS)[0]
            self._world.history.note(f"a volunteer's chore: {name}")
            self._world.history.counts[f"chores: {name}"] += 1
            with self._world.stepping():
                await getattr(volunteers, name)()
            await self._quiet_point()

    async def _quiet_point(self, *, with_audit: bool = False) -> None:
        self._deletions.check()
        await self._payments.check(self._faults, with_audit=with_audit)

    def _calm(self) -> int:
        """Return the number of the only running step if nothing is broken, or else 0."""
        return self._world.steps_begun if self._world.steps_running == 1 and self._faults.is_healthy else 0

    async def _found(self) -> None:
        world, random, users = self._world, self._random, self._users
        (nodes,) = random.choices(list(NODES), list(NODES.values()))
        nodes = min(nodes, THEME_NODES_MAX.get(self._plan.theme, nodes))
        nodes = self._options.nodes or nodes
        random.random()  # without this draw, every seed that a test or a mutant names would play another run
        is_theft = self._options.story == THEFT
        world.operators = random.choice(OPERATORS) * ("hosts" not in self._kinds)  # there a minority tries first
        params: dict[str, int] = {}
        if self._plan.lines.is_audited:
            nodes = world.witnesses = self._options.nodes or LINE_NODES
            world.operators = 0
            params |= {} if self._kinds else SHORT_WAITS  # the other faults assume production's periods
        if self._plan.disks is not None:
            world.capacities = dict(enumerate(self._plan.disks.sizes(self._options.nodes)))
            nodes = len(world.capacities)
            world.operators = 0
            params |= disks.PARAMS
        if (prelude := self._plan.prelude) is not None:
            nodes = prelude.nodes + prelude.archives
            world.archives = prelude.archives
            params |= prelude.params
            world.operators = 0
        world.history.note(f"{nodes} nodes, {world.network.distance_s} s between regions")
        world.history.note(f"operators: {world.operators or nodes}")
        may_watch = users.variety is not None and nodes <= WATCHED_NODES_MAX and "expiry" not in self._kinds
        may_watch &= not (self._plan.lines.is_certain or self._plan.disks)
        is_wanted = self._options.watches_dates or (may_watch and users.stream("dates").random() < WATCHED_CHANCE)
        self._is_watched = is_wanted and prelude is None
        if self._has_chores or self._is_watched:
            params["capacity_bytes_min"] = 1  # runs store megabytes
        await world.found(nodes, **params)
        for name in ("owner", "stranger")[: random.choice((1, 1, 2))]:
            world.connect(home := world.new_host(name))
            if (is_backed_up := self._options.is_backed_up) is None:
                is_backed_up = random.random() >= NO_BACKUP_CHANCE
            is_backed_up |= (self._is_protected or not {BACKUPS, EDITS}.isdisjoint(self._features)) and name == "owner"
            user = await users.add(name, home, is_backed_up=is_backed_up or "expiry" in self._kinds or is_theft)
            user.promises.is_funded = "money" not in self._kinds

    async def _fund(self) -> None:
        world, users = self._world, self._users
        await asyncio.sleep(WARM_UP_S)
        for user in users.all:
            require(await world.pay(user.account))
            user.renews = self._draws_renewal(user)
            if not user.renews:
                require(await world.dds(user.homes[0], "renew", "--auto", "off"))
                world.history.counts["users without automatic renewal"] += 1
        told = require(
            await world.dds(users.all[0].homes[0], "put", users.write({"": bytes(SAMPLE_BYTES)}, "sample"), "--explain")
        )
        users.losses_survived = min(told.results[0]["losses_survived"], STANDARD.m)  # a wide put may fall back to standard
        users.losses_survived = min(users.losses_survived, outage_geometries(len(world.nodes) - world.archives)[-1].m)
        if world.founding_nodes == NODES_MIN:  # a known gap: users are told 2, but a head with 3 holders needs 2 of them
            users.losses_survived = 1
        if len(world.nodes) < STANDARD.n and "objects" in self._features and self._random.random() < 2 / 3:
            users.losses_survived = min(2, users.losses_survived)  # users choose narrow classes, which leave room for moves
        if self._random.random() < 1 / 2:
            users.all[0].homes.append(await users.restore(users.all[0]))
        if self._random.random() < 1 / 3:
            users.terms = users.terms[-1:]

    def _draws_renewal(self, user: User) -> bool:
        """A gateway takes no uploads while the budget is off. Preludes and expiries set it as they need it."""
        runs_gateway = user is self._users.all[0] and "uploads" in self._features
        if runs_gateway or self._plan.prelude is not None or "expiry" in self._kinds:
            return True
        if self._options.renews is not None:
            return self._options.renews
        return not (self._plan.is_unguided and self._users.stream(f"renewal of {user.name}").random() < NO_RENEWAL_CHANCE)

    async def _begin(self, step: Step) -> None:
        async def counted() -> None:
            with self._world.stepping():
                await step()

        is_alone = step in self._repertoire.alone
        if is_alone:
            await self._world.drain()
        if is_alone or self._random.random() >= OVERLAP_CHANCE:
            await counted()
        else:
            self._world.steps.append(asyncio.create_task(counted()))
            await asyncio.sleep(self._random.uniform(0, OVERLAP_S_MAX))
