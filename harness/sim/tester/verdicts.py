"""Holds `dds status` to its word: whenever it says safe, a new home gets everything, also after the losses that it states."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

from harness.sim.tester.faults import Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.reading import PAUSES_S, Reading
from harness.sim.tester.users import User, Users
from harness.sim.tester.world import Host

VERDICT: Final = "verdict"
PUT_BYTES: Final = 70_000
POLL_S: Final = 0.01  # shorter than an update of the catalog


async def check_verdict(users: Users, faults: Faults, reading: Reading) -> None:
    """Ends a run, because it destroys nodes. It meets whatever the run's faults have left, and adds some."""
    world, random = users.world, users.stream(VERDICT)
    user = random.choice(users.all)
    home = random.choice(user.homes)

    def destroy(count: int) -> None:
        running = [each for each in world.nodes if each.is_up]
        for host in random.sample(running, min(count, len(running))):
            world.history.note(f"{host.name} is gone for good")
            faults.damaged.add(host)
            faults.blame_all()
            world.power_off(host)

    if random.random() < 1 / 2:
        await _cut_power_after_a_put(users, home, random)
    destroy(random.choice((0, 0, 1)))
    if (losses := await _stated_losses(users, home)) is None:
        await world.dds(home, "catalog sync")  # a frequent next step
        if (losses := await _stated_losses(users, home)) is None:
            return
    listed = await _listed(users, home)
    destroy(losses)
    await _require_everything(users, reading, user, listed)
    world.history.counts["safe verdicts that held"] += 1


async def _cut_power_after_a_put(users: Users, home: Host, random: Random) -> None:
    """As soon as it has printed its result."""
    source = users.write({"": random.randbytes(PUT_BYTES)}, "last")
    program = users.world.launch(home, "put", source, "--private", "--yes")
    while program.is_alive and not program.process.stdout.getvalue():  # noqa: ASYNC110 - its output has no event
        await asyncio.sleep(POLL_S)
    users.world.power_off(home)


async def _stated_losses(users: Users, home: Host) -> int | None:
    """None unless it says safe."""
    results = (await users.world.dds(home, "status")).results
    data = results[0]["data"] if results else None
    users.world.history.note(f"  {data and data['text']}")
    return int(data["losses_survived"]) if data and data["state"] == "safe" else None


async def _listed(users: Users, home: Host) -> set[str]:
    results = (await users.world.dds(home, "list", "--no-health")).results
    return {row["content"] for each in results for row in each["contents"]}


async def _require_everything(users: Users, reading: Reading, user: User, listed: set[str]) -> None:
    new = await users.restore(user)
    for pause_s in PAUSES_S:
        if missing := listed - await _listed(users, new):
            problem = f"{min(missing)} is not listed"
        elif not (problem := await reading.problem_with(user, new, listed)):
            return
        await asyncio.sleep(pause_s)
    raise Violation(f"status said safe, but on a new machine {problem}")
