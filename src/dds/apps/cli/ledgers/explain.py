"""`dds explain`: every amount that was paid, withheld or slashed, with its epoch, reason and evidence.

Everything shown comes from ledger events; totals cover all of them, whatever --limit shows. For nodes and accounts the sum of
the events is compared with the proven balance, which exposes omitted or invented events. Events that the host has pruned can be
read from an archive.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from dds.apps.cli.common.ledger_session import (
    IDENTITY,
    LedgerSession,
    account_named,
    event_data,
    has_wallet,
    with_ledger,
)
from dds.apps.cli.common.ledger_text import Tokens, facts, signed_tokens, table
from dds.apps.cli.common.session import Session, command, fields, plain
from dds.ledger_client.standing_text import serving_text, vetting_text
from dds.primitives.errors import InputError, IntegrityError, NotFoundError
from dds.primitives.ids import ID_TEXT_CHARS, account_text, id_text, parse_id
from dds.primitives.money import format_tokens
from dds.primitives.node_names import is_same_name, with_name
from dds.primitives.text import counted

if TYPE_CHECKING:
    from dds.ledger.events import Event
    from dds.ledger.explain import Explanation
    from dds.ledger_client.results import LedgerEvent
    from dds.wire.ledger_checkpoint import KeptReply

LIMIT_DEFAULT: Final = 40
SHORT_CHARS: Final = 12  # per identifier in a table; --verbose and --json show it in full
READS_MAX: Final = 5  # attempts to read a balance that changes while its events are read


@dataclass(frozen=True, slots=True)
class Subject:
    """The thing to explain."""

    kind: str  # "transaction", "node", "contract", "segment", "account"
    identifier: bytes
    name: str = ""  # the name on the command line, if that was not its id
    number: int = -1  # nodes only
    payout: bytes = b""  # nodes only: the account that receives its pay
    vetting: str = ""  # nodes only: its vetting progress
    serving: str = ""  # nodes only: its serving score
    node_name: str | None = None  # nodes only: the name that its operator chose


@dataclass(frozen=True, slots=True)
class Check:
    """Whether an account's events add up to its balance, in base units."""

    account: bytes
    at_genesis: int
    events: int  # the sum of their deltas
    balance: int

    @property
    def holds(self) -> bool:
        return self.at_genesis + self.events == self.balance


@dataclass(frozen=True, slots=True)
class Story:
    """A subject's events and their explanation."""

    subject: Subject
    lines: tuple[LedgerEvent, ...]  # all, oldest first
    explanation: Explanation  # the totals of `lines`
    check: Check | None  # for the account itself, or for a node's payout account
    brought: int = 0  # what a node has earned for that account
    since: KeptReply | None = None  # where the host's events begin; None if it has all, or an archive was read
    names: Mapping[int, str] = field(default_factory=dict)  # of the nodes in the listed events, by number


def register(app: typer.Typer) -> None:
    command(app)(explain)


def explain(
    session: Session,
    what: Annotated[
        str, typer.Argument(metavar="TX|NODE|CONTRACT|ACCOUNT", help="An ID, a wallet's name, or a node's number or name.")
    ],
    limit: Annotated[int, typer.Option("--limit", min=1, help="Number of most recent events to list.")] = LIMIT_DEFAULT,
    source: Annotated[
        Path | None,
        typer.Option("--from", metavar="FILE", help="Read older events from a file written by 'dds ledger archive'."),
    ] = None,
    slash: Annotated[bool, typer.Option("--slash", help="Verify the latest slash and show its evidence.")] = False,
    epoch: Annotated[
        int | None, typer.Option("--epoch", min=0, help="Like --slash, for the latest slash in this epoch.")
    ] = None,
    evidence: Annotated[
        Path | None,
        typer.Option(
            "--evidence", metavar="FILE", help="Like --slash, and write the evidence to FILE for 'dds verify-evidence'."
        ),
    ] = None,
) -> None:
    """Show the history of payments and penalties.

    Lists what was paid, withheld or slashed, when and why. Amounts are rounded unless you pass --verbose. Exits with status 5
    if the events do not add up to the balance.
    """
    if slash or epoch is not None or evidence is not None:
        with_ledger(session, lambda desk: _explain_slash(desk, what, source, epoch, evidence))
        return

    async def work(desk: LedgerSession) -> Story:
        from dds.ledger_client.names import names_by_number

        told = await tell(desk, await resolve(desk, what), source)
        others = {line.event.node for line in told.lines[-limit:]} - {-1, told.subject.number}
        return replace(told, names=await names_by_number(desk.client, others))

    story = with_ledger(session, work)
    session.result(document(story, limit), describe(story, limit, verbose=session.verbose))
    if story.check is not None and not story.check.holds:
        raise IntegrityError(
            f"the events of {account_text(story.check.account)} do not add up to its balance",
            hint="do not trust this ledger host; verify the whole ledger with: dds ledger verify",
        )


async def _explain_slash(desk: LedgerSession, what: str, archive: Path | None, epoch: int | None, file: Path | None) -> None:
    from dds.apps.cli.ledgers.evidence import show_verdict
    from dds.apps.cli.ledgers.ledger_case import case_of
    from dds.ledger.case import verify_case
    from dds.ledger_client.names import read_names
    from dds.storage.disk.fileops import write_atomic

    if file is not None and file.exists():
        raise InputError(f"{file} already exists", hint="choose another path")
    slashes = _slashes(await tell(desk, await resolve(desk, what), archive))
    heights = [line.height for line in slashes if epoch in (None, line.event.epoch)]
    if not heights:
        when = "" if epoch is None else f" in epoch {epoch:,}"
        raise NotFoundError(f"the ledger records no slash of {what}{when}", hint="give a node, a segment or a transaction")
    raw = await case_of(desk, heights[-1])
    verdict = verify_case(raw, desk.client.past_signers)
    if file is not None:
        write_atomic(file, raw)
    named = (node for each in verdict.slashes for node in (each.node_id, *each.witnesses))
    show_verdict(desk.session, verdict, await read_names(desk.client, named))
    if file is not None:
        desk.session.say(f"anyone can verify it with: dds verify-evidence {file} --host {id_text(verdict.host)}")


def _slashes(story: Story) -> list[LedgerEvent]:
    from dds.ledger.case import PURSES

    return [line for line in story.lines if line.event.name in PURSES]


async def resolve(desk: LedgerSession, text: str) -> Subject:
    """Resolve `text`. An id that matches nothing else is taken as a transaction id.

    Raises:
        InputError: it is not a valid name or id.
        NotFoundError: the ledger does not know the node.
    """
    from dds.ledger.records import ACCOUNTS, CONTRACTS, NODES, NUMBERS, SEGMENTS, STANDINGS, number_key
    from dds.ledger_client.heirs import last_heir
    from dds.ledger_client.names import read_names

    is_id = len(text) == ID_TEXT_CHARS
    if not is_id and (len(text) > ID_TEXT_CHARS or text == IDENTITY or has_wallet(desk.home, text)):
        return Subject("account", account_named(desk.home, text), text if len(text) < ID_TEXT_CHARS else "")
    if (operator := await desk.operator(text)) is not None:
        return Subject("account", operator)
    identifier = parse_id(text, "id") if is_id else (await desk.node(text, any_name=True)).node_id
    entry = await desk.client.find(NUMBERS, identifier)
    node = None if entry is None else await desk.client.find(NODES, number_key(entry.number))
    if node is not None:
        standing = await desk.client.find(STANDINGS, number_key(node.number))
        vetting = vetting_text(node, standing, await desk.params(), (await desk.client.head()).epoch)
        public = (await read_names(desk.client, [identifier])).get(identifier)
        is_shown = text.isdecimal() or id_text(identifier).startswith(text.lower()) or is_id or is_same_name(text, public or "")
        name = "" if is_shown else text
        payout = await last_heir(desk.client, node.payout)
        return Subject("node", identifier, name, node.number, payout, vetting, serving_text(standing), public)
    for kind, known in (
        ("contract", await desk.client.find(CONTRACTS, identifier)),
        ("segment", await desk.client.find(SEGMENTS, identifier)),
        ("account", await desk.client.find(ACCOUNTS, identifier)),
    ):
        if known is not None:
            return Subject(kind, identifier)
    return Subject("transaction", identifier)


async def tell(desk: LedgerSession, subject: Subject, archive: Path | None = None) -> Story:
    """Read all events of the subject, and check what can be checked.

    Raises:
        NotFoundError: a transaction that left no event.
    """
    from dds.ledger import explain

    identifier, kept = subject.identifier, await desk.client.kept()
    since = kept if kept.pruned_seq and archive is None else None
    match subject.kind:
        case "account":
            lines, check = await _account(desk, identifier, archive)
            return Story(subject, lines, explain.explain_account(_events(lines), identifier), check, since=since)
        case "node":
            lines = await _lines(desk, archive, node=subject.number)
            _, check = await _account(desk, subject.payout, archive)
            brought = explain.earned_by_node(_events(lines), subject.number, subject.payout)
            return Story(subject, lines, explain.explain_node(_events(lines), subject.number), check, brought, since)
        case "contract":
            lines = await _lines(desk, archive, contract=identifier)
            return Story(subject, lines, explain.explain_contract(_events(lines), identifier), None, since=since)
        case "segment":
            lines = await _lines(desk, archive, segment=identifier)
        case _:
            lines = await _lines(desk, archive, tx_id=identifier)
            if not lines:
                hint = "a refused transaction leaves no event; 'dds ledger export -' lists all transactions"
                if since is not None:
                    hint = f"{_since_text(since)}; {hint}"
                raise NotFoundError(f"the ledger has no record of {id_text(identifier)}", hint=hint)
    return Story(subject, lines, explain.explain_tx(_events(lines)), None, since=since)


async def _lines(desk: LedgerSession, archive: Path | None, **filters: Any) -> tuple[LedgerEvent, ...]:
    return tuple([line async for line in _all_events(desk, archive, **filters)])


async def _all_events(desk: LedgerSession, archive: Path | None, **filters: Any) -> AsyncIterator[LedgerEvent]:
    """Read the archive's events, then the host's later ones.

    Raises:
        InputError: the file is not an archive, or there is a gap between the two.
    """
    after = 0
    if archive is not None:
        from dds.apps.cli.ledgers.ledger_archive import Archive

        after = Archive(archive).end().seq
        if after < (await desk.client.kept()).pruned_seq:
            raise InputError(
                f"there is a gap between the end of {archive} and the host's oldest event",
                hint="update the archive with: dds ledger archive FILE",
            )
        for line in Archive(archive).events(**filters):
            yield line
    async for line in desk.client.all_events(after=after, **filters):
        yield line


def _events(lines: tuple[LedgerEvent, ...]) -> list[Event]:
    return [line.event for line in lines]


async def _account(desk: LedgerSession, account: bytes, archive: Path | None) -> tuple[tuple[LedgerEvent, ...], Check | None]:
    """Read an account's events and check their sum, retrying while its balance changes or the host prunes. There is no check if
    the account is unknown, never stayed unchanged for long enough, or an archive does not start at the genesis.
    """
    from dds.ledger.explain import explain_account
    from dds.ledger.records import ACCOUNTS

    for _ in range(READS_MAX):
        before, pruned = await desk.client.find(ACCOUNTS, account), (await desk.client.kept()).pruned_seq
        lines = await _lines(desk, archive, account=account)
        after = await desk.client.find(ACCOUNTS, account)
        still = (await desk.client.kept()).pruned_seq == pruned
        if before == after and still:
            break
    if after is None or not still or (archive is not None and not _is_whole(archive)):
        return lines, None
    genesis = await desk.client.genesis()
    at_genesis = sum(entry.balance for entry in genesis.accounts if entry.account == account)
    return lines, Check(account, at_genesis, explain_account(_events(lines), account).balance_change, after.balance)


def _is_whole(archive: Path) -> bool:
    from dds.apps.cli.ledgers.ledger_archive import Archive

    return Archive(archive).first_height() == 1


def _since_text(since: KeptReply) -> str:
    from dds.runtime.dates import date_text

    return f"the ledger host keeps events since {date_text(since.first_ms)}; read older ones from an archive with --from FILE"


def document(story: Story, limit: int) -> dict[str, object]:
    """Build the JSON result; money is in base units."""
    shown = story.lines[-limit:]
    check = None if story.check is None else {**fields(story.check), "holds": story.check.holds, "by_node": story.brought}
    return {
        "kind": story.subject.kind,
        "id": id_text(story.subject.identifier),
        "node": story.subject.number if story.subject.kind == "node" else None,
        "node_name": story.subject.node_name,
        "node_names": {str(number): name for number, name in story.names.items()},
        "vetting": story.subject.vetting or None,
        "serving": story.subject.serving or None,
        "events": [
            {"seq": line.seq, "height": line.height, "tx": plain(line.tx_id), "by": line.tx_name, **event_data(line.event)}
            for line in shown
        ],
        "count": len(story.lines),
        "more": len(story.lines) - len(shown),
        "totals": plain(story.explanation.totals),
        "balance_change": story.explanation.balance_change,
        "check": check,
        "since_ms": None if story.since is None else story.since.first_ms,
    }


def describe(story: Story, limit: int, *, verbose: bool = False) -> str:
    """Format the totals, the events, and whether they add up."""
    subject, shown, count = story.subject, story.lines[-limit:], len(story.lines)
    name = f"{subject.name} " if subject.name else ""
    number = f"number {subject.number}, " if subject.kind == "node" else ""
    identifier = account_text(subject.identifier) if subject.kind == "account" else id_text(subject.identifier)
    pairs = [(subject.kind, with_name(f"{name}{number}{identifier}", subject.node_name)), ("events", f"{count:,}")]
    parts = [facts([*pairs, *([("vetting", subject.vetting), ("serving", subject.serving)] if subject.vetting else [])])]
    if count:
        parts += [_total_table(story.explanation, verbose=verbose), _event_table(shown, story.names, verbose=verbose)]
    if more := count - len(shown):
        parts.append(f"{counted(more, 'earlier event')} not listed (use --limit {count}); the totals include all {count:,}")
    if _slashes(story):
        parts.append("use --slash to verify a slash, or --evidence FILE to save evidence that anyone can verify")
    if story.since is not None:
        parts.append(_since_text(story.since))
    if story.check is not None:
        parts.append(check_line(story))
    return "\n\n".join(parts)


def check_line(story: Story) -> str:
    """The sum of events against the balance."""
    check = story.check
    assert check is not None
    said = (
        f"{format_tokens(check.at_genesis)} at genesis {_plus(check.events)} by events = balance {format_tokens(check.balance)}"
    )
    verdict = "sum of events = balance change, checked" if check.holds else "WRONG: sum of events is not the balance change"
    whose = ""
    if story.subject.kind == "node":
        whose = f" (payout account {account_text(check.account)}; this node contributed {signed_tokens(story.brought)})"
    return f"{verdict}: {said}{whose}"


def _plus(amount: int) -> str:
    return f"+ {format_tokens(amount)}" if amount >= 0 else f"- {format_tokens(-amount)}"


def _total_table(explanation: Explanation, *, verbose: bool) -> str:
    rows = [
        (
            total.name,
            f"{total.count:,}",
            _amount(total.delta, verbose, signed=True),
            _amount(total.amount, verbose),
            total.what if total.what != total.name else "",
        )
        for total in explanation.totals
    ]
    return table(("event", "count", "balance change", "amount", "meaning"), rows, right=(1, 2, 3))


def _amount(amount: int, verbose: bool, *, signed: bool = False) -> str | Tokens:
    if not amount:
        return ""
    if not verbose:
        return Tokens(amount, signed)
    return signed_tokens(amount) if signed else format_tokens(amount)


def _event_table(lines: tuple[LedgerEvent, ...], names: Mapping[int, str], *, verbose: bool) -> str:
    """Format the events, with only the columns that any of them fills."""
    head = ("epoch", "event", "amount", "account", "node", "contract", "segment", "reason", "evidence", "by", "transaction")
    rows = [_event_row(line, names, verbose=verbose) for line in lines]
    used = [at for at in range(len(head)) if any(row[at] for row in rows)]
    right = [place for place, at in enumerate(used) if at in (0, 2) or (at == 4 and not names)]
    return table([head[at] for at in used], [[row[at] for at in used] for row in rows], right=right)


def _event_row(line: LedgerEvent, names: Mapping[int, str], *, verbose: bool) -> tuple[str | Tokens, ...]:
    event = line.event
    return (
        f"{event.epoch:,}",
        event.name,
        _amount(event.delta or event.amount, verbose, signed=bool(event.delta)),
        _short(event.account, verbose),
        with_name(f"{event.node}", names.get(event.node)) if event.node >= 0 else "",
        _short(event.contract, verbose),
        _short(event.segment, verbose) + (f" #{event.index}" if event.index >= 0 else ""),
        event.detail,
        _short(event.evidence, verbose),
        line.tx_name,
        _short(line.tx_id, verbose),
    )


def _short(value: bytes, verbose: bool) -> str:
    text = id_text(value)
    return text if verbose or len(text) <= SHORT_CHARS else text[:SHORT_CHARS] + "…"
