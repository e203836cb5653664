"""Work that takes weeks at real sizes: put jobs of a changing folder, and the rebuild of a node's disk.

Both need a network in which every node runs, and are the last thing in a run.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from typing import Final

from dds.node.repair import own_losses, rebuild_notice
from dds.primitives.ids import id_text
from dds.primitives.units import KIB
from dds.storage.trees.source import compute_cid
from dds.storage.trees.source_types import SourceOptions
from harness.sim.tester.faults import SETTLING_S, Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.invariants import Invariants
from harness.sim.tester.users import Users, require
from harness.sim.tester.world import Host, World
from harness.sim.virtual.system import patch

PUT_JOBS: Final = "put_jobs"  # as a story; it needs small segments
LONG_REBUILD: Final = "long_rebuild"
LONG_WORK: Final = (PUT_JOBS, LONG_REBUILD)
VERSIONS: Final = 4
FILES: Final = 3  # that each version changes
FILE_BYTES: Final = 900 * KIB
POLL_S: Final = 0.01
KEY_CHOICES: Final = ("--private", "--private", "--keep-key", "--keep-key", "--new-key")
METADATA: Final = ("--preserve-mode", "--preserve-mtime")
ERASE_CHANCE: Final = 0.25
CRAWL_BYTES_PER_S: Final = 20_000
DECLARED_AFTER_S: Final = 1.0  # stands for five minutes
REBUILD_S_MAX: Final = 600


class Folder:
    """Its versions must read back, and share a key exactly where their owner has chosen that."""

    def __init__(self, users: Users, home: Host) -> None:
        self._users = users
        self._world = users.world
        self._home = home
        self._random = users.stream(home.name)
        self._path = users.write({"same": self._random.randbytes(FILE_BYTES)}, "folder")
        self._keeps = False
        self._seen_keys = set[str]()
        self._erased_keys = set[str]()
        self._listed_keys = list[str]()  # the newest last
        self._kept_key = ""

    async def next_version(self) -> None:
        random = self._random
        choice = random.choice(KEY_CHOICES)
        words = choice, *(each for each in METADATA if random.random() < 1 / 2)
        for number in range(FILES):
            self._change(number)
        if random.random() < 2 / 3:
            await self._interrupt(words)
        result = require(await self._world.dds(self._home, "put", self._path, *words, "--yes")).results[0]
        key = result["link"].partition("#")[2]
        self._check_key(key, choice)
        out = self._users.write({}, "read")
        require(await self._world.dds(self._home, "get", result["link"], "--out", out, "--yes"))
        kept = SourceOptions(preserve_mode=METADATA[0] in words, preserve_mtime=METADATA[1] in words)
        if compute_cid(out, kept) != compute_cid(self._path, kept):
            raise Violation(f"a folder that was put with {' '.join(words)} reads back differently")
        if random.random() < ERASE_CHANCE:
            require(await self._world.dds(self._home, "rm", result["content"], "--erase", "--yes"))
            self._erased_keys.add(key)
        else:
            self._listed_keys.append(key)

    def _change(self, number: int) -> None:
        path = self._path / str(number)
        path.write_bytes(self._random.randbytes(FILE_BYTES))
        path.chmod(self._random.choice((0o600, 0o644, 0o755)))
        for each in path, self._path, self._path / "same":  # real dates would not replay
            os.utime(each, (0, self._random.randrange(1, 10**9)))

    async def _interrupt(self, words: tuple[str, ...]) -> None:
        """Kill the put when it has paid for a segment. Then change the folder, or abandon the job."""
        world = self._world
        paid = len(world.history.payers)
        put = world.launch(self._home, "put", self._path, *words, "--yes")
        while put.is_alive and not any(self._home.name in each for each in [*world.history.payers.values()][paid:]):
            await asyncio.wait([put.exited], timeout=POLL_S)
        await world.finish(put, 0)
        if not require(await world.dds(self._home, "job list")).results[0]["jobs"]:
            return
        if self._random.random() < 1 / 2:
            self._change(self._random.randrange(FILES))
            return
        require(await world.dds(self._home, "job abandon", self._path, "--yes"))
        if require(await world.dds(self._home, "job list")).results[0]["jobs"]:
            raise Violation("an abandoned put is still listed")
        listed = require(await world.dds(self._home, "list")).results[0]["contents"]
        if any(each["term"] != "paid" for each in listed):
            raise Violation(f"abandoning a put has ended the term of an earlier version: {listed}")

    def _check_key(self, key: str, choice: str) -> None:
        self._keeps = self._keeps if choice == "--private" else choice == "--keep-key"
        shared = self._kept_key or next(reversed(self._listed_keys), "")
        if self._keeps and shared and shared not in self._erased_keys:
            if key != shared:
                raise Violation("a version has not kept its folder's key")
        elif key in self._seen_keys:
            raise Violation("an earlier link opens a version, against its owner's choice")
        self._seen_keys.add(key)
        self._kept_key = key if self._keeps else ""


async def put_jobs(users: Users) -> None:
    if (home := await _newcomer(users)) is not None:
        folder = Folder(users, home)
        for _ in range(VERSIONS):
            await folder.next_version()


async def long_rebuild(users: Users, faults: Faults, ledger: Invariants) -> None:
    """A node must declare a slow rebuild, end the declaration when it is done, and not be fined."""
    world = users.world
    if await _newcomer(users) is None:
        return
    await world.pass_epochs(2)  # the ledger lists a node's shares from the next epoch on
    random = users.stream(LONG_REBUILD)
    holders = {host: node for host, node in ledger.open_hosts().items() if node.promised_bytes >= FILE_BYTES // 16}
    if not holders:
        return
    host = random.choice([*holders])
    patch(own_losses, FEW=0)
    patch(rebuild_notice, CHECK_EVERY_S=DECLARED_AFTER_S)
    first = len(ledger.events)

    def count(name: str) -> int:
        return sum(each.name == name and each.node == holders[host].number for each in ledger.events[first:])

    async def declarations(wanted: int, what: str) -> None:
        for _ in range(REBUILD_S_MAX):
            if count("absence") >= wanted:
                return
            await asyncio.sleep(1)
        raise Violation(f"{host.name} has not declared {what}")

    world.history.note(f"{host.name} loses its disk, and rebuilds it slowly")
    faults.damage([host])
    world.power_off(host)
    shutil.rmtree(host.home.node.store_dir.resolve())
    require(await world.dds(host, "node lost", "--rebuild"))
    _limit_uplinks(world, CRAWL_BYTES_PER_S)
    await world.start(host).started()
    await declarations(1, "its rebuild")
    if random.random() < 1 / 2:
        world.power_off(host)
        await world.start(host).started()
    _limit_uplinks(world, 0)
    await declarations(2, "the end of its rebuild")
    await world.pass_epochs(1)
    if count("slash"):
        raise Violation(f"{host.name} is fined for a rebuild that it has declared")
    world.history.counts["rebuilds declared"] += 1


def _limit_uplinks(world: World, bytes_per_s: int) -> None:
    for host in world.nodes:
        host.machine.up_bytes_per_s = bytes_per_s


async def _newcomer(users: Users) -> Host | None:
    """A funded home that has stored a file; None if earlier steps have left too few nodes for that."""
    world = users.world
    await world.leap(SETTLING_S)
    home = world.new_host(f"laptop-{len(world.network.machines)}")
    world.connect(home)
    require(await world.pay(id_text(home.home.identity().public)))
    probe = users.write({"": users.stream("probe").randbytes(FILE_BYTES)}, "probe")
    return home if (await world.dds(home, "put", probe, "--yes")).ok else None
