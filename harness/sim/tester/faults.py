"""The faults that the tester injects, and how many steps they last.

Outages, delays and wrong clocks have no limit: they may make anything fail, and must lose nothing. Disks are damaged only on
fewer nodes than users were told that their data survives.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from dataclasses import replace
from inspect import isawaitable
from math import inf
from typing import Final

from dds.primitives.ids import id_text
from dds.primitives.units import MIB
from dds.storage.homes.home import load_node_config, write_node_config
from harness.sim.tester.buckets import Buckets
from harness.sim.tester.users import KEY_NAME, Users
from harness.sim.tester.world import CAPACITY_BYTES, DAY_S, HOUR_S, REGIONS, Host

STEPS_MAX: Final = 5  # the longest that a fault lasts
RESET_CHANCE: Final = 0.02
DELAYS_S: Final = (0.05, 0.2, 0.6)
CLOCK_ERRORS_S: Final = (20.0, 600.0, 2 * HOUR_S, 3 * DAY_S)
FULL_ROOM_BYTES: Final = MIB
ROLLBACK_NOTICED_S: Final = 600.0
ROLLBACK_REPORTED_S: Final = 5.0
MARKET_S: Final = 4 * DAY_S  # in which the price ceiling, at 2 % an epoch, reaches asks that have risen sixteenfold
SETTLING_S: Final = 60.0  # after a fault, in which clients may still avoid a node
Undo = Callable[[], Awaitable[object] | object]


class Faults:
    def __init__(self, users: Users, buckets: Buckets) -> None:
        self._users, self._buckets, self._world, self._random = users, buckets, users.world, users.random
        self._note = self._world.history.note
        self._pending: list[tuple[int, Undo]] = []  # by the step at which each is due
        self._step, self._settled_s = 0, 0.0
        self.has_changed = False  # a node is exiting, or prices have moved
        self._market_settled_s = 0.0
        self.out: set[Host] = set()  # temporarily down
        self.leaving: set[Host] = set()  # told to exit; they take no new data
        self.damaged: set[Host] = set()  # permanently damaged
        self.ever_struck: dict[Host, float] = {}  # since when
        self.rollbacks = 0  # restores of the ledger, and appointments of a host
        self.disturbances = 0  # faults that affect more than a few nodes
        self.on_end: list[Callable[[], Awaitable[None]]] = []

    @property
    def is_survivable(self) -> bool:
        """Whether users were told that everything can be read now."""
        return not self.disturbances and len(self.out | self.damaged) <= self._users.losses_survived

    @property
    def is_over(self) -> bool:
        """Whether every temporary fault has ended. A home with a former key counts as one."""
        return not self._pending and self._are_all_connected and not any(user.outdated_homes() for user in self._users.all)

    @property
    def _are_all_connected(self) -> bool:
        return all(each.is_connected for each in self._world.network.machines.values())

    @property
    def are_all_online(self) -> bool:
        """Whether a user has no node to wait for."""
        is_quiet = not (self.out or self.disturbances) and self._world.scheduler.now_s > self._settled_s
        return is_quiet and self._are_all_connected and all(each.is_up for each in self._world.nodes)

    @property
    def is_quiet(self) -> bool:
        """Whether no operation in a home with the current key has an excuse to fail."""
        return not (self._pending or self.damaged or self.rollbacks or self.has_changed) and self.are_all_online

    @property
    def is_healthy(self) -> bool:
        """Whether no operation has an excuse to fail."""
        return self.is_quiet and self.is_over

    def later(self, undo: Undo) -> None:
        self._pending.append((self._step + self._random.randint(1, STEPS_MAX), undo))

    async def step(self) -> None:
        self._step += 1
        while due := next((each for each in self._pending if each[0] < self._step), None):
            self._pending.remove(due)
            self._settled_s = inf  # a restore is the fault itself
            await _finished(due[1]())
            self._settled_s = self._world.scheduler.now_s + SETTLING_S

    async def end(self) -> None:
        self._users.kill_chance = 0
        while self._pending:
            await self.step()
        await self._world.all_started()
        for listener in self.on_end:
            await listener()

    def unsettle_market(self) -> None:
        self.has_changed = True
        self._market_settled_s = self._world.scheduler.now_s + MARKET_S

    async def wait_for_market(self) -> None:
        """Nothing can be stored while the asks are above the ledger's price ceiling, which follows them slowly."""
        if (left_s := self._market_settled_s - self._world.scheduler.now_s) > 0:
            self._note("the price follows the asks")
            await self._world.leap(left_s)

    def strike(self, hosts: list[Host], undo: Callable[[Host], object]) -> None:
        async def back() -> None:
            for host in hosts:
                await _finished(undo(host))
                self.out.discard(host)
            self._note(f"{_names(hosts)}: back to normal")

        self.out.update(hosts)
        self.blame(hosts)
        self.later(back)

    def lose_sight_of(self, hosts: list[Host]) -> None:
        """They count as out until the caller has seen a reader fetch from them."""
        self.out.update(hosts)
        self.blame(hosts)

    def blame_all(self) -> None:
        self.blame(self._world.nodes)

    def blame(self, hosts: list[Host]) -> None:
        for host in hosts:
            self.ever_struck.setdefault(host, self._world.scheduler.now_s)

    def disturb(self, what: str, undo: Callable[[], object]) -> None:
        async def over() -> None:
            await _finished(undo())
            self.disturbances -= 1
            self._note(f"over: {what}")

        self._note(what)
        self.disturbances += 1
        self.blame(self._world.nodes)
        self.later(over)

    def sound_nodes(self) -> list[Host]:
        return [each for each in self._world.nodes if each.is_up and each not in self.out]

    # -- outages ------------------------------------------------------------------------------------------------------------

    async def outage(self) -> None:
        """Take nodes down: usually as many as the data survives, or else one, a region, or all."""
        nodes, random = self.sound_nodes(), self._random
        region = f"region-{random.randrange(REGIONS)}"
        survived = random.sample(nodes, min(len(nodes), max(1, self._users.losses_survived - len(self.out | self.damaged))))
        chosen = random.choice(
            (survived, survived, survived[:1], [each for each in nodes if each.machine.region == region], nodes)
        )
        self.strike(chosen, await self._take_down(chosen))

    async def ledger_outage(self) -> None:
        ledger = self._world.ledger
        if ledger.is_up:
            bring_back = await self._take_down([ledger])
            self.disturb("the ledger is out", lambda: bring_back(ledger))

    async def _take_down(self, hosts: list[Host]) -> Callable[[Host], object]:
        world, how = self._world, self._random.choice(("killed", "killed", "stopped", "paused", "disconnected"))
        self._note(f"{_names(hosts)}: {how}")
        for host in hosts:
            assert host.daemon is not None
            if how == "disconnected":
                host.machine.is_connected = False
            elif how == "paused":
                host.daemon.process.pause()
            elif how == "killed":
                world.power_off(host)
        if how == "stopped":
            await asyncio.gather(*(host.daemon.stop() for host in hosts if host.daemon is not None))

        def bring_back(host: Host) -> None:
            world.network.reconnect(host.machine)
            world.start(host).process.resume()

        return bring_back

    async def ledger_restored(self) -> None:
        """Back up the ledger now and restore it later, once per run. Everybody then follows the recovery guide."""
        world = self._world
        ledger, snapshot, nodes = world.ledger, world.snapshot(world.ledger), len(world.nodes)
        self._note("the ledger is backed up")

        async def restore() -> None:
            await world.drain()
            await self.end()
            self._note("the ledger is restored from its backup")
            self.blame_all()
            world.restore_ledger(ledger, snapshot)
            self.rollbacks += 1
            await world.leap(HOUR_S)
            await world.start(ledger).started()
            await self.recover(nodes)

        self.later(restore)

    async def recover(self, known_nodes: int) -> None:
        """Follow the recovery guide. The ledger may have lost the nodes after the first `known_nodes`."""
        world = self._world
        await world.leap(ROLLBACK_NOTICED_S)
        await asyncio.sleep(ROLLBACK_REPORTED_S)
        for host in world.nodes[known_nodes:]:
            await world.pay(id_text(host.home.identity().public))
            await world.dds(host, "node join", "--yes")
        for user in self._users.all:
            user.promises.forget_dates(world.now_ms())
            user.promises.allow_erased_since(0)
            user.lose_records()
            user.give_up_unlisted()
            for home in user.homes:
                if user.root_options and self._random.random() < 1 / 2:  # otherwise only a hint reminds the user
                    await world.dds(home, "key protect", *user.root_options, "--name", KEY_NAME, "--yes")
                answer = await world.dds(home, "recover", *self._users.options("recover"), "--yes")
                if "insufficient balance" in answer.stderr or "nothing can be paid for" in answer.stderr:
                    await world.pay(user.account)  # the ledger has lost the transfer that refilled an empty account
                    answer = await world.dds(home, "recover", "--yes")
                if "recover --upload" in answer.stderr:
                    await world.dds(home, "recover", "--upload", "--yes")
                if world.scheduler.now_s > DAY_S:  # a term may then depend on an extension that the ledger has lost
                    await world.dds(home, "catalog check", "--repair", "--yes")

    async def home_offline(self) -> None:
        machine = self._users.pick()[1].machine
        machine.is_connected = False
        self._note(f"{machine.name} is disconnected")
        self._world.kernel.call_later(self._random.uniform(1, 40), self._world.network.reconnect, machine)

    async def resets(self) -> None:
        network = self._world.network
        network.reset_chance = RESET_CHANCE
        self.disturb("connections break at random", lambda: setattr(network, "reset_chance", 0.0))

    async def delays(self) -> None:
        """Add delays. Data must stay readable."""
        hosts = [each for each in (*self._world.nodes, self._world.ledger) if self._random.random() < 2 / 3]
        delay_s = self._random.choice(DELAYS_S)

        def delay(seconds: float) -> None:
            for host in hosts:
                host.machine.delay_s = seconds

        delay(delay_s)
        self._note(f"{_names(hosts)}: {delay_s} s further away")
        self.later(lambda: delay(0.0))

    async def wrong_clock(self) -> None:
        error_s = self._random.choice(CLOCK_ERRORS_S) * self._random.choice((-1, 1))
        is_home = self._random.random() < 1 / 2
        for host in [self._users.pick()[1]] if is_home else self.sound_nodes()[-1:]:
            host.machine.clock_error_s = error_s
            for promises in (user.promises for user in self._users.all if host in user.homes):
                promises.clock_error_ms = max(promises.clock_error_ms, int(abs(error_s) * 1000))
            self._note(f"{host.name}: its clock is off by {error_s:+.0f} s")
            self.strike([host], lambda host: setattr(host.machine, "clock_error_s", 0.0))

    async def lying_node(self) -> None:
        for host in self._any(self.sound_nodes()):
            host.machine.garbles = True
            self._note(f"{host.name} alters what it serves")
            self.strike([host], lambda host: setattr(host.machine, "garbles", False))

    async def full_node(self) -> None:
        world = self._world

        def restart(host: Host, capacity_bytes: int) -> None:
            world.power_off(host)
            file = host.home.node.config_file
            write_node_config(file, replace(load_node_config(file), capacity_bytes=capacity_bytes))
            world.start(host)

        for host in self._any(self.sound_nodes()):
            self._note(f"{host.name} is full")
            restart(host, FULL_ROOM_BYTES + sum(each.stat().st_size for each in host.home.node.store_dir.rglob("*")))
            self.strike([host], lambda host: restart(host, world.capacities.get(world.nodes.index(host), CAPACITY_BYTES)))

    # -- nodes' disks -------------------------------------------------------------------------------------------------------

    def to_damage(self) -> list[Host]:
        """Choose a node to damage, preferably near the users; or none."""
        nodes = self.sound_nodes()
        if len(self.damaged) >= max(1, self._users.losses_survived - 1):
            nodes = [each for each in nodes if each in self.damaged]
        chosen = nodes[:1] if self._random.random() < 1 / 2 else self._any(nodes)
        self.damage(chosen)
        return chosen

    def damage(self, hosts: list[Host]) -> None:
        self.damaged.update(hosts)
        self.blame(hosts)

    def _any(self, hosts: list[Host]) -> list[Host]:
        return self._random.sample(hosts, min(1, len(hosts)))

    async def node_restored(self) -> None:
        world = self._world
        for host in self.to_damage():
            self._note(f"{host.name}: a snapshot of its disk is taken")
            self.later(self._restoring(host, then=world.start))

    def _restoring(self, host: Host, then: Callable[[Host], object]) -> Undo:
        snapshot = self._world.snapshot(host)

        def restore() -> None:
            was_running = host.daemon is not None and host.daemon.is_alive
            self._note(f"{host.name} is restored from its snapshot")
            self._world.restore(host, snapshot)
            if was_running:
                then(host)

        return restore

    async def node_damaged(self) -> None:
        """Make a node lose a database, part of a file, or its entire store, and restart it."""
        world, random = self._world, self._random
        for host in self.to_damage():
            world.power_off(host)
            root, how = host.home.node.root, random.choice(("database", "database", "bit", "store"))
            if how == "database" and (databases := sorted(root.glob("*.sqlite"))):
                lost = random.choice([each for each in databases if each.stem in ("logs", "heads")] * 3 + databases)
                self._note(f"{host.name} loses {lost.name}")
                for each in root.glob(f"{lost.name}*"):
                    each.unlink()
            elif how == "bit" and (files := sorted([*root.rglob("*.frag"), *root.rglob("*.pack")])):
                if data := bytearray((file := random.choice(files)).read_bytes()):
                    self._note(f"{host.name}: a bit turns in {file.name}")
                    data[random.randrange(len(data))] ^= 1
                    file.write_bytes(data)
                if random.random() < 1 / 2:
                    await world.dds(host, "node fsck", "--repair")
            else:
                self._note(f"{host.name} loses its store")
                shutil.rmtree(host.home.node.store_dir)
                await world.dds(host, "node lost", random.choice(("--rebuild", "--report")))
            world.start(host)

    async def node_gone(self) -> None:
        for host in self.to_damage():
            self._note(f"{host.name} is gone for good")
            self._world.power_off(host)

    # -- users' machines ----------------------------------------------------------------------------------------------------

    async def kill_commands(self) -> None:
        self._note("commands are killed at random")
        self._users.kill_chance = 0.5
        self.later(lambda: setattr(self._users, "kill_chance", 0.0))

    async def home_restored(self) -> None:
        user, home = self._users.pick()
        user.lose_records()
        self._note(f"{home.name}: a snapshot of its disk is taken")
        self.later(self._restoring(home, then=self._world.start))

    async def home_lost(self) -> None:
        user, home = self._users.pick()
        self._note(f"{home.name} is lost with its disk")
        user.lose_records()
        self._world.power_off(home)
        new = await self._users.restore(user)
        self._world.power_off(home)  # an overlapping step may have started a server there
        user.homes = [each for each in user.homes if each is not home] + [new]

    async def server_reverted(self) -> None:
        """Revert a server to a snapshot. It continues at once, before it can notice anything."""
        await self._buckets.put()
        restore = self._buckets.save_memory()
        self._note("the S3 server's memory is saved")

        async def revert() -> None:
            if restore():
                self._note("the S3 server is put back to its saved memory")
                self._users.all[0].lose_records()
                await self._buckets.put()

        self.later(revert)


async def _finished(result: object) -> None:
    if isawaitable(result):
        await result


def _names(hosts: list[Host]) -> str:
    return ", ".join(host.name for host in hosts) or "nobody"
