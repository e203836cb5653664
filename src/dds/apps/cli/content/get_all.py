"""`dds get --all`: write everything that an identity has as plain files."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Final

from typer import Exit

from dds.apps.cli.common import exits
from dds.apps.cli.common.read_prompt import read_prompt
from dds.apps.cli.common.root_key import read_backup
from dds.apps.cli.common.session import Session, fields, progress_on, run_async
from dds.client.get_all.run import get_all
from dds.client.get_all.writer import GetAllResult, Problem
from dds.primitives.errors import UnavailableError
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.storage.homes.home import home_path
from dds.storage.trees.screening import RENAMING_HINT

PROBLEMS_SHOWN_MAX: Final = 20  # of each kind; the index has all


def get_everything(
    session: Session,
    out: Path,
    backup_file: Path | None,
    passphrase_file: Path | None,
    stores: Sequence[Path],
    key_names: Sequence[str],
    *,
    all_versions: bool,
    yes: bool,
) -> None:
    home = session.open_home() if home_path(session.home).exists() else None
    backup = None if backup_file is None else read_backup(session, backup_file, passphrase_file)

    async def work() -> GetAllResult:
        with progress_on(session) as report:
            return await get_all(
                out,
                home,
                backup,
                stores,
                key_names=key_names,
                all_versions=all_versions,
                consent=read_prompt(session, yes=yes),
                progress=report,
                bytes_per_s_max=session.bytes_per_s_max,
            )

    try:
        with exits.resumable(can_resume=True):
            result = run_async(work(), verbose=session.verbose)
    except UnavailableError as error:
        if not stores:
            error.hint = "; ".join(
                filter(None, [error.hint, "if the network is gone, name nodes' directories with --store DIR"])
            )
        raise
    session.result({**fields(result), "complete": not result.missing}, result.out, exact=result.out)
    present = f"; {result.present} had been written before" if result.present else ""
    session.say(f"{counted(result.items, 'item')}, {human_bytes(result.size_bytes)}, every byte verified{present}")
    session.say(f"names, dates, links and owners are in {result.index}, which has the keys of private objects")
    for path, what in islice(result.other_versions.items(), PROBLEMS_SHOWN_MAX):
        session.say(f"{path} is {what}")
    if result.older_versions:
        left = f"{counted(result.older_versions, 'older version')}, {human_bytes(result.older_bytes)}"
        session.say(f"not written: {left}; to add them, run this again with --all-versions")
    lines = [f"warning: {each}" for each in result.warnings]
    if result.superseded:
        lines.append(
            f"warning: {counted(result.superseded, 'item')} of a replaced key, in superseded/, may be outdated or removed"
        )
    if result.unlisted:
        what = counted(result.unlisted, "object")
        lines.append(f"warning: no catalog lists {what} in unlisted/, such as a lost home's last puts; 'dds renew' lists one")
    lines += _lines("may have a newer state:", result.uncertain) + _lines("missing:", result.missing)
    if result.lacks_heads:
        lines.append(
            "hint: pass the nodes' own directories, such as ~/.dds/node. Without those, --key NAME opens private objects"
        )
    elif result.uncertain and not result.missing:
        lines.append("hint: this is all that these nodes know. Others could only add a change that never reached them")
    elif len(result.missing) > result.unwritable:
        more = "add the directories of more nodes with --store" if stores else "wait until more nodes are online"
        lines.append(f"hint: {more}, and run this again; it keeps what it has written")
    if result.unwritable:
        lines.append(f"hint: use a larger disk or another file system, or {RENAMING_HINT}")
    for line in lines:
        replace(session, quiet=False).say(line)
    if result.missing:
        raise Exit(exits.UNAVAILABLE)


def _lines(lead: str, problems: Sequence[Problem]) -> list[str]:
    lines = [f"{lead} {each}" + (f" (key {each.key})" if each.key else "") for each in problems[:PROBLEMS_SHOWN_MAX]]
    return lines + ([f"and {len(problems) - len(lines)} more, which the index lists"] if len(problems) > len(lines) else [])
