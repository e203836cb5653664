"""Changes that the page makes only after a person has confirmed them. actions.py has the work itself.

    proposed -> running -> done | failed
        ^---------'  the price has risen or the effects differ: nothing has changed, and the person is asked again

An action runs twice. The first run stops where it asks for consent, and yields the proposal. The second goes on only if the
proposal still holds, so no lock is held while a person reads. A confirmed change goes on when its page is closed.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from dds.client.results import Progress
from dds.gateway.errors import Refusal
from dds.primitives.errors import DDSError
from dds.runtime.tasks import cancel_all

CHANGES_MAX: Final = 64  # changes remembered; the oldest idle one is evicted


@dataclass(frozen=True, slots=True)
class Proposal:
    """The cost and effects that the user is asked to confirm."""

    cost: int  # at most, in base units
    effects: list[str]  # the consent holds only while these stay the same
    details: list[str]  # amounts and dates, which drift


class _Unconfirmed(Exception):
    def __init__(self, proposal: Proposal) -> None:
        self.proposal = proposal


class Consent:
    """Lets an action ask for confirmation before it changes anything, and report progress."""

    def __init__(self, confirmed: Proposal | None, progress: Callable[[Progress], None]) -> None:
        self._confirmed, self.progress = confirmed, progress
        self.link = ""  # an action may set it, to have it shown with the outcome

    def require(self, proposal: Proposal) -> bool:
        """Abort the action unless the user has confirmed this proposal. Returns True, to serve as a client's `confirm`."""
        confirmed = self._confirmed
        if confirmed is None or proposal.cost > confirmed.cost or proposal.effects != confirmed.effects:
            raise _Unconfirmed(proposal)
        return True


Action = Callable[[Consent], Awaitable[list[str]]]  # returns sentences that describe what it did


class Change:
    """One change. The page shows its `status`."""

    def __init__(self, title: str, action: Action) -> None:
        self.id = secrets.token_hex(16)
        self.status: dict[str, object] = {}
        self.task: asyncio.Task[None] | None = None
        self._title, self._action, self._proposals = title, action, 0
        self._proposal: Proposal | None = None

    @property
    def is_running(self) -> bool:
        return self.status["state"] == "running"

    async def attempt(self) -> None:
        """Run the action once, and pass on its errors."""
        consent = Consent(self._proposal, self._report)
        try:
            lines = await self._action(consent)
        except _Unconfirmed as stopped:
            self._proposal, self._proposals = stopped.proposal, self._proposals + 1
            self._set("proposed", proposal=self._proposals, effects=self._proposal.effects, lines=self._proposal.details)
        else:
            self._set("done", lines=lines, link=consent.link)

    def confirm(self, proposal: int | None) -> None:
        """Start the change. `proposal`: the number of the proposal that the user saw. A repeated request never pays twice."""
        if self.status["state"] != "proposed" or proposal != self._proposals:
            raise Refusal(409, "this was already confirmed, or has changed", "reload the page to see its state")
        self._set("running")
        self.task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        try:
            await self.attempt()
        except DDSError as error:
            self._set("failed", error={"message": error.message, "hint": error.hint or "try again"})
        finally:
            if self.is_running:
                self._set("failed", error={"message": "the gateway failed", "hint": "see its log, then try again"})

    def _report(self, progress: Progress) -> None:
        self.status |= {"phase": progress.phase, "done": progress.done_bytes, "size": progress.total_bytes}

    def _set(self, state: str, **fields: object) -> None:
        self.status = {"id": self.id, "title": self._title, "state": state, **fields}


class Changes:
    def __init__(self) -> None:
        self._known: dict[str, Change] = {}  # oldest first

    async def propose(self, title: str, action: Action) -> Change:
        """Run the action until it asks for consent, and pass on its errors."""
        change = Change(title, action)
        await change.attempt()
        if len(self._known) >= CHANGES_MAX:
            idle = next((each for each in self._known.values() if not each.is_running), None)
            if idle is None:
                raise Refusal(429, f"{CHANGES_MAX} changes are already in progress", "wait until some have finished")
            self.forget(idle.id)
        self._known[change.id] = change
        return change

    def named(self, name: str) -> Change:
        if name not in self._known:
            raise Refusal(404, "the gateway no longer knows this change", "check the list, and start again if needed")
        return self._known[name]

    def confirmed(self) -> list[dict[str, object]]:
        """Return the confirmed changes that have not been dismissed, for a reopened page."""
        return [change.status for change in self._known.values() if change.task is not None]

    def forget(self, name: str) -> None:
        if self.named(name).is_running:
            raise Refusal(409, "this change is in progress and cannot be cancelled", "wait until it has finished")
        del self._known[name]

    async def close(self) -> None:
        await cancel_all([change.task for change in self._known.values() if change.task is not None])
