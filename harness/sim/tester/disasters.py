"""Faults that end a run, because they leave too little of the network to go on."""

from __future__ import annotations

import asyncio
from typing import Final

from dds.ledger.danger import needed_shape
from dds.ledger.params import Params
from dds.ledger.records import Holding
from dds.protocol.references import STORE_ENDING
from dds.protocol.store_logs import DEFAULT_STORE
from dds.protocol.uploads import STORE_NAME
from harness.sim.tester.faults import Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.invariants import Invariants
from harness.sim.tester.oracle import instant
from harness.sim.tester.reading import Reading
from harness.sim.tester.users import Users
from harness.sim.tester.world import HOUR_S, WITNESSES, Host

REPAIR_HOURS: Final = (4, Params().down_epochs + 1, Params().repair_turn_epochs)  # a loss is noticed, is due, is tried again
ROUND_S: Final = 30.0  # for a node's pings, its repairs, and the copying of rooms
CLAIM_EPOCHS: Final = 7  # until dead holders have missed three audits, and the claims are in
OBJECTS_MAX: Final = 16  # more take too long to examine
BEYOND_PARITY: Final = 2  # losses


class Disasters:
    """Both need a network on which nothing is broken."""

    def __init__(self, users: Users, faults: Faults, reading: Reading, invariants: Invariants) -> None:
        self._users, self._faults, self._reading, self._invariants = users, faults, reading, invariants
        self._world, self._note = users.world, users.world.history.note

    async def stated_losses(self) -> None:
        """Destroy as many nodes at once as `dds stat` says that all of a user's objects survive."""
        user = self._users.pick()[0]
        home, world = user.homes[-1], self._world
        rows = [row for each in (await world.dds(home, "list")).results for row in each["contents"]]
        contents = {*(row["content"] for row in rows), *(each.content for each in user.promises.due(world.now_ms(), instant()))}
        stores = {DEFAULT_STORE: user.promises.bucket, STORE_NAME: user.promises.uploads}
        logs = {name + STORE_ENDING for name, each in stores.items() if each.until_ms}
        if len(contents) > OBJECTS_MAX or logs - {row["name"] for row in rows}:  # nothing is stated for an unlisted store
            return
        stated = [
            each["links_losses_survived"]
            for content in sorted(contents)
            for each in (await world.dds(home, "stat", content)).results
        ]
        if stated and min(stated) > 0:
            for host in self._users.random.sample(self._world.nodes, min(stated)):
                self._destroy(host)
            await self._reading.check(user, must_succeed=True)
            self._world.history.counts["stated losses survived"] += 1

    async def blackout(self) -> None:
        """While the ledger is dead, more nodes die one by one than the data survives at once. Then the ledger returns."""
        world, shapes = self._world, list(map(needed_shape, self._invariants.segments()))
        if not shapes or self._faults.has_changed:  # an exiting node takes no shares
            return
        count = min(min(n - k for k, n in shapes) + BEYOND_PARITY, len(world.nodes) - max(k for k, _ in shapes) - 1)
        victims = world.nodes[:0:-1]  # the witnesses last, and never the node that new homes ask first
        if len(world.nodes) - count < WITNESSES:  # they cannot all be spared, so one segment's holders go first
            widest = max(self._invariants.segments(), key=lambda each: (needed_shape(each), not each.room))
            holders = {self._invariants.host(each.node) for each in widest.assignments if each.state == Holding.ACTIVE}
            victims.sort(key=lambda each: each not in holders)
        del victims[count:]
        await self.stop_ledger()
        for host in victims:
            await self.lose(host)
        for user in self._users.all:
            await self._reading.check(user, must_succeed=True)
        await world.start(world.ledger).started()
        world.history.counts["blackouts survived"] += 1
        if len(world.nodes) - len(victims) >= WITNESSES:
            await world.pass_epochs(CLAIM_EPOCHS)
            self.require_registered()

    async def stop_ledger(self) -> None:
        await asyncio.sleep(2 * ROUND_S)  # every node has a copy from then on
        self._note("the ledger's host dies, and all users' machines are off")
        for host in (self._world.ledger, *(home for user in self._users.all for home in user.homes)):
            self._world.power_off(host)
        self._faults.blame_all()

    async def lose(self, host: Host) -> None:
        """Destroy a node, and give the others the time for their repairs."""
        self._destroy(host)
        for hours in REPAIR_HOURS:
            await self._world.leap(hours * HOUR_S)
            await asyncio.sleep(ROUND_S)

    def require_registered(self) -> None:
        """The ledger's own holders of each segment must suffice to read it again."""
        for segment in self._invariants.segments():
            held = sum(each.state == Holding.ACTIVE and self._invariants.host(each.node).is_up for each in segment.assignments)
            if held < needed_shape(segment)[0]:
                raise Violation(f"after the ledger's return, only {held} living nodes are paid for a segment")

    def _destroy(self, host: Host) -> None:
        self._note(f"{host.name} is gone for good")
        self._faults.damaged.add(host)
        self._faults.blame_all()
        self._world.power_off(host)
