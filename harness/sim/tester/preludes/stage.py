"""What all preludes share. Nothing is broken when one begins, so each can demand an exact outcome."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from dds.ledger_client.client import LedgerClient
from dds.primitives.ids import id_text
from dds.primitives.keys import SigningKey
from dds.storage.homes.keyfile import load_key
from harness.sim.tester.buckets import Buckets
from harness.sim.tester.errands import Errands
from harness.sim.tester.faults import SETTLING_S, Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.invariants import Invariants
from harness.sim.tester.oracle import Files, Object
from harness.sim.tester.reading import Reading
from harness.sim.tester.uploads import Uploads
from harness.sim.tester.users import LARGE_BYTES, User, Users, require
from harness.sim.tester.world import Answer, Host
from harness.sim.virtual.system import patch

YEAR: Final = ("--term", "1y")


class Stage(Errands):
    def __init__(
        self, users: Users, faults: Faults, ledger: Invariants, reading: Reading, buckets: Buckets, uploads: Uploads
    ) -> None:
        super().__init__(users, faults)
        self._ledger = ledger
        self._reading = reading
        self._buckets = buckets
        self._uploads = uploads
        self._note = users.world.history.note

    async def dds(self, host: Host, command: str, *words: object) -> Any:
        """Return the first result of a command that must succeed."""
        return next(iter(require(await self._world.dds(host, command, *words)).results), None)

    def _file(self, size: int = LARGE_BYTES[1]) -> Files:
        return {"": self._random.randbytes(size - self._random.randrange(size // 10))}

    async def _store(self, user: User, files: Files, *options: object) -> Object:
        stored = await self._put(user, user.homes[0], files, *options)
        expect(bool(stored.content), "a put fails on a healthy network")
        return stored

    def _narrow(self, k: int = 1) -> tuple[object, ...]:
        return "--class", "custom", "-k", k, "-m", 2

    async def _renew(self, home: Host, stored: Object, term: str = "1y") -> Answer:
        answer = await self._world.dds(home, "renew", stored.content, "--term", term, "--yes")
        for row in (row for each in answer.results for row in each["contents"]):
            if row["content"] == stored.content and not row["problem"]:
                stored.extend(row["after_ms"])
                stored.is_stored.begin(True).acknowledge()
        return answer

    async def _balance(self, home: Host) -> int:
        return int((await self.dds(home, "wallet show"))["balance"])

    async def _holders(self, stored: Object) -> list[Host]:
        """Those that `dds stat` names, newest first: witnesses come last."""
        shown = await self._world.dds(self._world.founder, "stat", stored.content)
        ids = {each["node"] for result in shown.results for segment in result["segments"] for each in segment["holders"]}
        return [each for each in reversed(self._world.nodes) if id_text(load_key(each.home.node.key_file).public) in ids]

    async def _require_whole(self, stored: Object) -> None:
        for each in (await self.dds(self._world.founder, "stat", stored.content))["segments"]:
            expect(each["live"] == each["n"], f"{stored.name} has {each['live']} of {each['n']} fragments")

    async def _start(self, *hosts: Host) -> None:
        for host in hosts:
            self._world.start(host)
        await self._world.all_started()
        await self._world.leap(SETTLING_S)

    async def _script(self, host: Host, work: Coroutine[Any, Any, None]) -> None:
        program = self._world.embed(host, f"{host.name}: script")
        await program.call(work)
        program.process.end()

    def _moved(self, *names: str) -> int:
        """The money in the ledger's events of these names."""
        return sum(each.amount or abs(each.delta) for each in self._ledger.events if each.name in names)

    @contextmanager
    def _overtaking(self, kinds: tuple[type, ...], action: Callable[[], Awaitable[object]]) -> Iterator[None]:
        """Hold back the first transaction of these kinds, as a slow link might, until `action` is done."""
        submit_many = LedgerClient.submit_many
        waiting = [action]

        async def act(action: Callable[[], Awaitable[object]]) -> None:
            with self._world.stepping():
                await action()

        async def late(ledger: LedgerClient, key: SigningKey, bodies: Sequence[Any], **named: Any) -> Any:
            if waiting and any(isinstance(each, kinds) for each in bodies):
                task = self._world.kernel.create_task(act(waiting.pop()))
                self._world.steps.append(task)
                await asyncio.wait([task])
            return await submit_many(ledger, key, bodies, **named)

        patch(LedgerClient, submit_many=late)
        yield
        patch(LedgerClient, submit_many=submit_many)


def expect(holds: bool, otherwise: str) -> None:
    if not holds:
        raise Violation(otherwise)
