"""The options and the result of `Client.backup`."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypedDict, cast

from dds.api.checking import PATH, argument
from dds.api.results import Stored, _OfOneObject, stored_of
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError

if TYPE_CHECKING:
    from dds.api.arguments import Options
    from dds.client.histories.backing_up import Backup, Request


class BackupOptions(TypedDict, total=False):
    """They match those of `dds backup`. One that is left out, or None, is as in the last backup."""

    keep_last: int | str | None
    keep_hourly: int | str | None
    keep_daily: int | str | None
    keep_weekly: int | str | None
    keep_monthly: int | str | None
    keep_yearly: int | str | None
    keep_within: str | None
    keep_within_hourly: str | None
    keep_within_daily: str | None
    keep_within_weekly: str | None
    keep_within_monthly: str | None
    keep_within_yearly: str | None
    exclude: Sequence[str] | None
    exclude_file: str | os.PathLike[str] | Sequence[str | os.PathLike[str]] | None
    exclude_caches: bool | None
    one_file_system: bool | None
    hidden: bool | None
    follow_symlinks: bool | None
    preserve_mode: bool | None
    preserve_mtime: bool | None
    term: str | None
    class_name: str | None
    k: int | None
    m: int | None
    chunker: str | None
    sealed: bool | None
    reread: bool | None
    trust_times: bool | None
    new_key: bool | None
    allow_empty: bool | None


@dataclass(frozen=True, slots=True)
class BackedUp(_OfOneObject):
    """The result of a backup."""

    name: str  # selects its history
    stored: Stored
    is_new: bool  # False: nothing has changed since the last version
    versions: int  # that the history has now
    removed: list[str]  # ContentIDs of the versions that retention has removed
    cost: int  # base units, including the extension of earlier versions
    doubt: str | None  # why this version is suspicious, until it is accepted
    warnings: list[str]  # notes, and alerts about any backup
    source_label: str = ""  # selects only this source's versions, if the history has others too

    @property
    def content(self) -> str:
        """The ContentID of this version."""
        return self.stored.content

    @property
    def link(self) -> str:
        """What reads this version: its ContentID with the key."""
        return self.stored.link


def request_of(source: Path, name: str, options: BackupOptions) -> Request:
    """Raises InputError if an option is unknown or invalid."""
    from dds.api.arguments import put_options
    from dds.client.histories.backing_up import Request
    from dds.protocol.retention import parse_policy

    known = BackupOptions.__annotations__
    if unknown := sorted(set(options) - set(known)):
        raise InputError(f"no such option: {', '.join(unknown)}", hint="valid options: " + ", ".join(known))
    given: dict[str, Any] = {key: value for key, value in options.items() if value is not None}
    rules = {key.removeprefix("keep_"): given.pop(key) for key in list(given) if key.startswith("keep_")}
    for_once = {key: bool(given.pop(key, False)) for key in ("allow_empty", "reread", "new_key")}
    own: dict[str, Any] = {
        key: bool(given.pop(key)) for key in ("exclude_caches", "one_file_system", "trust_times") if key in given
    }
    if (files := given.pop("exclude_file", None)) is not None:
        listed = files if isinstance(files, Iterable) and not isinstance(files, str | bytes) else [files]
        own["exclude_files"] = tuple(os.fspath(argument("exclude_file", each, PATH)) for each in listed if each != "")
    checked = put_options(cast("Options", given))
    settings = {key: getattr(checked, key) for key in (*given, *(("k", "m") if "class_name" in given else ()))}
    return Request(source, name, parse_policy(rules) if rules else None, settings | own, **for_once)


def backed_up_of(done: Backup) -> BackedUp:
    from dds.protocol.held_versions import open_doubt

    history, stored = done.history, stored_of(done.stored)
    return BackedUp(
        history.label,
        stored,
        done.is_new,
        len(history.versions),
        [cid_text(each.content) for each in done.removed],
        stored.cost + done.extension_cost,
        open_doubt(history.newest.note) or None,
        [*done.notes, *(f"{each.found}; {each.todo}" for each in done.alerts)],
        done.source_label,
    )
