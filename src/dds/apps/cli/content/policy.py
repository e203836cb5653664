"""`dds policy`: the rules by which `dds put --class auto` chooses a class, and how they apply to a path."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.session import Session, command, group, plain, with_client
from dds.apps.cli.content.cid import STDIN, HiddenOption, check_paths
from dds.primitives.errors import InputError
from dds.primitives.money import short_tokens
from dds.primitives.text import counted, printable
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dds.client.results import PutOptions
    from dds.client.session import ClientSession
    from dds.client.write.class_choice import Explanation
    from dds.placement.policy import Decision, Facts, PassedOver, Policy, Rule


def app() -> typer.Typer:
    """The `policy` group."""
    made = group("policy", "Manage the rules that choose a storage class.")
    for run in (show, init, check, explain):
        command(made)(run)
    return made


def show(session: Session) -> None:
    """Show the active rules and the file they come from."""
    from dds.storage.homes.policy_file import load_policy

    policy = load_policy(session.open_home(create=True))
    session.result(_policy_data(policy), "\n".join(_policy_lines(policy)))


def init(
    session: Session, force: Annotated[bool, typer.Option("--force", help="Overwrite an existing policy.toml.")] = False
) -> None:
    """Write the default rules to policy.toml for editing."""
    from dds.storage.homes.policy_file import write_default_policy

    path = write_default_policy(session.open_home(create=True), overwrite=force)
    session.result({"path": str(path)}, str(path))


def check(session: Session, file: Annotated[Path, typer.Argument(metavar="FILE", help="The rule file to check.")]) -> None:
    """Check a rule file for errors."""
    from dds.storage.homes.policy_file import read_policy

    policy = read_policy(file)
    session.result(_policy_data(policy), f"{policy.where}: {len(policy.rules)} rules, all valid")


def explain(
    session: Session,
    path: Annotated[Path, typer.Argument(metavar="PATH", help="A file or directory.")],
    hidden: HiddenOption = False,
    reads_per_day: Annotated[float | None, typer.Option(min=0, help="Assume this many reads per day.")] = None,
    idle_days: Annotated[float | None, typer.Option(min=0, help="Assume that it has not been read for this many days.")] = None,
    age_days: Annotated[float | None, typer.Option(min=0, help="Assume that it was first stored this many days ago.")] = None,
) -> None:
    """Show which rule matches a path, and why.

    Works offline.
    """
    from dataclasses import replace

    from dds.placement.policy import decide
    from dds.storage.homes.policy_file import load_policy
    from dds.storage.trees.source_facts import facts_of
    from dds.storage.trees.source_types import SourceOptions

    path = Path(*check_paths([str(path)]))
    policy = load_policy(session.open_home(create=True))
    facts = facts_of(path, SourceOptions(hidden=hidden))
    facts = replace(facts, reads_per_day=reads_per_day, idle_days=idle_days, age_days=age_days)
    decision = decide(facts, policy.rules)
    data = {"path": str(path), "rules": policy.where, "facts": plain(facts), "decision": plain(decision)}
    session.result(data, "\n".join([*_fact_lines(facts), *_decision_lines(decision, policy)]))


def explain_puts(session: Session, paths: list[str], options: PutOptions) -> None:
    """`dds put --explain`: nothing is stored."""
    if STDIN in paths:
        raise InputError("--explain cannot read standard input, because its size is unknown", hint="write it to a file first")

    async def work(client: ClientSession) -> None:
        for path in paths:
            found = await client.explain(Path(path), options)
            session.result({"path": path, **_data(found)}, "\n".join(describe(found)))

    with_client(session, work)


def describe(found: Explanation) -> list[str]:
    """An explanation for people, one fact per line."""
    from dds.client.payment.offers import readers_text

    chances = [
        f"             {row.node_loss:.0%} of nodes: {row.segment:.1e} per segment, {row.content:.1e} for any loss"
        for row in found.loss_chances
    ]
    if found.rules:
        by = f"rule {found.rule}{_label(found.label)} of {found.rules}: {found.why}" if found.rule else found.why
    else:
        by = found.why
    losses = found.losses_survived if found.links_losses_survived is None else found.links_losses_survived
    by_catalog = f"; with its ContentID, any {found.losses_survived}" if losses < found.losses_survived else ""
    lines = [
        *_fact_lines(found.facts),
        *_passed_lines(found.passed_over),
        f"class        {found.class_name}, {'by' if found.rules and found.rule else 'because'} {by}",
        f"readers      {readers_text(found.private)}",
        f"geometry     {counted(found.segments, 'segment')} on {found.nodes_per_segment} nodes each; class {found.k}+{found.m}",
        f"may lose     any {counted(losses, 'node')}{by_catalog}",
        f"loss of data if {found.assumption}:",
        *chances,
        f"on nodes     at most {human_bytes(found.stored_bytes)} for {human_bytes(found.block_bytes)} of "
        "blocks, before deduplication and compression",
    ]
    if found.term:
        lines.append(f"term         {found.term}")
    if found.archive_after_days is not None:
        lines.append(f"later        archive after {found.archive_after_days} days without a read")
    return lines + _cost_lines(found) + [f"note         {note}" for note in found.notes]


def _cost_lines(found: Explanation) -> list[str]:
    from dds.client.receipts import term_length

    if found.offer is not None:
        quote = found.offer.quote
        parts = f"rent {short_tokens(quote.rent)}, fee {short_tokens(quote.fee)}, reserve {short_tokens(quote.reserve)}"
        effect = [f"note         {found.offer.shortens_others}"] if found.offer.shortens_others else []
        return [f"cost         at most {short_tokens(quote.total, up=True)} for {term_length(found.offer)}: {parts}", *effect]
    return [f"cost         {found.no_offer or 'nothing: this network is free'}"]


def _data(found: Explanation) -> dict[str, object]:
    made = plain(found)
    assert isinstance(made, dict)
    return made


def _fact_lines(facts: Facts) -> list[str]:
    size = "unknown" if facts.size_bytes is None else f"{human_bytes(facts.size_bytes)} ({facts.size_bytes} bytes)"
    reads = "unknown until it is stored" if facts.reads_per_day is None else f"{facts.reads_per_day:g} reads per day"
    lines = [
        f"name         {printable(facts.name)}, a {facts.kind}",
        f"type         {'mostly ' * (facts.kind == 'directory')}{facts.content_type}",
        f"size         {size}",
        f"popularity   {reads}",
    ]
    if facts.age_days is not None:
        lines.append(f"age          {facts.age_days:g} days")
    if facts.idle_days is not None:
        lines.append(f"not read for {facts.idle_days:g} days")
    return lines


def _decision_lines(decision: Decision, policy: Policy) -> list[str]:
    by = f"rule {decision.rule}{_label(decision.label)} of {policy.where}: " if decision.rule else ""
    lines = [
        *_passed_lines(decision.passed_over),
        f"class        {decision.class_name}, {'by' if by else 'because'} {by}{decision.why}",
    ]
    if decision.term:
        lines.append(f"term         {decision.term}")
    if decision.archive_after_days is not None:
        lines.append(f"later        archive after {decision.archive_after_days} days without a read")
    return lines


def _passed_lines(passed: Sequence[PassedOver]) -> list[str]:
    return [f"not rule {rule.number:<4}{rule.label or 'no label'}: {rule.why}" for rule in passed]


def _label(label: str) -> str:
    return f" ({label})" if label else ""


def _policy_lines(policy: Policy) -> list[str]:
    lines = [f"rules from {policy.where}; the first match applies"]
    for rule in policy.rules:
        lines.append(f"{rule.number:>3}  {_outcome(rule)}{_label(rule.label)}")
        lines += [f"     if {condition.wants}" for condition in rule.conditions]
    return lines


def _outcome(rule: Rule) -> str:
    text = f"{rule.class_name} {rule.geometry}"
    text += f", for {rule.term}" if rule.term else ""
    return text + (f", archive after {rule.archive_after_days} days unread" if rule.archive_after_days is not None else "")


def _policy_data(policy: Policy) -> dict[str, object]:
    rules = [
        {
            "rule": rule.number,
            "label": rule.label,
            "conditions": {condition.key: condition.wants for condition in rule.conditions},
            "class": rule.class_name,
            "k": rule.geometry.k,
            "m": rule.geometry.m,
            "term": rule.term,
            "archive_after_days": rule.archive_after_days,
        }
        for rule in policy.rules
    ]
    return {"where": policy.where, "rules": rules}
