"""Asks the owner about the options that a backup got after a revoked key's restore point. protocol/claims.py decides.

Source: docs/manual/backups.md, "After a revocation".
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator
from typing import Any, Final

from dds import platforms
from dds.primitives.money import format_tokens
from dds.primitives.text import printable
from dds.protocol.histories import History, source_text
from dds.protocol.quote import price_per_tib_month
from dds.protocol.retention import policy_text
from dds.protocol.verdict import Finding
from dds.wire.histories import Claim

UNCONFIRMED: Final = "backup-options"
_GEOMETRY: Final = frozenset(("class_name", "k", "m"))


def claim_findings(history: History) -> list[Finding]:
    findings = []
    for source, own in history.by_source.items():
        if own.claim is None:
            continue
        path = platforms.fsdecode(source.path) or "PATH"
        options = shlex.join(_flags(own.claim, path))
        naming = ["--name", history.full_label] * (os.path.basename(path) != history.name)
        where = f" from {source_text(source)}" if len(history.by_source) > 1 else ""
        found = (
            f"the backup of {history.label}{where} has options from a key that is now revoked, which a thief could have set: "
            f"{options}. Until you answer, it skips what they exclude, removes no version, and ignores the rest"
        )
        todo = f"confirm them, or give each another value: dds backup {shlex.join([path, *naming])} {options}"
        if where:
            todo = f"if that source is not yours: dds rm {shlex.quote(history.only(source).label)} --all-versions; else {todo}"
        findings.append(Finding(UNCONFIRMED, printable(found), printable(todo), is_problem=True))
    return findings


def _flags(claim: Claim, source: str) -> Iterator[str]:
    said, changed = claim.settings, claim.changed or ()
    if _GEOMETRY.intersection(changed):
        yield from ("--class", said.class_name)
        yield from () if said.k is None else ("-k", str(said.k), "-m", str(said.m))
    for name in (each for each in changed if each not in _GEOMETRY):
        flag = name.replace("_", "-")
        value: Any = getattr(said, name, "")
        if name == "exclude_files":
            flag, value = (
                "exclude-file",
                tuple(os.path.join(source, platforms.fsdecode(each.path)) for each in said.exclude_files),
            )
        elif name == "price_max":
            flag, value = "max-price", "" if said.price_max is None else format_tokens(price_per_tib_month(said.price_max))
        if isinstance(value, bool):
            yield f"--{flag}" if value else f"--no-{flag}"
        else:
            for each in (value or ("",)) if isinstance(value, tuple) else (value,):
                yield from (f"--{flag}", each)
    yield from policy_text(claim.retention).split()
