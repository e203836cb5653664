"""`dds.get_all`: the way out, for programs. It is no method of a client, because it needs neither a home nor a network."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from os import PathLike
from pathlib import Path
from unicodedata import normalize

from dds.api.checking import ArgumentError, argument, checked
from dds.api.costs import read_consent
from dds.api.incoming import local_path
from dds.api.loop_thread import LoopThread
from dds.client.get_all import run
from dds.client.get_all.writer import GetAllResult as GetAllResult
from dds.client.reader import silent
from dds.client.results import Progress
from dds.storage.homes.home import Home, home_path
from dds.storage.homes.key_backup import open_backup


@checked
def get_all(
    out: str | PathLike[str],
    *,
    home: str | PathLike[str] | None = None,
    backup: str | PathLike[str] | None = None,
    passphrase: str = "",
    stores: Sequence[str | PathLike[str]] = (),
    keys: Sequence[str] = (),
    all_versions: bool = False,
    max_cost: str | int | None = None,
    progress: Callable[[Progress], None] = silent,
) -> GetAllResult:
    """Write everything that an identity has to the directory `out`, as `dds get --all` does. It blocks until that is done.

    What cannot be read is listed in the result's `missing`, and raises nothing.

    Args:
        home: defaults to $DDS_HOME, then ~/.dds. With a backup it need not exist.
        backup: a key backup, which `passphrase` opens.
        stores: directories of nodes to read instead of the network.
        keys: names of working keys that are not found without the ledger.
        all_versions: also write the older versions, which the result otherwise counts in `older_versions`.
        max_cost: tokens that each key may pay for reads beyond the free allowance.
        progress: called from another thread. Its first call in the phase "fetching" has the total.

    Raises:
        DiskFullError: `out` is too small; nothing was fetched.
        InputError: an argument is wrong. Also ConfigError, UnavailableError and StorageError.
    """
    if isinstance(stores, str | PathLike) or isinstance(keys, str):
        raise ArgumentError("stores and keys must be lists", hint='for example: stores=["/mnt/a", "/mnt/b"]')
    root = home_path(None if home is None else Path(home))
    opened = (
        None if backup is None else open_backup(Path(backup), list(dict.fromkeys([normalize("NFC", passphrase), passphrase])))
    )
    work = run.get_all(
        Path(out),
        Home.open(root) if root.exists() else None,
        opened,
        [local_path(each) for each in stores],
        key_names=[argument("name", each) for each in keys],
        all_versions=all_versions,
        consent=read_consent(max_cost),
        progress=progress,
    )
    thread = LoopThread()
    try:
        return thread.run(work)
    finally:
        thread.close()
