"""`dds node lost`: what the operator says of a disk that has lost much of what the ledger pays for.

Few lost shares the node sees to by itself. Where many are missing, or all, the disk may just not be mounted: then the node
waits for this word (storage/lost_word.py), and without its store it does not even start (storage/store_identity.py).
"""

from __future__ import annotations

from typing import Annotated

import typer

from dds.apps.cli.node_home import load
from dds.apps.cli.session import Session, command_hint
from dds.primitives.errors import ConfigError, InputError


def lost(
    session: Session,
    rebuild: Annotated[
        bool, typer.Option("--rebuild", help="This is the right disk: get from other nodes what it lacks. Costs no collateral.")
    ] = False,
    report: Annotated[
        bool,
        typer.Option("--report", help="Give it up: others get it. Costs less of the collateral than being caught."),
    ] = False,
) -> None:
    """Tell this home's node what to do where its disk has lost much. First see whether the disk is mounted."""
    from dds.runtime import processes
    from dds.storage.lost_word import LostWord, read_lost_word, say_lost
    from dds.storage.store_identity import HINT, accept_next_store, check_store

    if rebuild and report:
        raise InputError("--rebuild and --report are two things", hint="give one of them")
    node, config = load(session)
    try:
        check_store(node)
        absent = ""
    except ConfigError as error:
        absent = error.message
    if not config.ledger and not absent:
        raise InputError("no ledger counts on this node for anything")
    word = LostWord.REBUILD if rebuild else LostWord.REPORT if report else None
    if word is None and absent:
        session.result({"said": None}, f"the node does not start: {absent}")
        session.say(f"hint: {HINT}")
        return
    if word is not None and config.ledger:
        say_lost(node.root, word)
    if absent:
        accept_next_store(node)
    word = word or read_lost_word(node.root)
    text = {
        None: "nothing is said: the node sees to a few lost shares by itself, and waits where many are missing",
        LostWord.REBUILD: "it gets from others what its disk lacks",
        LostWord.REPORT: "it gives up what its disk lacks",
    }
    unpaid = "it goes on with the disk that it finds; without a ledger, the owners repair what it held"
    session.result({"said": None if word is None else word.value}, text[word] if config.ledger else unpaid)
    if word is not None and not processes.find([node.root]):
        session.say(f"it does so when it is started: {command_hint('node run', session)}")
