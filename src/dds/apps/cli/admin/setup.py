"""`dds setup`: offers the safeguards that a home lacks. `dds network create` and `join` end with it.

Each offer runs the command that scripts use. Source: docs/manual/network.md, "Safeguards".
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress

import typer

from dds.apps.cli.admin.setup_keys import KeyBackup, WorkingKey
from dds.apps.cli.admin.setup_offer import Offer, Standing
from dds.apps.cli.admin.setup_upkeep import Alerts, Renewal, StartAtBoot
from dds.apps.cli.common import exits
from dds.apps.cli.common.ledger_text import facts
from dds.apps.cli.common.session import Session, command, command_hint
from dds.primitives.errors import DDSError


def register(app: typer.Typer) -> None:
    command(app)(setup)


def setup(session: Session) -> None:
    """Offer the safeguards that this home lacks.

    These are a key backup, a working key, automatic renewal, alerts, and starting at boot. Enter accepts each default. Safe to
    repeat. Without a terminal, or with --json, it changes nothing, and lists each safeguard with the command that sets it up.
    """
    session.open_home().client_config()
    if is_at_terminal(session):
        if not offer_safeguards(session):
            raise typer.Exit(exits.FAILED)
        return
    found = {offer.name: standing for offer in _offers(KeyBackup(session)) if (standing := _examined(offer))}
    data = [{"name": name, "state": each.state, "found": each.found, "todo": each.todo} for name, each in found.items()]
    session.result({"safeguards": data}, _table(found))


def is_at_terminal(session: Session) -> bool:
    """Whether somebody reads and answers. A command whose output is captured is part of a script."""
    return not session.json and all(each.isatty() for each in (sys.stdin, sys.stdout, sys.stderr))


def offer_safeguards(session: Session) -> bool:
    """Returns whether all that was accepted has worked. A failure of one offer does not keep the others from being made."""
    backup = KeyBackup(session)
    again = command_hint("setup", session)
    found: dict[str, Standing] = {}
    has_worked = True
    try:
        for offer in _offers(backup):
            standing = _examined(offer)
            if standing is not None and standing.state == "missing":
                session.say("")
                has_worked &= _made(offer, offer.make)
                standing = _examined(offer)
            if offer is backup:
                has_worked &= _made(offer, backup.hand_over)
            if standing is not None:
                found[offer.name] = standing
    except (KeyboardInterrupt, exits.Interrupted, typer.Abort) as error:
        session.say("")
        with suppress(DDSError):
            backup.tell_what_to_keep()
        hint = f"this home has joined its network; to go on with its safeguards, run: {again}"
        if isinstance(error, typer.Abort):  # the end of the input
            session.say(hint)
            raise
        raise exits.Interrupted(hint) from None
    if standing := _examined(backup):  # it may have been handed over, or replaced for the working key
        found[backup.name] = standing
    for line in "", *_table(found).splitlines():
        session.say(line)
    if any(each.state != "done" for each in found.values()):
        session.say(f"to be asked again about what is left, run: {again}")
    return has_worked


def _offers(backup: KeyBackup) -> Iterator[Offer]:
    """The backup comes first, since a working key needs it. Alerts may add a daemon, which then has to start at boot."""
    session = backup.session
    yield from (backup, WorkingKey(backup), Renewal(session), Alerts(session), StartAtBoot(session))


def _examined(offer: Offer) -> Standing | None:
    try:
        return offer.examine()
    except DDSError as error:
        return Standing("later", f"cannot tell: {error.message}")


def _made(offer: Offer, step: Callable[[], object]) -> bool:
    try:
        step()
    except DDSError as error:
        offer.session.say(f"warning: {offer.name}: {error.message}" + (f"; {error.hint}" if error.hint else ""))
        return False
    return True


def _table(found: dict[str, Standing]) -> str:
    return facts([(name, each.found + (f"; {each.todo}" if each.todo else "")) for name, each in found.items()])
