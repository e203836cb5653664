"""`dds node lost`: tell a node what to do after its disk lost many shares.

A node rebuilds a few lost shares automatically. If many are missing, the disk may just be unmounted, so the node waits for the
operator's decision. Without its store it does not start at all.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

from dds.apps.cli.common.node_home import load, start_hint
from dds.apps.cli.common.session import Session
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.errors import ConfigError, DDSError, InputError
from dds.primitives.text import counted
from dds.protocol.verdict import Check

if TYPE_CHECKING:
    from collections.abc import Iterator

    from dds.storage.homes.home import NodeConfig, NodeHome


def lost(
    session: Session,
    rebuild: Annotated[
        bool,
        typer.Option(
            "--rebuild",
            help="Confirm that this is the right disk, and rebuild the missing shares from other nodes. Costs no collateral.",
        ),
    ] = False,
    report: Annotated[
        bool,
        typer.Option(
            "--report",
            help="Report the shares as lost so that other nodes take them over. Costs less collateral than failing audits.",
        ),
    ] = False,
) -> None:
    """Tell the node what to do after its disk lost data.

    First check that the disk is mounted. Without an option, shows the current decision.
    """
    from dds.runtime import processes
    from dds.storage.fragments.disks import MISSING_HINT
    from dds.storage.fragments.store_identity import HINT, accept_next_store, check_store, journal_copies
    from dds.storage.node_state.loss_decision import LossDecision, read_loss_decision, write_loss_decision

    if rebuild and report:
        raise InputError("--rebuild and --report cannot be combined", hint="give one of them")
    node, config = load(session)
    try:
        check_store(node)
        absent = hint = ""
    except ConfigError as error:
        absent = error.message
        hint = error.hint or HINT
    if not config.ledger and not absent:
        raise InputError("this node has no ledger, so there are no paid shares to rebuild or report")
    word = LossDecision.REBUILD if rebuild else LossDecision.REPORT if report else None
    if word is None and absent:
        state = "serves only its other disks" if hint == MISSING_HINT or journal_copies(node) else "cannot start"
        session.result({"said": None}, f"the node {state}: {absent}")
        session.say(f"hint: {hint}")
        return
    if absent:
        accept_next_store(node)
        session.say(f"the node goes on with {node.store_dir}, without any disk that is missing now")
        session.say("once it runs, 'dds node move DIR' or 'dds node add-disk DIR' gives it a new disk")
    if word is not None and config.ledger:  # only now, because a running node acts on it at once
        write_loss_decision(node.root, word)
    word = word or read_loss_decision(node.root)
    text = {
        None: "no decision recorded: the node rebuilds a few lost shares automatically, and waits for you if many are missing",
        LossDecision.REBUILD: "the node will rebuild the missing shares from other nodes",
        LossDecision.REPORT: "the node will report the missing shares as lost",
    }
    unpaid = "the node will continue with the current disk; it starts once it has a ledger"
    session.result({"said": None if word is None else word.value}, text[word] if config.ledger else unpaid)
    if word is not None and not processes.find([node.root]):
        session.say(f"this takes effect when you start the node: {start_hint(session, node)}")


def check_store_of(files: NodeHome, config: NodeConfig, health: dict[str, Any] | None) -> Iterator[Check]:
    """Report only problems: a missing or swapped store, missing paid shares, or a declared loss that is not resolved yet."""
    from dds.storage.fragments.store_identity import HINT, check_store
    from dds.storage.node_state.loss_decision import LossDecision, read_loss_decision

    if STORAGE_ROLES.isdisjoint(config.roles):
        return
    try:
        check_store(files)
    except DDSError as error:
        yield Check("store", "fail", error.message, error.hint or HINT)
        return
    word = read_loss_decision(files.root) if config.ledger else None
    missing, unchecked = (health or {}).get("missing"), (health or {}).get("unchecked_shares")
    task, wait = "loss report" if word == LossDecision.REPORT else "rebuild", "keep the node running until this is done"
    if missing and missing["waits_for_operator"]:
        yield Check("store", "fail", f"the store lacks {counted(missing['shares'], 'paid share')}", HINT)
    elif missing:
        yield Check("store", "warn", f"{task} in progress: {counted(missing['shares'], 'paid share')} still missing", wait)
    if unchecked:
        found = f"{task} pending: {counted(unchecked, 'share')} that just arrived cannot be checked yet, usually for an hour"
        yield Check("store", "warn", found, wait)
    elif word is not None and not missing:
        yield Check("store", "warn", f"{task} pending: the node has not compared its store with the ledger yet", wait)
