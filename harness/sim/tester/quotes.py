"""Checks that no command takes more from its account, or spends more, than the quotes that it showed.

Commands overlap, so balances cannot tell who spent what. Each transaction is attributed to the process that sent it, with the
amounts of the ledger's events. The product's own limits are not consulted.

Two payments come later than their quote: a daemon sends within the quotes of its home's puts, and whoever packs posts spends
what is left of the quotes of that user's posts. A command must report what the catalog and an unasked repack have cost, and
spend its part of a quote on nothing else.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from inspect import getmembers, iscoroutinefunction
from typing import Any, Final

from dds.api import connection as python
from dds.api.costs import accepting
from dds.apps.cli.content import compact, put, renew, restore_bucket, tier
from dds.client import erasing
from dds.client.histories import backing_up, keeping
from dds.client.keys import build_keys
from dds.client.payment.offers import Confirm, Offer
from dds.client.payment.quoter import Prices
from dds.client.payment.read_quoter import ReadQuoter
from dds.client.stores.catalog.sync import CatalogSync
from dds.client.stores.posts.posting import Posting
from dds.client.stores.posts.posts import Posts
from dds.client.undo import wording
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.results import TxDone
from dds.node.origin.sending import Sending
from dds.primitives.errors import LedgerRefused
from dds.primitives.ids import id_text
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN, parse_tokens
from dds.protocol.read_quote import ReadQuote
from dds.storage.homes.home import Home
from harness.sim.tester.oracle import EDITED_SITE
from harness.sim.tester.users import UNSYNCHRONIZED, Users
from harness.sim.tester.world import Answer, Program
from harness.sim.virtual.process import Machine, Process
from harness.sim.virtual.system import patch, substitute

# The user names the amount in these. Every other command may spend only what it has quoted.
AMOUNT_NAMED: Final = ("wallet", "contract", "stake", "node", "ledger", "endow", "sponsor", "site key", "tier auto", "network")
COSTS: Final = ("rent", "fee", "fee-burned", "repair-reserve")
NEW_INDEX_COST_MAX: Final = TOKEN // 100_000
CATALOG_COST: Final = re.compile(r"keeping the catalog on the network cost ([\d.,]+)")
REPACK_COST: Final = re.compile(r"repacking segments without removed data cost ([\d.,]+)")
PURGE_COST: Final = re.compile(r"without the erased data cost another ([\d.,]+)")

_payer: Final[ContextVar[str]] = ContextVar("payer", default="command")


@dataclass(slots=True)
class Bill:
    """In base units."""

    quoted: int = 0
    debited: int = 0  # from the account, less what was withdrawn again or only held for a reservation
    costs: Counter[str] = field(default_factory=Counter)

    def excess(self) -> str:
        if self.costs.total() > self.quoted:
            return f"spent {self.costs.total()}, and its quote was {self.quoted}"
        if self.debited > self.quoted:
            return f"took {self.debited} from the account, and its quote was {self.quoted}"
        return ""

    def add(self, outcomes: Sequence[TxDone | LedgerRefused]) -> None:
        for outcome in outcomes:
            if isinstance(outcome, LedgerRefused):
                continue
            for event in outcome.events:
                # `site revoke` empties the build key's account, which is not the home's. Congestion fees have their own limit.
                if event.name not in ("sent", "traffic"):
                    is_returned = event.name == "unheld" or event.detail == "withdrawn from escrow"
                    self.debited -= event.delta if event.delta < 0 or is_returned else 0
                self.costs[event.name] += event.amount if event.name in COSTS else 0


class Quotes:
    def __init__(self, users: Users) -> None:
        self._users, self._world = users, users.world
        self._catalogs: dict[Process, Bill] = defaultdict(Bill)
        self._repacks: dict[Process, Bill] = defaultdict(Bill)  # that finish a removal
        self._packings: dict[str, Bill] = defaultdict(Bill)  # by account
        self._anchors: Counter[str] = Counter()  # by account: the part of those quotes that is for the log's anchor
        self._commands: dict[Process, Bill] = defaultdict(Bill)
        self._daemons: dict[str, Bill] = defaultdict(Bill)  # by machine
        self._disks: dict[str, object] = {}  # that each of those bills belongs to
        for module, name in ((put, "quote_lines"), (renew, "quote_lines"), (compact, "_money"), (tier, "_upgrade_quote")):
            setattr(module, name, self._showing(getattr(module, name)))
        patch(wording, plan_lines=self._showing(wording.plan_lines))
        quote_line = restore_bucket._quote_line

        def shown(plan: Any) -> str:
            self._quoted(plan.cost)
            return quote_line(plan)

        patch(restore_bucket, _quote_line=shown)
        for owner, name, payer in (
            (CatalogSync, "_sync", "catalog"),
            (Posts, "pack", "posts"),
            (Posts, "_store_for_undo", "posts"),
            (Posts, "_revive_for_removal", "unattended"),  # the home's limit bounds it
            (backing_up, "apply_retention", "unattended"),  # its repack
            (build_keys, "_keep_like", "unattended"),
        ):
            setattr(owner, name, _paid_by(payer, getattr(owner, name)))
        substitute((erasing.purge_unasked, _paid_by("repack", erasing.purge_unasked)))
        for name, _ in getmembers(Sending, iscoroutinefunction):
            setattr(Sending, name, _paid_by("daemon", getattr(Sending, name)))
        setattr(LedgerClient, "submit_many", self._billing(LedgerClient.submit_many))  # noqa: B010 - mypy refuses the assignment
        patch(backing_up, keep_paid=self._extending(keeping.keep_paid), revive_expired=self._extending(keeping.revive_expired))
        patch(python, accepting=self._accepting)
        patch(Posting, _is_worth_paying=self._noting_anchor(Posting._is_worth_paying))
        patch(ReadQuoter, _decide=self._noting_read(ReadQuoter._decide))
        self._world.on_answer.append(self._check)
        users.library.on_quote = self._quoted

    def _quoted(self, total: int, *, is_packing: bool = False) -> None:
        process = self._world.scheduler.current
        words = self._world.words[process]
        self._commands[process].quoted += total
        if "--ack" in words:
            self._daemons[process.machine.name].quoted += total
        may_post = "put" in words and not words & {"--term", "--class", "--dedup", "--sealed"}
        if is_packing or may_post or "renew" in words:
            self._packings[id_text(Home(process.machine.disk).identity().public)].quoted += total

    def _showing(self, show: Callable[[Any], object]) -> Callable[[Any], object]:
        def shown(offer: Any) -> object:
            words = self._world.words[self._world.scheduler.current]  # a site's address extends the catalog
            is_publishing = "publish" in words or any(each.startswith(EDITED_SITE) for each in words)
            for_catalog = 0 if is_publishing else getattr(offer, "for_catalog", 0)
            self._quoted(offer.total - for_catalog, is_packing=bool(getattr(offer, "packed", 0)) and not offer.segments_before)
            self._quoted(getattr(offer, "per_gib", 0) or 0)  # no stream is longer
            return show(offer)

        return shown

    def _extending(self, pay: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        """A backup does not show a quote for its earlier versions that it accepts in advance."""
        return lambda client, history, term, confirm: pay(client, history, term, self._showing(confirm))

    def _noting_read(self, decide: Callable[[ReadQuoter, ReadQuote], bool]) -> Callable[[ReadQuoter, ReadQuote], bool]:
        def decided(quoter: ReadQuoter, quote: ReadQuote) -> bool:
            if "--yes" in self._world.words.get(self._world.scheduler.current, ()):
                self._quoted(quote.total)
            return decide(quoter, quote)

        return decided

    def _noting_anchor(self, ask: Callable[..., Awaitable[bool]]) -> Callable[..., Awaitable[bool]]:
        """An anchor costs as much as thousands of posts, so its quote would hide any excess of theirs."""

        async def asked(posting: Posting, prices: Prices, size: int, confirm: Confirm) -> bool:
            def noting(offer: Offer) -> bool:
                before = {account: bill.quoted for account, bill in self._packings.items()}
                is_accepted = confirm(offer)
                for account, bill in self._packings.items():
                    self._anchors[account] += max(0, bill.quoted - before.get(account, 0) - prices.quote(size).total)
                return is_accepted

            return await ask(posting, prices, size, noting)

        return asked

    @contextmanager
    def _accepting(self, home: Home, max_cost: Any, what: str) -> Iterator[Callable[[Any], object]]:
        """Python shows no quotes, but compares each with `max_cost`. That of a put was asked for beforehand."""
        with accepting(home, max_cost, what) as confirm:
            is_edit = "edit" in self._world.words.get(self._world.scheduler.current, ())
            yield confirm if what == "storing" and not is_edit else self._showing(confirm)

    def _billing(self, submit_many: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        async def billed(ledger: LedgerClient, key: SigningKey, *args: Any, **named: Any) -> Any:
            outcomes, process = await submit_many(ledger, key, *args, **named), self._world.scheduler.current
            events = [event for each in outcomes if isinstance(each, TxDone) for event in each.events]
            history = self._world.history
            paid = (event.segment for event in events if event.name == "rent")
            history.payers |= dict.fromkeys(paid, f"{process.name}, {history.time()}")
            history.released.update(event.segment for event in events if event.name == "unsponsored")
            if _payer.get() == "command" and process in self._world.words:
                self._commands[process].add(outcomes)
            elif _payer.get() == "catalog":
                self._catalogs[process].add(outcomes)
            elif _payer.get() == "repack":
                self._repacks[process].add(outcomes)
            elif _payer.get() == "posts":
                self._packed(id_text(key.public), outcomes)
            elif _payer.get() == "daemon":
                (bill := self._daemon_bill(process.machine)).add(outcomes)
                if excess := bill.excess():
                    self._world.history.fail(f"the daemon of {process.machine.name} {excess}")
            return outcomes

        return billed

    def _daemon_bill(self, machine: Machine) -> Bill:
        """A restored disk has its jobs again, and cannot know what they have cost since."""
        disk = next((home.disk for user in self._users.all for home in user.homes if home.machine is machine), None)
        if self._disks.setdefault(machine.name, disk) is not disk:
            self._disks[machine.name], self._daemons[machine.name] = disk, Bill(self._daemons[machine.name].quoted)
        return self._daemons[machine.name]

    def _packed(self, account: str, outcomes: Sequence[TxDone | LedgerRefused]) -> None:
        """A gateway's posts have no quotes. A packing that was interrupted or rolled back is paid again."""
        (bill := self._packings[account]).add(outcomes)
        for user in self._users.all:
            own = replace(bill, quoted=bill.quoted - self._anchors[account]) if user.is_tidy else bill
            if user.account == account and not user.promises.uploads.until_ms and own.costs.total() > own.quoted:
                self._world.history.fail(f"packing the posts of {user.name} {own.excess()}")

    def _check_catalog(self, command: str, program: Program, answer: Answer) -> None:
        spent = self._catalogs.pop(program.process, Bill()).costs.total()
        if spent and answer.ok and UNSYNCHRONIZED not in answer.stderr:
            told = sum(map(parse_tokens, CATALOG_COST.findall(answer.stderr)))
            if spent > (told := told + (answer.results[0]["spent"] if command == "catalog sync" else 0)):
                self._world.history.fail(f"{program.process.name} spent {spent} on the catalog, and reports {told}")

    def _check(self, command: str, program: Program, answer: Answer) -> None:
        if command in ("key protect", "key revoke", "key add"):  # they have no quote, but report all that they have spent
            spent = sum(each.pop(program.process, Bill()).costs.total() for each in (self._catalogs, self._commands))
            noted = sum(map(parse_tokens, CATALOG_COST.findall(answer.stderr)))  # of the old key's last synchronization
            if answer.ok and spent > (reported := answer.results[0].get("cost", 0) + noted):
                self._world.history.fail(f"{program.process.name} spent {spent}, and reports {reported}")
        self._check_catalog(command, program, answer)
        spent = self._repacks.pop(program.process, Bill()).costs.total()
        if answer.ok and spent > (told := sum(map(parse_tokens, REPACK_COST.findall(answer.stderr)))):
            self._world.history.fail(f"{program.process.name} spent {spent} on a repack, and reports {told}")
        bill = self._commands.pop(program.process, Bill())
        if command == "restore":  # its purge has no quote, but the limit for unattended spending
            bill.quoted += sum(map(parse_tokens, PURGE_COST.findall(str(answer.results))))
        if command == "s3 repair" and self._world.history.counts["logs lost"]:  # it shows no quote for a new index
            bill.quoted += NEW_INDEX_COST_MAX
        if bill.quoted or not command.startswith(AMOUNT_NAMED):
            self._world.history.counts["quotes checked"] += bill.quoted > 0
            if excess := bill.excess():
                self._world.history.fail(f"{program.process.name} {excess}")
        if command == "edit" and answer.ok and (told := answer.results[0]["cost"]) < bill.costs.total():
            self._world.history.fail(f"{program.process.name} reports a cost of {told}, and spent {bill.costs.total()}")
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
