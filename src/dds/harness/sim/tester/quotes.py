"""Checks that no command takes more from its account, or spends more, than the quotes that it showed.

Commands overlap, so balances cannot tell who spent what. Each transaction is attributed to the process that sent it, with the
amounts of the ledger's events. The product's own limits are not consulted.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final

from dds.apps.cli.content import compact, put, renew, tier
from dds.client.stores.catalog.sync import CatalogSync
from dds.client.stores.posts.posts import Posts
from dds.client.write.storing import Storing
from dds.harness.sim.tester.world import Answer, Program, World
from dds.harness.sim.virtual.process import Process
from dds.ledger_client.client import LedgerClient, TxDone
from dds.node.origin.sending import Sending
from dds.primitives.errors import LedgerRefused

QUOTED: Final = ("put", "import", "publish", "s3 publish", "renew", "site renew", "recover", "tier move", "tier run", "compact")
COSTS: Final = ("rent", "fee", "fee-burned", "repair-reserve")
# Paid outside every quote, as docs/spec/quotes.md says.
SEPARATE: Final = ((CatalogSync, "_sync"), (Posts, "_store_all"), (Storing, "fund_renewals"))
HANDED_OVER: Final = ("put", "pack", "publish_pack")  # the daemon's sending, within the quotes of its home's puts

_payer: Final[ContextVar[str]] = ContextVar("payer", default="command")


@dataclass(slots=True)
class Bill:
    """In base units."""

    quoted: int = 0
    debited: int = 0  # from the account, less what was withdrawn again
    costs: Counter[str] = field(default_factory=Counter)
    met_empty_escrow: bool = False  # another program spent its deposit, which it may then replace

    def excess(self) -> str:
        if self.costs.total() > self.quoted:
            return f"spent {self.costs.total()}, and its quote was {self.quoted}"
        if self.debited > self.quoted and not self.met_empty_escrow:
            return f"took {self.debited} from the account, and its quote was {self.quoted}"
        return ""

    def add(self, outcomes: Sequence[TxDone | LedgerRefused]) -> None:
        for outcome in outcomes:
            if isinstance(outcome, LedgerRefused):
                self.met_empty_escrow |= outcome.refusal == "insufficient-escrow"
                continue
            for event in outcome.events:
                if event.name != "sent":  # `site revoke` empties the build key's account, which is not the home's
                    self.debited -= event.delta if event.delta < 0 or event.detail == "withdrawn from escrow" else 0
                self.costs[event.name] += event.amount if event.name in COSTS else 0


class Quotes:
    def __init__(self, world: World) -> None:
        self._world = world
        self._commands: dict[Process, Bill] = defaultdict(Bill)
        self._daemons: dict[str, Bill] = defaultdict(Bill)  # by machine
        for module, name in ((put, "quote_lines"), (renew, "quote_lines"), (compact, "_money"), (tier, "_upgrade_quote")):
            setattr(module, name, self._showing(getattr(module, name)))
        for owner, name in SEPARATE:
            setattr(owner, name, _paid_by("nobody", getattr(owner, name)))
        for name in HANDED_OVER:
            setattr(Sending, name, _paid_by("daemon", getattr(Sending, name)))
        setattr(LedgerClient, "submit_many", self._billing(LedgerClient.submit_many))  # noqa: B010 - mypy refuses the assignment
        world.on_answer.append(self._check)

    def _showing(self, show: Callable[[Any], object]) -> Callable[[Any], object]:
        def shown(offer: Any) -> object:
            process = self._world.scheduler.current
            self._commands[process].quoted += offer.total
            if self._world.words[process] & {"--ack"}:
                self._daemons[process.machine.name].quoted += offer.total
            return show(offer)

        return shown

    def _billing(self, submit_many: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        async def billed(*args: Any, **named: Any) -> Any:
            outcomes, process = await submit_many(*args, **named), self._world.scheduler.current
            if _payer.get() == "command" and process in self._world.words:
                self._commands[process].add(outcomes)
            elif _payer.get() == "daemon":
                (bill := self._daemons[process.machine.name]).add(outcomes)
                if excess := bill.excess():
                    self._world.history.fail(f"the daemon of {process.machine.name} {excess}")
            return outcomes

        return billed

    def _check(self, command: str, program: Program, answer: Answer) -> None:
        bill = self._commands.pop(program.process, Bill())
        if (command in QUOTED or bill.quoted) and not self._world.words[program.process] & {"--auto"}:
            self._world.history.counts["quotes checked"] += bill.quoted > 0
            if excess := bill.excess():
                self._world.history.fail(f"{program.process.name} {excess}")
        if command == "publish" and answer.ok:
            told = sum(answer.results[0]["stored"]["payment"][part] for part in ("rent", "fee", "reserve"))
            if told != bill.costs.total():
                self._world.history.fail(f"{program.process.name} reports a cost of {told}, and spent {bill.costs.total()}")


def _paid_by(payer: str, method: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
    async def paying(*args: Any, **named: Any) -> Any:
        token = _payer.set(payer)
        try:
            return await method(*args, **named)
        finally:
            _payer.reset(token)

    return paying
