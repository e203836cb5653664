"""Finds what an upgrade still needs. It changes nothing, and is silent once all is done.

Source: CHANGELOG.md, "Upgrading".
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from dds import __version__
from dds.client.payment.books import find_all
from dds.ledger.host_records import Voters
from dds.ledger.records import KNOWN_RULES, PARAMS, UPGRADE, VOTERS, Upgrade
from dds.ledger.rules.upgrade import NEWEST
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.poll import bond_share
from dds.placement.roles import storage_role
from dds.platforms.mounts import file_system
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, short_id
from dds.primitives.text import counted, printable
from dds.protocol.ledger_words import ask_text, span_text
from dds.protocol.terms import LedgerSnapshot, above_limit, epoch_begins_ms
from dds.protocol.verdict import Check
from dds.runtime.dates import date_text
from dds.storage.client_state.standing_terms import StandingTerms
from dds.storage.trees.source import SourceOptions
from dds.storage.trees.source_facts import missed_entries

NAME: Final = "upgrade"
NAMED_MAX: Final = 5
SOURCES_S: Final = 20.0  # no further path is begun after this
PRICE_ROOM_PERCENT_MIN: Final = 25  # a new contract has 100


def _warn(code: str, found: str, todo: str) -> Check:
    return Check(NAME, "warn", printable(found), printable(todo), {"code": code})


def _named(names: Sequence[str]) -> str:
    return ", ".join(names[:NAMED_MAX]) + (f" and {len(names) - NAMED_MAX:,} more" if len(names) > NAMED_MAX else "")


def check_sources(sources: Mapping[str, bool]) -> Iterator[Check]:
    """`sources`: the paths that only earlier releases have put, and whether each was public."""
    end_s = time.monotonic() + SOURCES_S
    unsound: list[str] = []
    unchecked: list[str] = []
    for source, is_public in sources.items():
        if time.monotonic() > end_s:
            unchecked.append(source)
            continue
        try:
            if not file_system(Path(source)).shows_changes:
                unsound.append(source)
            if is_public and os.path.isdir(source) and (missed := missed_entries(Path(source), SourceOptions())):
                todo = "look with 'dds ls'; correct the pattern, store it again, and erase the old versions: dds rm --erase"
                yield _warn("missed-pattern", f"an earlier release may have published too much: {_named(missed)}", todo)
        except (OSError, DDSError):
            unchecked.append(source)
    if unsound:
        found = f"an earlier release may have kept old bytes of changed files, which this file system hides: {_named(unsound)}"
        yield _warn("stale-files", found, "put or publish each again; every file is then read")
    if unchecked:
        found = f"not checked, because they are missing, unreadable or too many: earlier puts of {_named(unchecked)}"
        yield Check(NAME, "ok", printable(found), detail={"code": "unchecked-sources", "count": len(unchecked)})


def check_contracts(books: LedgerSnapshot, usual: StandingTerms) -> Iterator[Check]:
    """Before rules 10, a put could leave its --term or --max-price in the contract. No later put sets them back."""
    if not books.rules_epoch:
        return
    params = books.params
    for identifier, contract in books.contracts.items():
        if contract.cancelled_epoch >= 0 or contract.opened_epoch >= books.rules_epoch:
            continue
        name = contract.class_name
        if (epochs := usual.of(identifier)) not in (None, contract.term_epochs):
            found = f"contract {name} has a term of {span_text(contract.term_epochs, params)}, perhaps from an earlier put"
            yield _warn("contract-term", found, f"set it back, or confirm it: dds contract set {name} --term {epochs}")
        price = books.chain.lane(storage_role(name)).price
        if 100 * contract.price_max < (100 + PRICE_ROOM_PERCENT_MIN) * price:
            limit = ask_text(contract.price_max, params)
            today = ask_text(price, params)
            found = f"contract {name} pays at most {limit}, perhaps from an earlier put; the price is {today}"
            yield _warn("contract-price", found, above_limit(params, contract, price).hint or "")


def _release(software: str) -> list[int]:
    """Empty for another program."""
    found = re.match(r"dds/(\d+)\.(\d+)", software)
    return [int(each) for each in found.groups()] if found else []


def check_software(software: Mapping[NodeID, str], label: Callable[[NodeID], str] = short_id) -> list[Check]:
    """One upgraded node accepts new rules for its whole operator, so the votes do not show the others."""
    own = _release(f"dds/{__version__}")
    older = sorted(label(node) for node, each in software.items() if [] < _release(each) < own)
    found = f"an older release runs on {len(older)} of {counted(len(software), 'known node')}: {_named(older)}"
    return [_warn("old-nodes", found, "their operators should upgrade and restart them, one at a time")] if older else []


async def check_rules(ledger: LedgerClient) -> list[Check]:
    """Raises DDSError if the ledger is unreachable."""
    upgrade, voters, params = await ledger.find_many([(UPGRADE, b""), (VOTERS, b""), (PARAMS, b"")])
    upgrade = upgrade or Upgrade()
    if upgrade.next_version:
        found = f"ledger rules {upgrade.next_version} begin on {date_text(epoch_begins_ms(params, upgrade.next_epoch))}"
        whom = "this machine" if upgrade.next_version > NEWEST else "all ledger hosts, nodes, servers and clients"
        return [_warn("rules-scheduled", found, f"upgrade {whom} before then: older releases will refuse the ledger")]
    if upgrade.version >= NEWEST:
        return []
    voters = voters or Voters()
    operators = [account for account, _ in voters.bonds]
    accepted = await find_all(ledger, KNOWN_RULES, operators)
    behind = [account for account, known in zip(operators, accepted, strict=True) if known is None or known.number < NEWEST]
    found = f"the ledger still has rules {upgrade.version}"
    if behind:
        share = bond_share(voters.bond_of(behind), voters.total)
        found += (
            f": {len(behind)} of {counted(len(operators), 'operator')}, with {share}, "
            f"did not accept rules {NEWEST} yet ({_named([short_id(each) for each in behind])})"
        )
    return [_warn("rules-waiting", found, "upgrade the ledger's hosts, then nodes with two thirds of the votes")]
