"""Saves and restores a working home's further keys beside a command, which succeeds even if this fails."""

from __future__ import annotations

import shlex
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from dds.apps.cli.common.session import Session, command_hint, run_async
from dds.primitives.errors import DDSError

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from dds.primitives.keys import SigningKey
    from dds.storage.homes.further_keys import FurtherKey


def sync_further_keys(
    session: Session, root: SigningKey | None = None, on_failure: Callable[[DDSError], None] = lambda error: None
) -> bool:
    """With the root, also restore. Returns whether the root's backup now covers all keys of the home."""
    from dds.storage.homes.working_key import working_key_of

    home = session.open_home()
    if (info := working_key_of(home)) is None:
        return False
    from dds.client.keys.further_keys import read_keys, save_keys
    from dds.ledger_client.client import open_ledger
    from dds.storage.homes.further_keys import note_saved, place_keys, uncovered_keys, unsaved_keys

    async def work() -> None:
        config = home.client_config()
        async with open_ledger(config.ledger_access, network=config.network) as ledger:
            if root is not None:
                found = await read_keys(ledger, root, info.account)
                for path, key in place_keys(home, found).items():
                    for line in f"restored {path}", *_advice(session, path, key):
                        session.say(line)
                note_saved(home, found)
            await save_keys(home, ledger, info.root)

    try:
        if root is not None or unsaved_keys(home):
            run_async(work())
    except DDSError as error:
        if root is not None:
            what = "wallet and node keys that are newer than the backup, if you have any, cannot be fetched from the ledger"
            command = "key restore FILE"
        else:
            with suppress(DDSError):
                if not uncovered_keys(home):
                    return True
            what = "wallet and node keys are not covered by your backup yet"
            command = "wallet show"
        replace(session, json=False).say(f"warning: {what}: {error.message}; to try again, run: dds {command}")
        on_failure(error)
        return False
    return True


def _advice(session: Session, path: Path, key: FurtherKey) -> list[str]:
    """How to use a key that was set aside."""
    home = session.open_home()
    place = home.root / key.claimed_name
    if path == place:
        return []
    doubt = [] if key.is_verified else ["  it was saved while a revoked key was unsafe, so a thief may have made or copied it"]
    if not key.claimed_name:
        return doubt
    if place.parent != home.wallets_dir:
        return [*doubt, f"  if it is yours and no other machine runs with it, move it to {place}"]
    if place.exists():
        place = place.with_stem(f"recovered-{path.stem.rpartition('-')[2]}")
    lines = [*doubt, f"  to use it as the wallet {place.stem}, run: {shlex.join(['mv', '-n', str(path), str(place)])}"]
    if doubt:
        lines.append(f"  then take its tokens: {command_hint(f'wallet send identity AMOUNT --wallet {place.stem}', session)}")
    return lines
