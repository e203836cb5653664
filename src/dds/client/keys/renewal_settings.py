"""Names the ledger's settings that a revocation sets back, keeps those that renew more, and asks about those that renew less.

Source: docs/spec/keys.md, "What is kept".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from dds.client.keys.plan import Aspect
from dds.client.keys.succession import Succession
from dds.client.payment.books import find_all, read_books
from dds.client.payment.executor import Executor
from dds.client.payment.renewal_budget import budget_limit, limit_text, set_budget
from dds.erasure.geometry import SHARES_CONTRACT
from dds.ledger.key_records import WorkingKey
from dds.ledger.price_limit import NO_LIMIT
from dds.ledger.records import CONTRACTS, NOTICES, RENEWAL_BUDGETS, contract_id
from dds.ledger_client.client import LedgerClient
from dds.primitives.amounts import duration_text
from dds.wire.codec import Message

CONTRACTS_MAX: Final = 16  # that fit in a restore point


class Terms(Message, frozen=True):
    class_name: str
    term_epochs: int
    price_max: int
    renews: bool


class Settings(Message, frozen=True):
    """Those that a key has changed since the chosen time, as they were before its revocation."""

    limit: int | None = None
    contracts: tuple[Terms, ...] = ()
    notice_epochs: int | None = None


async def changed_settings(ledger: LedgerClient, account: bytes, key: WorkingKey, since_ms: int) -> Settings:
    changed = [*dict.fromkeys(each.entry for each in key.changes if each.time_ms >= since_ms)]
    budget = await ledger.find(RENEWAL_BUDGETS, account) if RENEWAL_BUDGETS.key(account) in changed else None
    shares = contract_id(account, SHARES_CONTRACT)
    names = [each[1:] for each in changed if each[:1] == CONTRACTS.prefix and each[1:] != shares][:CONTRACTS_MAX]
    found = filter(None, await find_all(ledger, CONTRACTS, names))
    terms = tuple(Terms(each.class_name, each.term_epochs, each.price_max, each.renews) for each in found)
    notice = await ledger.find(NOTICES, account) if NOTICES.key(account) in changed else None
    return Settings(None if budget is None else budget.limit, terms, None if notice is None else notice.epochs)


async def keep_renewing(succession: Succession, last: Settings, renews_again: Callable[[Sequence[str]], bool]) -> None:
    """Whoever has turned renewal on or raised a limit, setting that back could let objects expire. It costs nothing now.

    What renews less may be a thief's attack or the owner's choice, and only the owner knows: `renews_again` asks.
    """
    ledger = succession.new.ledger()
    key = succession.new.network.key
    plan = succession.plan
    shares = contract_id(key.public, SHARES_CONTRACT)
    if (contract := await ledger.find(CONTRACTS, shares)) is not None and contract.renews:  # it was set back to the defaults
        await Executor(ledger, key).stop_renewing(shares)
    earlier = await budget_limit(ledger, key)
    names = [contract_id(key.public, each.class_name) for each in last.contracts]
    contracts = list(zip(names, last.contracts, await find_all(ledger, CONTRACTS, names), strict=True))
    is_chosen_here = last.limit == succession.new.network.first_budget  # so it was the owner who set it
    stopped = {name: terms for name, terms, contract in contracts if contract and contract.renews and not terms.renews}
    cuts = [f"off for the contract {each.class_name}" for each in stopped.values()]
    if last.limit is not None and last.limit < (earlier or 0) and not is_chosen_here:
        cuts.insert(0, _state(last.limit))
    is_undone = bool(cuts) and renews_again(cuts)
    if last.limit is not None:
        limit = max(last.limit, earlier or 0) if is_undone and not is_chosen_here else last.limit
        await set_budget(ledger, key, limit)
        if (earlier, limit) != (None, NO_LIMIT):  # which the key's first put has set by default
            plan.differ(Aspect.SETTING, "automatic renewal", f"was changed; it is {_state(limit)}")
    for name, terms, contract in contracts:
        if contract is not None and terms != Terms(terms.class_name, contract.term_epochs, contract.price_max, contract.renews):
            await Executor(ledger, key).loosen_contract(name, contract, terms.price_max, renews=terms.renews)
            if name in stopped and not is_undone:
                await Executor(ledger, key).stop_renewing(name)
            text = "was changed; it has its earlier term, and the higher price limit; see: dds contract list"
            plan.differ(Aspect.SETTING, f"the contract {terms.class_name}", text)
    if last.notice_epochs is not None:
        books = await read_books(ledger, key.public, [], succession.new.network.now_ms)
        chosen, kept = (duration_text(each * books.params.epoch_ms) for each in (last.notice_epochs, books.notice_epochs))
        text = f"was changed to {chosen}, and is {kept} again. If that was you, run: dds wallet notice '{chosen}'"
        plan.differ(Aspect.SETTING, "the notice period", text)


def _state(limit: int) -> str:
    return f"on, {limit_text(limit)}" if limit else "off"
