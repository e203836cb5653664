"""Words the answers of `dds status` and the gateway's page, and orders what to do next. It does no I/O.

Data is called safe only if a new machine with the key backup could get all of it, as confirmed just now. It is called
unreadable only if other nodes did answer.
Source: docs/manual/monitoring.md, "`dds status`".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from dds.client.checks.catalog import CATALOG_OFF, CATALOG_UNREAD, CATALOG_UNSENT
from dds.client.checks.contents import UNREADABLE, Records
from dds.client.checks.network import RollCall
from dds.client.checks.safeguards import BACKUP_NOT_MOVED, NO_ALERTS, NO_KEY_BACKUP, NOT_AT_BOOT, OLD_KEY_BACKUP
from dds.client.checks.schedules import SCHEDULE, UNSCHEDULED
from dds.client.objects.listing import ContentRow, stored_rows
from dds.client.objects.stored_until import earliest_text, first_to_end, is_estimate, until_fields
from dds.placement.sizing import NODES_MIN
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol.verdict import ASPECTS, OUTSIDE, PEERS, SERVES, VERDICT, Check, Verdict
from dds.storage.homes.addresses import NO_LEDGER_HINT

LABELS: Final = {
    "data": "Data",
    "until": "Until",
    "backups": "Backups",
    "room": "Space",
    "nodes": "Nodes",
    "ledger": "Ledger",
    "node": "My node",
}
LEDGER_STOPPED: Final = "ledger-stopped"
LEDGER_LOST: Final = "ledger-lost"
LINK: Final = "an address, log or index"
ENDING: Final = ("ends", "grace", "not-renewed")
# By code, or else by name. Failures come before all warnings. A cause comes before its effects, and a loss before a risk.
ORDER: Final = (
    *(
        "home",
        "config",
        "key",
        "identity",
        LEDGER_STOPPED,
        "bootstrap",
        LEDGER_LOST,
        "hosts",
        "contents",
        "urgent-money",
        SERVES,
    ),
    *(
        NO_KEY_BACKUP,
        BACKUP_NOT_MOVED,
        "uploads",
        "alert",
        SCHEDULE,
        "catalog",
        "money",
        "renewal",
        OLD_KEY_BACKUP,
        "node",
        PEERS,
        OUTSIDE,
        *ASPECTS,
    ),
    *("relays", "witnesses", "nodes", "space", "archive", NOT_AT_BOOT, NO_ALERTS),
)
FOR_READERS: Final = ("disk", "rules-scheduled", "catalog", "alert")  # the warnings that concern a home that only reads


@dataclass(slots=True)
class Findings:
    """All that the checks have found. The defaults claim nothing."""

    records: Records
    checks: list[Check] = field(default_factory=list)
    network: str = ""  # empty if the home has joined none
    is_reader: bool = False  # it stores nothing, and runs nothing
    is_paid: bool = False  # the network has a ledger
    has_ledger: bool = False  # which has answered
    is_listed: bool = False  # `records` were read
    has_terms: bool = False  # and the ledger has confirmed their dates
    roll: RollCall | None = None
    health: Verdict | None = None  # of the home's node, if it has one

    def named(self, *names: str) -> list[Check]:
        return [each for each in self.checks if each.name in names or each.fact("code") in names]


@dataclass(frozen=True, slots=True)
class Answer:
    state: str
    text: str
    facts: dict[str, object] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Status:
    network: str
    answers: dict[str, Answer]  # by the keys of LABELS
    steps: Sequence[Check]  # most urgent first
    checks: Sequence[Check]

    def to_dict(self) -> dict[str, Any]:
        answers = {name: {"state": each.state, "text": each.text, **each.facts} for name, each in self.answers.items()}
        steps = [
            {"name": each.name, "code": each.fact("code"), "grade": each.grade, "found": each.found, "todo": each.todo}
            for each in self.steps
        ]
        return {"network": self.network or None, **dict.fromkeys(LABELS), **answers, "next": steps}


def summarize(found: Findings) -> Status:
    answers: dict[str, Answer | None] = {}
    if found.network:
        answers = {
            "data": _data(found),
            "until": _until(found),
            "backups": _backups(found),
            "room": _room(found),
            "nodes": _nodes(found),
        }
        answers["ledger"] = _ledger(found)
    answers["node"] = None if found.health is None else _node(found.health)
    # These were confirmed just now, unlike the records that `dds doctor` shows.
    checks = [replace(each, grade="fail") if each.fact("code") in UNREADABLE else each for each in found.checks]
    checks = [_feasible(each, found) for each in checks]
    checks.sort(key=_urgency)
    given = {name: each for name, each in answers.items() if each is not None}
    return Status(found.network, given, _steps(checks, is_reader=found.is_reader), checks)


def _feasible(check: Check, found: Findings) -> Check:
    """Do not send the user to a repair that cannot work yet."""
    if check.fact("code") != "at-risk":
        return check
    if found.is_paid and not found.has_ledger:
        return replace(check, todo=f"once the ledger answers again, run: {check.todo}")
    if found.roll is not None and found.roll.shortage():
        return replace(check, todo=f"bring the nodes back; if they are gone for good, invite others and run: {check.todo}")
    return check


def _urgency(check: Check) -> tuple[int, int, str]:
    keys = ("urgent-money" if check.fact("is_urgent") else "", check.fact("code"), check.name)
    place = next((ORDER.index(each) for each in keys if each in ORDER), len(ORDER))
    return ("fail", "warn", "ok").index(check.grade), place, check.name


def _steps(checks: Sequence[Check], *, is_reader: bool) -> list[Check]:
    """Leave out what only repeats another finding."""
    names = {each.name for each in checks if each.grade != "ok"}
    steps: dict[str, Check] = {}
    for check in checks:
        code = check.fact("code")
        is_repeated = (
            check.name == VERDICT
            or (check.name == "renewal" and "money" in names)
            or (code == "no-ledger" and "hosts" in names)
        )
        is_for_others = is_reader and check.grade != "fail" and check.name not in FOR_READERS and code not in FOR_READERS
        if (check.grade != "ok" or check.is_advice) and not is_repeated and not is_for_others:
            steps.setdefault(check.found, check)
    return list(steps.values())


def _data(found: Findings) -> Answer:
    records = found.records
    stored = stored_rows(records.rows)
    objects = sum(row.count for row in stored)
    size_bytes = sum(row.size_bytes for row in stored)
    unchecked = sum(row.count for row in stored if _is_unchecked(row))
    unreadable = records.count(*UNREADABLE)
    stated = [row.losses_survived for row in records.rows if row.losses_survived is not None]
    losses = None if any(map(_is_unchecked, records.rows)) else min(stated, default=None)
    facts: dict[str, object] = {"objects": objects, "size_bytes": size_bytes, "unchecked": unchecked, "unreadable": unreadable}
    facts["losses_survived"] = losses
    if not found.is_listed:
        return Answer("unknown", "Unknown: this home cannot tell what you have stored.", dict.fromkeys(facts))
    if not (objects or records.held or records.is_partial or found.named(CATALOG_UNREAD)):
        return Answer("empty", "This home has stored nothing. To back up a folder: dds backup DIR --every day", facts)
    whole = f"{counted(objects, 'object')} ({human_bytes(size_bytes)})"
    risks = _risks(found)
    doubts = _doubts(found, unchecked, objects)
    if records.has(*UNREADABLE):
        what = f"{unreadable:,} of {whole}" if unreadable else LINK
        text = f"Not readable now: {what}. Nothing is lost if enough of the holders come back."
        return Answer("unreadable", text, facts)
    if risks:
        confirmed = _sentence(doubts) if doubts else f"{whole} can be read now." * (not records.has("ended"))
        return Answer("at-risk", f"At risk: {'; '.join(risks)}. {confirmed if objects else ''}".strip(), facts)
    if doubts:
        return Answer("unknown", f"Unknown: {'; '.join(doubts)}. This does not mean that anything is lost.", facts)
    despite = ", although some holders are down" if records.has("silent") else ""
    safe = "Safe for now" if any(each.grade != "ok" for each in found.named("renewal", "money")) else "Safe"
    keys = "the key to your data is" if found.named(OLD_KEY_BACKUP) else "your keys are"
    after = f" Any {counted(losses, 'node')} may be lost." if losses else ""
    return Answer("safe", f"{safe}: {whole} can be read{despite}, and {keys} backed up.{after}", facts)


def _is_unchecked(row: ContentRow) -> bool:
    return row.verdict is None and row.term != "ended"


def _risks(found: Findings) -> list[str]:
    records = found.records
    troubles = (
        (["unregistered"], "is missing from the ledger", "are missing from the ledger"),
        (["at-risk"], "has little redundancy left", "have little redundancy left"),
        (["weak-link"], "depends on too few nodes", "depend on too few nodes"),
        (["ended"], "has expired", "have expired"),
        (ENDING, "expires soon", "expire soon"),
    )
    counts = (
        *((records.count(*codes), one, many) for codes, one, many in troubles),
        (records.held, "is only on this machine", "are only on this machine"),
        (sum(row.count for row in records.rows if row.health == "partial"), "is incomplete", "are incomplete"),
    )
    risks = [f"{counted(count, 'object')} {one if count == 1 else many}" for count, one, many in counts if count]
    risks += [f"{LINK} {one}" for codes, one, _ in troubles if records.has(*codes) and not records.count(*codes)]
    if found.named("backup-suspicious", "backup-failed", "backup-stopped", "backup-options", UNSCHEDULED):
        risks.append("a backup needs your attention")
    if found.named("backup-partial"):
        risks.append("a backup lacks entries that could not be read")
    if found.named(CATALOG_UNSENT, CATALOG_OFF):
        risks.append("a new machine would not find all of your objects")
    if found.named("release-pending"):
        risks.append("data that you need is about to be deleted")
    if found.named(BACKUP_NOT_MOVED):
        risks.append("your key backup may exist only on this machine")
    return risks + ["you have no key backup"] * bool(found.named(NO_KEY_BACKUP))


def _doubts(found: Findings, unchecked: int, objects: int) -> list[str]:
    doubts = []
    if found.records.is_partial:
        doubts.append("your list of objects is not restored yet")
    elif found.named(CATALOG_UNREAD):
        doubts.append("the catalog on the network could not be read")
    if unchecked:
        doubts.append(f"{f'{unchecked:,} of ' * (unchecked < objects)}{counted(objects, 'object')} could not be checked")
    elif any(map(_is_unchecked, found.records.rows)):
        doubts.append(f"{LINK} could not be checked")
    if objects and found.is_paid and not found.has_terms:
        readable = "" if unchecked else "your data can be read, but "
        doubts.append(f"{readable}the ledger has not confirmed the payment")
    if any(each.name == "safeguard" and each.fact("code") is None for each in found.checks):
        doubts.append("the key backup could not be checked")
    return doubts


def _sentence(parts: Sequence[str]) -> str:
    text = "; ".join(parts)
    return f"{text[:1].upper()}{text[1:]}."


def _until(found: Findings) -> Answer | None:
    rows = found.records.rows
    if not rows:
        return None
    if not found.is_paid:
        return Answer("unknown", f"Unknown, because this home names no ledger: {NO_LEDGER_HINT}.", until_fields(None))
    paid = [row for row in rows if row.term in ("paid", "unknown") and row.stored_until_ms]
    if (first := first_to_end(paid)) is None:
        if all(row.term == "ended" for row in rows):
            return Answer("ended", "Nothing is paid for any longer.", until_fields(None))
        return Answer("unknown", "Unknown: the ledger has not confirmed a date.", until_fields(None))
    date = earliest_text(first, found.records.now_ms, sum(row.count for row in paid))
    if not found.has_terms or first.term == "unknown":
        return Answer("unknown", f"Not confirmed. At the last check: {date.removeprefix('? was ')}.", until_fields(first))
    if is_estimate(first):
        return Answer("renewed", _sentence([f"{date}, with automatic renewal at today's price"]), until_fields(first))
    if first.kept_term:
        return Answer("renewed", _sentence([f"{date}; the home's daemon renews it while it runs"]), until_fields(first))
    return Answer("ends", _sentence([date.replace("GRACE ", ""), "nothing pays for a renewal"]), until_fields(first))


def _backups(found: Findings) -> Answer | None:
    if not (checks := found.named(SCHEDULE)):
        return None
    is_well = all(each.grade == "ok" and not each.fact("problem") for each in checks)
    text = "; ".join(each.found for each in checks)
    return Answer("ok" if is_well else "warning", f"{text}.", {"schedules": [each.detail for each in checks]})


def _room(found: Findings) -> Answer:
    facts = dict.fromkeys(("used_bytes", "usable_bytes", "safe_bytes"))
    shortage = "" if found.roll is None else found.roll.shortage()
    blocked = f"Nothing can be stored now: {shortage}."
    if not found.is_paid and shortage:
        return Answer("blocked", blocked, facts)
    if not found.is_paid:
        return Answer("unknown", "Not counted without a ledger. For each node's space: dds top", facts)
    checks = found.named("space") or found.named("archive")
    if found.has_ledger and not checks and shortage and found.roll is not None and len(found.roll.asked) >= NODES_MIN:
        return Answer("blocked", blocked, facts)  # the ledger has marked them offline
    if found.has_ledger and not checks:
        return Answer("none", f"None yet: storing needs at least {NODES_MIN} storage nodes.", facts)
    if not checks or checks[0].detail is None:
        return Answer("unknown", "Unknown: it could not be read from the ledger.", facts)
    facts = {name: checks[0].fact(name) for name in facts}
    if shortage:
        return Answer("blocked", blocked, facts)
    if checks[0].grade == "ok":
        return Answer("ok", f"In the network, {checks[0].found}.", facts)
    return Answer("low", f"Nearly full: {checks[0].found}.", facts)


def _nodes(found: Findings) -> Answer:
    roll = found.roll
    if roll is None or not roll.asked or found.named("bootstrap"):
        facts: dict[str, object] = {"asked": None, "down": None} if roll is None else roll.to_dict()
        if roll is not None and not roll.asked:
            return Answer("none", "The network has no storage node yet.", facts)
        if not found.named("bootstrap"):
            return Answer("unknown", "Unknown: they could not be asked in time.", facts)
        why = "The ledger does, so this machine is online." if found.has_ledger else "This machine may be offline."
        return Answer("unknown", f"None answers. {why}", facts)
    text = f"{len(roll.asked) - len(roll.silent)} of {len(roll.asked)} answer{'s' * (len(roll.asked) == 1)}"
    if roll.silent:
        return Answer("down", f"{text}. Down: {roll.silent_text()}.", roll.to_dict())
    return Answer("ok", f"{text}.", roll.to_dict())


def _ledger(found: Findings) -> Answer | None:
    if not found.is_paid:
        return None
    if not found.has_ledger:
        return Answer("unknown", "No answer. Reading works without it; storing and renewing do not.")
    if any(each.grade != "ok" for each in found.named("hosts")):
        return Answer("warning", "It answers, but not all of its hosts are in order.")
    return Answer("ok", "It answers.")


def _node(health: Verdict) -> Answer:
    codes = [each.code for each in health.findings]
    if "stopped" in codes:
        return Answer("stopped", "It is not running, or does not answer.", {"findings": codes})
    text = {"ok": "Healthy.", "warning": "It runs, but needs a look", "failing": "It runs, but is failing"}[health.state()]
    return Answer(health.state(), text + (f" ({', '.join(codes)})." if codes else ""), {"findings": codes})
