"""Nodes move into one subnet. Witnesses must notice, `stat` must count it, and repair moves fragments out while users go on."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import replace
from typing import Final

from dds.primitives.ids import id_text
from dds.protocol.locating import PERIOD_EPOCHS
from dds.storage.homes.home import load_node_config, write_node_config
from dds.storage.homes.keyfile import load_key
from harness.sim.tester.changes import EXIT_S
from harness.sim.tester.faults import Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.users import Users
from harness.sim.tester.world import HOUR_S, PORT, Host

RACK: Final = "198.18.0"  # below all other addresses, so it counts although a bootstrap node still answers at its old one
RACK_LABEL: Final = f"{RACK}.0-24"
PARITY: Final = 2
ANNOUNCED_S: Final = 30.0  # until peers know a new address
NOTICED_EPOCHS: Final = 3  # the next epoch's committee dials, and the one after it counts the subnets


class Subnets:
    def __init__(self, users: Users, faults: Faults) -> None:
        self._users, self._faults, self._world, self._random = users, faults, users.world, users.random

    async def crowd(self) -> None:
        world, is_calm = self._world, not self._faults.ever_struck
        file = self._users.write({"": self._random.randbytes(100_000)}, "file")
        put = await world.dds(world.founder, "put", file, "--class", "custom", "-k", 2, "-m", PARITY, "--yes")
        await world.pass_epochs(self._random.choice((0, 2)))  # so that some move before they are first observed
        moved = self._random.sample(world.nodes, self._random.randint(2, max(2, len(world.nodes) // 2)))
        world.history.note(f"{', '.join(host.name for host in moved)}: now in subnet {RACK_LABEL}")
        ids = {self.move(host) for host in moved}
        await asyncio.sleep(ANNOUNCED_S)
        await world.pass_epochs(NOTICED_EPOCHS)
        if put.ok:
            content = put.results[0]["content"]
            await self._check(content, ids, is_calm=is_calm)
            await world.dds(world.founder, "repair", content)
            await self._check(content, ids, is_calm=is_calm, is_repaired=True)
        self._faults.later(self._let_nodes_spread)

    def move(self, host: Host) -> str:
        """Give the machine a second address, and advertise only that one. Returns the node's id."""
        ip, files = f"{RACK}.{self._world.nodes.index(host) + 1}", host.home.node
        self._world.network.machines[ip] = host.machine
        write_node_config(files.config_file, replace(load_node_config(files.config_file), advertised=(f"{ip}:{PORT}",)))
        return id_text(load_key(files.key_file).public)

    async def _check(self, content: str, moved: set[str], *, is_calm: bool, is_repaired: bool = False) -> None:
        answer = await self._world.dds(self._world.founder, "stat", content)
        if not (answer.ok and is_calm and answer.results[0]["subnets_observed"]):
            return
        self._world.history.counts["locations checked"] += 1
        for holder in (holders := [each for segment in answer.results[0]["segments"] for each in segment["holders"]]):
            if holder["subnet"] == "not observed" and any(each.machine.delay_s for each in self._world.nodes):
                return  # between two delayed machines, a witness's dial can time out
            if (holder["node"] in moved) != (holder["subnet"] == RACK_LABEL):
                raise Violation(f"stat counts node {holder['node'][:8]} in subnet {holder['subnet']}, where it is not")
        may_move = max(Counter(each["operator"] for each in holders).values()) < PARITY  # an operator's limit comes first
        if is_repaired and may_move and answer.results[0]["is_crowded"]:
            raise Violation("a repair leaves fragments in one subnet, although others have room")

    async def _let_nodes_spread(self) -> None:
        world = self._world
        await world.drain()
        world.history.note("a day passes")
        await world.leap(PERIOD_EPOCHS * HOUR_S)
        await world.pass_epochs(1)
        await asyncio.sleep(EXIT_S)
