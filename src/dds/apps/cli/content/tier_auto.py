"""`dds tier auto` and `dds tier log`: consent and budget for moves by the holders, and what they have moved and spent."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common import ledger_session
from dds.apps.cli.common.links import typed_names
from dds.apps.cli.common.session import Session, command_hint, fields, progress_on, with_client
from dds.client import name_uses
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError, NotFoundError
from dds.primitives.ids import id_text
from dds.primitives.money import MILLION, parse_tokens, short_tokens
from dds.primitives.text import counted
from dds.primitives.units import ARCHIVE_AFTER_DAYS_MAX, human_bytes

if TYPE_CHECKING:
    from dds.client.maintenance.tiering.boost import Boosts
    from dds.client.maintenance.tiering.consent import Consents
    from dds.client.session import ClientSession
    from dds.ledger.records import MoveBudget
    from dds.ledger_client.results import LedgerEvent
    from dds.primitives.cid import CID

RENT_LIMIT_PERCENT_MAX: Final = 10_000
MOVES_SHOWN: Final = 40


def auto(
    session: Session,
    contents: Annotated[
        list[str] | None, typer.Argument(metavar="[CONTENTID|NAME]...", help="Objects stored from this home. [default: all]")
    ] = None,
    budget: Annotated[
        str, typer.Option(metavar="AMOUNT", help="The most that all moves may cost from now on. Taken from your account.")
    ] = "",
    after: Annotated[
        str,
        typer.Option(
            metavar="TERM",
            help="Archive after this long without a read, at most 120d. [default: the object's policy rule, or "
            "archive_after_days in config.toml]",
        ),
    ] = "",
    rent_limit: Annotated[
        int | None,
        typer.Option(
            "--rent-limit",
            metavar="PERCENT",
            min=1,
            max=RENT_LIMIT_PERCENT_MAX,
            help="Archive only while that costs at most this much of the present rent. [default: 100]",
        ),
    ] = None,
    off: Annotated[
        bool, typer.Option("--off", help="Withdraw the consent and end boosts. Without CONTENTID, also take the budget back.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Set the budget without asking.")] = False,
) -> None:
    """Let the nodes move content to the archive and back, and boost popular content.

    They archive unread objects and restore those that are read, also while this machine is off. Objects keep their ContentIDs,
    contracts and end dates. The command reads each object once, and exits with status 1 if it cannot; run it again to continue.

    Popular objects get more parity for a few days. This command looks for them once, and the home's daemon every hour.
    """
    from dds.apps.cli.content.own_contents import contents_and_path
    from dds.client.maintenance.tiering.boost import Booster
    from dds.client.objects.home_terms import all_contents
    from dds.storage.homes.policy_file import load_policy

    home = ledger_session.ledger_home(session)
    contents = typed_names(session, contents, name_uses.ALL_OBJECTS)
    named = [contents_and_path(session, text) for text in contents or ()]
    if any(path for _, path in named):
        raise InputError("only whole objects can be moved, not a path inside one", hint="remove the path")
    chosen = [root for roots, _ in named for root in roots]
    if off:
        if budget or after or rent_limit:
            raise InputError("--off cannot be combined with other settings", hint="remove --budget, --after and --rent-limit")
        _withdraw(session, chosen)
        return
    amount, rules = parse_tokens(budget) if budget else None, load_policy(home).rules

    async def work(client: ClientSession) -> tuple[Consents, Boosts, MoveBudget | None]:
        before, after_epochs = await client.auto_tiering().budget(), await _epochs(session, client, after)
        pool = 0 if before is None else before.pool
        if amount is None and not pool:
            raise InputError("automatic tiering needs a budget", hint="for example: dds tier auto --budget 0.1")
        if amount is not None and amount > pool:
            ledger_session.confirm(session, f"Move {short_tokens(amount - pool)} into the tiering budget?", yes=yes)
        with suppress(NotFoundError):  # the log has expired
            await client.pack(chosen or None)
        with progress_on(session) as report:
            tiering = client.auto_tiering(report)
            done = await tiering.allow(chosen, after_epochs)
        if amount is not None or rent_limit is not None:
            await tiering.set_budget(amount, None if rent_limit is None else rent_limit * MILLION // 100)
        notes = [note for note in all_contents(client.catalog) if not chosen or note.cid in chosen]
        boosts = await Booster(client.network, client.catalog, tiering.ledger, rules, client.pack).run(notes)
        return done, boosts, await tiering.budget()

    done, boosts, now = with_client(session, work)
    data = {
        "allowed": [cid_text(content) for content in done.allowed],
        "left": [{"content": cid_text(content), "reason": reason} for content, reason in done.left.items()],
        "failed": [{"content": cid_text(content), "error": error.to_dict()} for content, error in done.failed.items()],
        "boosted": [cid_text(content) for content in boosts.boosted],
        "not_boosted": [{"content": cid_text(content), "reason": reason} for content, reason in boosts.left.items()],
        "read_bytes": done.read_bytes,
        "waits_for": done.waits_for,
        "budget": None if now is None else fields(now),
    }
    session.result(data, f"automatic tiering is on for {counted(len(done.allowed), 'object')}")
    if done.waits_for:
        session.say(f"some of it waits for more archive nodes: {done.waits_for}")
    for content in boosts.boosted:
        session.say(f"{cid_text(content)} is popular: its holders keep it with more parity")
    for content, reason in boosts.left.items():
        session.say(f"{cid_text(content)} is popular, but is not boosted: {reason}")
    for line in [*_problems(done), *([f"read {human_bytes(done.read_bytes)}"] if done.read_bytes else []), _budget_text(now)]:
        session.say(line)
    if now is not None and now.pool:
        idle = "" if done.allowed or boosts.boosted else "no object was added, and "
        back = command_hint("tier auto --off", session)
        session.say(f"{idle}the budget is spent only when nodes move your objects; to take it back, run: {back}")
    if done.failed:
        raise typer.Exit(1)


def _withdraw(session: Session, chosen: list[CID]) -> None:
    async def work(client: ClientSession) -> tuple[int, int]:
        tiering = client.auto_tiering()
        before = await tiering.budget()
        returned = 0 if chosen or before is None else before.pool
        if returned:
            await tiering.set_budget(0)  # first: it stops every move at once
        return await tiering.forbid(chosen), returned

    segments, returned = with_client(session, work)
    back = f"; {short_tokens(returned)} went back to your account" if returned else ""
    text = f"automatic tiering is off for {counted(segments, 'segment')}, in whichever class they are now{back}"
    session.result({"segments": segments, "returned": returned}, text)


async def _epochs(session: Session, client: ClientSession, text: str) -> int | None:
    from dds.ledger.records import PARAMS
    from dds.primitives.amounts import parse_epochs
    from dds.protocol.popularity import DAY_MS

    if not text:
        return None
    (params,) = await client.auto_tiering().ledger.find_many([(PARAMS, b"")])
    epochs = parse_epochs(text, params.epoch_ms)
    if (epochs - 1) * params.epoch_ms >= ARCHIVE_AFTER_DAYS_MAX * DAY_MS:
        raise InputError(f"--after must be at most {ARCHIVE_AFTER_DAYS_MAX} days", hint="nodes remember reads no longer")
    return epochs


def _problems(done: Consents) -> list[str]:
    """One line for each reason."""
    by_reason: dict[str, list[CID]] = {}
    for content, reason in [*done.left.items(), *((content, error.message) for content, error in done.failed.items())]:
        by_reason.setdefault(reason, []).append(content)
    return [
        f"not for {cid_text(first)}{f' and {len(rest):,} more' if rest else ''}: {reason}"
        for reason, (first, *rest) in by_reason.items()
    ]


def _budget_text(budget: MoveBudget | None) -> str:
    if budget is None:
        return "no tiering budget; set one with: dds tier auto --budget AMOUNT"
    return (
        f"budget: {short_tokens(budget.pool)} left, {short_tokens(budget.spent)} spent on {counted(budget.moves, 'move')}; "
        f"archives at up to {budget.archive_rent_ppm * 100 // MILLION} % of the rent"
    )


def log(
    session: Session,
    limit: Annotated[int, typer.Option("--limit", min=1, help="Number of most recent moves to list.")] = MOVES_SHOWN,
) -> None:
    """Show what the nodes have moved, and what that has cost."""
    from dds.apps.cli.common.ledger_text import Tokens, table
    from dds.ledger.records import MOVE_BUDGETS
    from dds.storage.client_state.catalog import Catalog

    async def work(desk: ledger_session.LedgerSession) -> tuple[MoveBudget | None, list[LedgerEvent]]:
        budget, moves = await desk.client.find(MOVE_BUDGETS, desk.key.public), []
        for contract in await desk.contract_ids(desk.key.public) if budget is not None and budget.moves else ():
            moves += [line async for line in desk.client.all_events(contract=contract) if line.event.name == "segment-moved"]
        return budget, sorted(moves, key=lambda line: line.seq)[-limit:]

    budget, moves = ledger_session.with_ledger(session, work)
    users: dict[bytes, list[str]] = {line.event.segment: [] for line in moves}
    with Catalog(session.open_home().catalog_file) as catalog:
        for content, segments in catalog.terms.needs().items():
            for segment in users.keys() & segments.keys():
                users[segment].append(cid_text(content))
    events = [line.event for line in moves]
    data = [
        {"epoch": it.epoch, "segment": id_text(it.segment), "contents": users[it.segment], "cost": it.amount, "what": it.detail}
        for it in events
    ]
    rows = [
        (
            f"{it.epoch:,}",
            Tokens(it.amount),
            it.detail.partition(";")[0],
            id_text(it.segment)[:12],
            _some(users[it.segment]),
        )
        for it in events
    ]
    listed = [table(("epoch", "cost", "move", "segment", "object"), rows, right=(0, 1))] if rows else []
    session.result(
        {"budget": None if budget is None else fields(budget), "moves": data}, "\n".join([*listed, _budget_text(budget)])
    )


def _some(contents: list[str]) -> str:
    return "removed" if not contents else contents[0] + (f" and {len(contents) - 1:,} more" if contents[1:] else "")
