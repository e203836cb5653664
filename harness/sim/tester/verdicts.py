"""Holds `dds status` to its word: whenever it says safe, a new home gets everything, also after the losses that it states."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Collection, Iterator
from typing import Final

from harness.sim.tester.faults import Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.oracle import instant
from harness.sim.tester.reading import PAUSES_S
from harness.sim.tester.users import User, Users
from harness.sim.tester.world import Host

CALLS_MAX: Final = 3  # between the steps of one run; a safe verdict costs as much as two steps
PUT_BYTES: Final = 70_000
POLL_S: Final = 0.01  # shorter than an update of the catalog


class Verdicts:
    """It leaves the run's generator where it is."""

    def __init__(self, users: Users, faults: Faults) -> None:
        self._users = users
        self._world = users.world
        self._random = users.stream("verdict")
        self._faults = faults
        self._calls_left = CALLS_MAX
        self.is_due = False  # a fault has begun since the last call

    async def after_fault(self) -> None:
        """Call while no step is under way. The faults stay as they are until the new home has finished."""
        if not (self.is_due and self._calls_left):
            return
        self.is_due = False
        self._calls_left -= 1
        user, home = self._pick()
        if await self._stated_losses(home) is not None:
            await self._require_everything(user, home, "after faults" if self._faults.is_over else "during faults")

    async def at_end(self) -> None:
        """It destroys nodes. It meets whatever the run's faults have left, and adds some."""
        user, home = self._pick()
        if self._random.random() < 1 / 2:
            await self._cut_power_after_a_put(home)
        self._destroy(self._random.choice((0, 0, 1)))
        if (losses := await self._stated_losses(home)) is None:
            await self._world.dds(home, "catalog sync")  # a frequent next step
            if (losses := await self._stated_losses(home)) is None:
                return
        self._destroy(losses)
        await self._require_everything(user, home, "after the stated losses")

    def _pick(self) -> tuple[User, Host]:
        """Mostly somebody with a key backup, since nobody else may be told safe."""
        users = self._users.all
        (user,) = self._random.choices(users, [4 if each.is_backed_up else 1 for each in users])
        return user, self._random.choice([each for each in user.homes if each not in user.outdated_homes()] or user.homes)

    def _destroy(self, count: int) -> None:
        running = [each for each in self._world.nodes if each.is_up]
        for host in self._random.sample(running, min(count, len(running))):
            self._world.history.note(f"{host.name} is gone for good")
            self._faults.damaged.add(host)
            self._faults.blame_all()
            self._world.power_off(host)

    async def _cut_power_after_a_put(self, home: Host) -> None:
        """As soon as it has printed its result."""
        source = self._users.write({"": self._random.randbytes(PUT_BYTES)}, "last")
        program = self._world.launch(home, "put", source, "--private", "--yes")
        while program.is_alive and not program.process.stdout.getvalue():  # noqa: ASYNC110 - its output has no event
            await asyncio.sleep(POLL_S)
        self._world.power_off(home)

    async def _stated_losses(self, home: Host) -> int | None:
        """None unless it says safe."""
        history = self._world.history
        results = (await self._world.dds(home, "status")).results
        data = (results[0]["data"] if results else None) or {"state": "nothing", "text": "It says nothing of the data."}
        history.note(f"  {data['text']}")
        for check in (each for result in results for each in result["checks"] if each["grade"] == "fail"):
            history.note(f"    {check['name']}: {check['found']}")
        history.counts[f"verdicts: {data['state']}"] += 1
        return int(data["losses_survived"] or 0) if data["state"] == "safe" else None

    async def _require_everything(self, user: User, home: Host, when: str) -> None:
        for pause_s in (*PAUSES_S, None):
            if not (problem := await self._problem(user, home)):
                break
            if pause_s is None:
                raise Violation(f"status said safe {when}, but on a new machine {problem}")
            self._world.history.note(f"  {problem}")
            await asyncio.sleep(pause_s)
        self._world.history.counts[f"safe verdicts that held {when}"] += 1

    async def _problem(self, user: User, home: Host) -> str:
        """`get --all` starts no server, which would take a store from the one that the run uses."""
        began = instant()
        listed = await self._listed(home)
        new = await self._users.restore(user, self._random)
        if (restored := await self._listed(new)) is None:
            return "nothing can be listed"
        if missing := (listed or set()) - restored:
            return f"{min(missing)} is not listed"
        out = self._users.write({}, "everything")
        answer = await self._world.dds(new, "get", "--all", "--all-versions", "--out", out, "--yes")
        found = {each.read_bytes() for each in out.rglob("*") if each.is_file()}
        shutil.rmtree(out, ignore_errors=True)
        if not answer.ok:
            return f"get --all fails: {answer.error or [each['missing'] for each in answer.results]}"
        lacking = (
            f"get --all lacks {name}"
            for name, states in self._promised(user, home, began)
            if not any(map(found.issuperset, states))
        )
        return next(lacking, "")

    async def _listed(self, home: Host) -> set[str] | None:
        answer = await self._world.dds(home, "list", "--no-health")
        return {row["content"] for row in answer.results[0]["contents"]} if answer.ok else None

    def _promised(self, user: User, home: Host, began: float) -> Iterator[tuple[str, list[Collection[bytes]]]]:
        """Yield each name with the files of each state that it may have."""
        promises, now_ms = user.promises, self._world.now_ms()
        for stored in promises.due(now_ms, began):
            has_foreign_key = stored.is_adopted and stored.link != stored.content
            if stored.only_listed_in in (None, home.disk) and not has_foreign_key:
                yield f"{stored.name} ({stored.content})", [stored.files.values()]
        for site in promises.sites.values():
            if site.address and site.is_promised(now_ms):
                yield f"the site {site.name}", [(files or {}).values() for files in site.shows.allowed(began)]
        for tree in promises.due_trees(now_ms):
            yield f"an edit of {tree.name}", [[each.mark.encode() for each in tree.edits if each.ended < began]]
        for key, body in promises.bucket.keys.items() if promises.bucket.is_promised(now_ms) else ():
            yield f"the bucket's key {key}", [[] if data is None else [data] for data in body.allowed(began)]
        for (_, digest), owns in promises.uploads.owners.items() if promises.uploads.is_promised(now_ms) else ():
            if all(owns.allowed(began)):
                yield f"the upload {digest}", [[promises.uploads.blobs[digest]]]
