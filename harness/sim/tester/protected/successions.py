"""`key protect`, and `key revoke` without a thief. Every promise stays, and only what the command names may return."""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from dds.runtime.dates import iso_text
from dds.runtime.time_parsing import parse_moment
from harness.sim.tester.buckets import Buckets
from harness.sim.tester.dates import listing_of
from harness.sim.tester.faults import SETTLING_S, Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.oracle import SLACK_MS
from harness.sim.tester.protected.hints import NO_STORAGE, TRIES_MAX, Hints
from harness.sim.tester.undoing import moment_of
from harness.sim.tester.users import KEY_NAME, Users, require
from harness.sim.tester.world import DAY_S, Answer, Host

KILL_CHANCE: Final = 0.3
KILL_TRIPS_MAX: Final = 400  # one-way trips between regions; a succession takes about as many
REPEAT_CHANCE: Final = 0.3  # that a finished revocation is run again
TIMES: Final = {"before the key existed": 3, "between two steps": 4, "just now": 1, "": 2}  # -> its weight; "": --unused
EARLIER_DAYS: Final = (1, 30, 400)  # before the run began
ERASED: Final = (None, True, False, False)
ROLLBACK: Final = re.compile(r"dds site rollback ([\w-]+(?: --to \w+)?)")
UNLISTED: Final = "paid data that no catalog has listed"
Attempt = Callable[[float | None], Awaitable[Answer]]  # is given when to kill it


@dataclass(frozen=True, slots=True)
class Revocation:
    since: str  # "": nobody else has used the key
    with_erased: bool | None  # None: as True

    def arguments(self) -> tuple[str, ...]:
        if not self.since:
            return ("--unused",)
        return "--since", self.since, "--renewal", "--no-erased" if self.with_erased is False else "--erased"


class Successions:
    def __init__(self, users: Users, faults: Faults, buckets: Buckets, hints: Hints) -> None:
        self._users = users
        self._world = users.world
        self._random = users.stream("successions")
        self._counts = users.world.history.counts
        self._faults = faults
        self._buckets = buckets
        self._hints = hints
        self._user = users.all[0]
        self._revoked = ""  # the account, while its revocation is under way
        self._moments_ms = [self._world.now_ms()]

    def note_moment(self) -> None:
        self._moments_ms.append(self._world.now_ms())

    async def protect(self) -> None:
        user = self._user
        home = self._random.choice(user.homes)
        before = await self._calm_listing(home)
        user.root_options = self._users.backup_options(user)
        await self._complete("key protect", lambda kill_s: self._hints.protect(home, kill_s))
        self._counts["protected runs"] += 1
        if before is not None:
            self._compare("key protect", before, await self._listing(home))

    async def revoke(self) -> None:
        user = self._user
        since = await self._draw_time()
        revocation = Revocation(since, self._random.choice(ERASED) if since else None)
        before = await self._calm_listing(self._random.choice(user.homes))
        told = await self._revoke(revocation)
        self._counts["revocations with --no-erased"] += revocation.with_erased is False
        for site in user.promises.sites.values():  # their build keys are revoked too
            self._users.builders.pop(site, None)
        home = await self._current_home()
        if since and self._random.random() < REPEAT_CHANCE:
            await self._repeat(home, revocation)
            home = await self._current_home()
        if since:
            if revocation.with_erased is not False:
                user.promises.allow_erased_since(parse_moment(since, self._world.now_ms()))
            user.promises.returned((await self._listing(home))["contents"])
            await self._follow_stores(home, told)
        for hint in dict.fromkeys(ROLLBACK.findall(told)):
            self._hints.count("site rollback")
            await self._until_done(partial(self._world.dds, home, "site rollback", *hint.split(), "--yes"))
        if before is not None:
            self._compare("key revoke", before, await self._listing(home), told)

    async def _draw_time(self) -> str:
        random = self._random
        (kind,) = random.choices(list(TIMES), list(TIMES.values()))
        self._counts[f"revocations since {kind}" if kind else "revocations with --unused"] += 1
        if kind == "just now":
            return await moment_of(self._world)
        if kind == "before the key existed":
            return iso_text(self._moments_ms[0] - int(random.choice(EARLIER_DAYS) * DAY_S * 1000))
        return kind and iso_text(random.choice(self._moments_ms))

    async def _revoke(self, revocation: Revocation) -> str:
        """Each attempt may run on another machine. Returns all that they have printed."""
        told = list[str]()

        async def attempt(kill_after_s: float | None) -> Answer:
            answer = await self._revoke_once(revocation, kill_after_s)
            told.append(json.dumps(answer.results) + answer.stderr)
            return answer

        released = frozenset(self._world.history.released)
        self._revoked = self._user.account
        await self._complete("key revoke", attempt)
        self._revoked = ""
        if revocation.since and UNLISTED in "".join(told):
            self._user.taken_back = released
        return "".join(told)

    async def _revoke_once(self, revocation: Revocation, kill_after_s: float | None) -> Answer:
        user = self._user
        world = self._world
        is_new = self._random.random() < 1 / 2
        home = world.new_host(f"{KEY_NAME}-{len(world.network.machines)}") if is_new else self._random.choice(user.homes)
        user.new_homes = [home]
        for _ in range(TRIES_MAX):
            answer = await world.dds(
                home, "key revoke", KEY_NAME, *revocation.arguments(), *user.root_options, "--yes", kill_after_s=kill_after_s
            )
            if not await self._hints.remove_obstacle(home, answer):
                break
        user.new_homes = []
        self._hints.stop_servers(home)
        if answer.ok and is_new and answer.results[0]["is_installed"]:
            self._counts["revocations on a new machine"] += 1
            user.homes.append(home)
        return answer

    async def _repeat(self, home: Host, revocation: Revocation) -> None:
        self._counts["revocations repeated after their end"] += 1
        account = self._user.account
        before = await self._calm_listing(home, is_calm=self._faults.is_quiet)
        on_new = self._counts["revocations on a new machine"]
        await self._revoke(revocation)
        is_second_loss = self._counts["revocations on a new machine"] > on_new  # if the new key has been used meanwhile
        if self._user.account != account and not (self._faults.rollbacks or is_second_loss):
            raise Violation("repeating a finished revocation has replaced the new key")
        if before is not None:
            listed_in = home if self._user.account == account else await self._current_home()
            self._compare("repeating key revoke", before, await self._listing(listed_in), "")

    async def _complete(self, command: str, attempt: Attempt) -> None:
        user = self._user
        user.is_changing_key = True
        answer = None
        if self._random.random() < KILL_CHANCE:
            answer = await attempt(self._random.uniform(0, KILL_TRIPS_MAX * self._world.network.distance_s))
            self._counts[f"{command}: killed and repeated"] += answer.status is None
        if answer is not None and not answer.ok:
            user.lose_records()  # of what the killed run had stored
        if answer is None or not answer.ok:
            answer = await self._until_done(lambda: attempt(None))
        result = answer.results[0]
        if result.get("cost", 0) > result.get("quote", 0):
            raise Violation(f"{command} cost {result['cost']}, and its quote was {result['quote']}")
        user.account = result["account"]
        user.is_changing_key = False

    async def _until_done(self, run: Callable[[], Awaitable[Answer]]) -> Answer:
        """A command may fail during a fault or while nothing can be stored, but not when it is repeated afterwards."""
        is_quiet = self._faults.is_quiet
        answer = await run()
        if not answer.ok and not is_quiet:
            self._user.lose_records()
            await self._end_faults()
            answer = await self._after_waiting(run)
        if not answer.ok and not await self._hints.can_store():
            await self._check_without_storage(answer)
            await self._hints.restore_storage()
            answer = await self._after_waiting(run)
        if not answer.ok:
            raise Violation(f"a change of keys fails although all faults are over: {answer.error or answer.stderr}")
        return answer

    async def _after_waiting(self, run: Callable[[], Awaitable[Answer]]) -> Answer:
        self._hints.has_waited = True
        answer = await run()
        self._hints.has_waited = False
        return answer

    async def _check_without_storage(self, answer: Answer) -> None:
        """The command must name the cause, and a revocation must have frozen the key all the same."""
        self._counts["changes of keys while nothing can be stored"] += 1
        if not NO_STORAGE.search(answer.error):
            raise Violation(f"nothing can be stored, and a change of keys gives another reason: {answer.error}")
        if self._revoked:
            shown = require(await self._world.dds(self._user.homes[0], "key status")).results[0]
            if not any(each["is_revoked"] for each in shown["keys"] if each["account"] == self._revoked):
                raise Violation("nothing can be stored, and a revocation has left the key working")

    async def _end_faults(self) -> None:
        await self._faults.end()
        await self._world.leap(SETTLING_S + 1)

    async def _current_home(self) -> Host:
        """A home with the root keeps it when it revokes a key."""
        user = self._user
        if len(user.outdated_homes()) == len(user.homes):
            await self._end_faults()
        return next(each for each in reversed(user.homes) if each not in user.outdated_homes())

    async def _follow_stores(self, home: Host, told: str) -> None:
        """What was deleted may be back, and a bucket's later writes may be in a bucket that the command has named."""
        for owns in self._user.promises.uploads.owners.values():
            if not any(owns.allowed()):
                owns.doubt(True)
        if await self._buckets.follow_revocation(home, told):
            await self._end_faults()
            if problem := await self._buckets.follow_revocation(home, told):
                raise Violation(problem)

    # -- listings -----------------------------------------------------------------------------------------------------------

    async def _calm_listing(self, home: Host, *, is_calm: bool = False) -> Any:
        """None unless it is certain to be current."""
        user = self._user
        if not (is_calm or self._users.calm()) or not await self._users.synchronize(user, home):
            return None
        return await self._listing(home)

    async def _listing(self, home: Host) -> Any:
        return (await self._until_done(lambda: self._world.dds(home, "list"))).results[0]

    def _compare(self, command: str, before: Any, after: Any, told: str = "") -> None:
        self._counts["listings compared across a change of keys"] += 1
        if harm := next(self._harms(before, after, told), ""):
            raise Violation(f"{command} {harm}")

    def _harms(self, before: Any, after: Any, told: str) -> Iterator[str]:
        promises = self._user.promises
        first, second = (listing_of(each, promises, self._world.now_ms()) for each in (before, after))
        for name, old in first.names.items():
            new = second.names.get(name)
            if new is None:
                yield f"has dropped {name} from the list"
            elif new.paid_ms + SLACK_MS < old.paid_ms:
                yield f"has shortened {name} by {(old.paid_ms - new.paid_ms) / 1000 / DAY_S:.1f} days"
            elif old.kept_term and not new.kept_term:
                yield f"has ended the renewal of {name}"
        if (second.budget or 0) < (first.budget or 0):
            yield f"has lowered the renewal budget from {first.budget} to {second.budget}"
        added = {each.content for each in second.rows} - {each.content for each in first.rows}
        for each in promises.objects.values():
            if each.content in added and each.content not in told and each.only_listed_in is None and each.was_removed:
                yield f"has brought back {each.name} ({each.content}) without a word"
