"""The options that a backup got after a revoked key's restore point. The owner may have set them, or a thief. No I/O.

Until the owner answers, a backup uploads nothing that they leave out, thins nothing, and pays as before.
Source: docs/manual/backups.md, "After a revocation".
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from dds.wire.histories import Claim, Retention, Settings

FIRST_SETTINGS: Final = Settings(hidden=True, preserve_mode=True, preserve_mtime=True, reads_ignore_files=False)
KEEP_ALL: Final = Retention(last=-1)


def compared(claim: Claim, trusted: Settings) -> Claim:
    def value(settings: Settings, name: str) -> object:
        return [each.path for each in settings.exclude_files] if name == "exclude_files" else getattr(settings, name)

    names = (each for each in Settings.__struct_fields__ if each != "reads_ignore_files")
    return replace(claim, changed=tuple(each for each in names if value(claim.settings, each) != value(trusted, each)))


def cautious_settings(claim: Claim, trusted: Settings) -> Settings:
    """The trusted patterns come last, so that a forged `!` undoes none of them."""
    said = claim.settings
    files = {each.path: each for each in (*said.exclude_files, *trusted.exclude_files)}
    return replace(
        trusted,
        exclude=(*(each for each in said.exclude if each not in trusted.exclude), *trusted.exclude),
        exclude_files=tuple(files.values()),
        exclude_caches=trusted.exclude_caches or said.exclude_caches,
        one_file_system=trusted.one_file_system or said.one_file_system,
        hidden=trusted.hidden and said.hidden,
        follow_symlinks=trusted.follow_symlinks and said.follow_symlinks,
    )


def is_answered(claim: Claim, retention: Retention | None, given: Collection[str]) -> bool:
    """Whether a run names all that is in doubt, with any values. A nightly job's usual options confirm no others."""
    return retention is not None and set(claim.changed or ()) <= set(given)
