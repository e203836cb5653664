"""Saves and restores a working home's further keys beside a command, which succeeds even if this fails."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from dds.apps.cli.common.session import Session, run_async
from dds.primitives.errors import DDSError

if TYPE_CHECKING:
    from dds.primitives.keys import SigningKey


def sync_further_keys(session: Session, root: SigningKey | None = None) -> bool:
    """With the root, also restore. Returns whether the root's backup now covers all keys of the home."""
    from dds.storage.homes.working_key import working_key_of

    home = session.open_home()
    if (info := working_key_of(home)) is None:
        return False
    from dds.client.keys.further_keys import read_keys, save_keys
    from dds.ledger_client.client import open_ledger
    from dds.storage.homes.further_keys import note_saved, place_keys, unsaved_keys

    async def work() -> None:
        config = home.client_config()
        async with open_ledger(config.ledger_access, network=config.network) as ledger:
            if root is not None:
                found = await read_keys(ledger, root, info.account)
                for path in place_keys(home, found):
                    advice = "; move it into place only if it is yours, and no other machine runs with it"
                    session.say(f"restored {path}{'' if path.parent == home.wallets_dir else advice}")
                note_saved(home, found)
            await save_keys(home, ledger, info.root)

    try:
        if root is not None or unsaved_keys(home):
            run_async(work())
    except DDSError as error:
        what, command = ("restored", "key restore FILE") if root else ("covered by your backup", "wallet show")
        text = f"warning: wallet and node keys are not {what} yet: {error.message}; to try again, run: dds {command}"
        replace(session, json=False).say(text)
        return False
    return True
