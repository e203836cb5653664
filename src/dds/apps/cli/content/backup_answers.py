"""`dds backup --accept` and `--ended`: the owner's answers to a backup's alerts."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

from dds.apps.cli.common.asking import ask_yes
from dds.apps.cli.common.links import span_of
from dds.apps.cli.common.session import Session, with_client
from dds.primitives.text import counted, printable

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dds.client.session import ClientSession
    from dds.protocol.held_versions import Suspicion
    from dds.protocol.histories import History

OPTIONS: Final = frozenset({"paths", "name", "accept", "ended", "at", "until", "yes", "max_cost", "quiet", "wait"})


def settle(
    session: Session, names: Sequence[str], at: str | None, until: str | None, *, accept: bool, ended: bool, yes: bool
) -> None:
    from dds.client.histories.backing_up import find_backup
    from dds.client.histories.judging import choose_suspicions, end_backups
    from dds.protocol.held_versions import open_suspicions

    if session.given - OPTIONS:
        session.say("warning: --accept and --ended change no options; pass those to the next backup")
    when, limit = span_of(at), span_of(until)
    is_asked = not (when or limit or yes or session.json) and sys.stdin.isatty()

    async def work(client: ClientSession) -> None:
        for name in names:
            history = await find_backup(client, name)
            if accept and is_asked:
                chosen = [each for each in open_suspicions(history) if ask_yes(f"{_text(history, each)}. Accept it?")]
                await _accept(session, client, history, chosen)
            elif accept:
                await _accept(session, client, history, choose_suspicions(history, when, limit))
            if ended:
                await end_backups(client, history)
                text = "no more runs are expected. Its versions stay while they are paid: see 'dds list'"
                session.result({"name": history.label, "ended": True}, f"{history.label}: {text}")

    with_client(session, work)


async def _accept(session: Session, client: ClientSession, history: History, chosen: Sequence[Suspicion]) -> None:
    import asyncio

    from dds.client.alerts.backups import findings_of
    from dds.client.histories.judging import accept_changes
    from dds.protocol.held_versions import open_suspicions

    done = await accept_changes(client, history, chosen)
    left = open_suspicions(done.history)
    text = f"the next backup applies retention to {counted(done.released, 'held version')}"
    lines = [f"accepted {_text(history, each)}" for each in chosen]
    lines.append(f"{history.label}: {text if done.released else 'nothing is released' if left else 'nothing is held'}")
    session.result({"name": history.label, "released": done.released, "accepted": _rows(chosen), "open": _rows(left)}, lines)
    machine = await asyncio.to_thread(client.catalog.histories.machine)
    for each in findings_of(done.history, client.network.now_ms(), machine):
        session.say(f"warning: {each.found}; {each.todo}")


def _text(history: History, suspicion: Suspicion) -> str:
    from dds.client.alerts.backups import suspicion_date

    return printable(f"the backup of {history.label} of {suspicion_date(history, suspicion)}: {suspicion.why}")


def _rows(suspicions: Sequence[Suspicion]) -> list[dict[str, object]]:
    return [{"put_ms": each.put_ms, "why": each.why} for each in suspicions]
