"""Decides which patterns a run of a backup obeys, and what it says about them. All of it blocks.

Source: docs/manual/backups.md, "Leaving files out".
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from dds import platforms
from dds.client.results import PutOptions
from dds.content.names import name_text
from dds.primitives.errors import InputError
from dds.primitives.text import and_more, printable
from dds.primitives.units import KIB
from dds.protocol.histories import History
from dds.storage.trees.exclude_files import read_patterns, recorded_path
from dds.storage.trees.source_facts import unapplied_ignore_files
from dds.storage.trees.source_types import SourceOptions
from dds.wire.histories import ExcludeFile, Settings

COPIED_BYTES_MAX: Final = 16 * KIB  # of the patterns that a version's note keeps for its exclude files
BROAD_KEY_PATTERN: Final = "*.key*"  # a hint of release 0.4 advised it


def exclude_files(files: Sequence[str], source: Path) -> tuple[ExcludeFile, ...]:
    """The setting for these paths as the user gave them. An empty one stands for none."""
    if "-" in files:
        raise InputError(
            "--exclude-file cannot read standard input", hint="save the patterns: every later run reads them again"
        )
    return tuple(dict.fromkeys(ExcludeFile(recorded_path(each, source)) for each in files if each))


def with_exclusions(
    options: PutOptions, source: Path, history: History | None, given: Mapping[str, Any]
) -> tuple[PutOptions, list[str]]:
    """Return the options with this run's patterns, and warnings. `given`: the settings that the user has passed.

    Raises:
        InputError: an exclude file cannot be read, and the history has no copy of it; or the source cannot be read.
    """
    last = Settings() if history is None else history.settings
    notes = []
    if "exclude" in given:
        if BROAD_KEY_PATTERN in options.exclude:
            notes.append(f"--exclude '{BROAD_KEY_PATTERN}' also drops Keynote files and keystores; a backup no longer needs it")
    elif history is not None and history.retention is None and last.exclude:
        options = replace(options, exclude=())
        notes.append(f"a backup does not take over a put's patterns; to keep them, pass once: {_flags(*last.exclude)}")
    elif last.reads_ignore_files and BROAD_KEY_PATTERN in last.exclude:
        options = replace(options, exclude=tuple(each for each in last.exclude if each != BROAD_KEY_PATTERN))
        notes.append(
            f"this backup no longer excludes '{BROAD_KEY_PATTERN}', which an earlier release advised: "
            "it also dropped Keynote files and keystores"
        )
    options = _with_files(replace(options, reads_ignore_files=False), source, last, notes)
    if last.reads_ignore_files:  # only until a version has recorded the change, or cron would mail this every night
        met = unapplied_ignore_files(source, SourceOptions.of(options))
        if unapplied := [each for each in met if all(each != file.path for file in options.exclude_files)]:
            first = printable(shlex.quote(str(source / os.fsdecode(unapplied[0]))))
            notes.append(
                f"a backup includes what {and_more(printable(name_text(unapplied[0])), len(unapplied))} would exclude; "
                f"to leave that out, pass once: --exclude-file {first}"
            )
    return options, notes


def _with_files(options: PutOptions, source: Path, last: Settings, notes: list[str]) -> PutOptions:
    copies = {each.path: each.patterns for each in last.exclude_files}
    files, patterns, left_bytes = [], list[str](), COPIED_BYTES_MAX
    for path, _ in options.exclude_files:
        try:
            found, invalid = read_patterns(path, source)
        except InputError as error:
            other = "name another with --exclude-file FILE, or none with --exclude-file ''"
            if (copy := copies.get(path)) is None:
                hint = error.hint or (f"bring it back, or {other}" if path in copies else "check the path")
                raise InputError(f"--exclude-file: {error.message}", hint=hint) from None
            found, invalid = [*map(platforms.fsdecode, copy)], []
            notes.append(f"--exclude-file: {error.message}; its patterns from the last backup apply. Bring it back, or {other}")
        if invalid:
            notes.append(f"{printable(name_text(path))}: not a pattern, so ignored: {and_more(invalid[0][:80], len(invalid))}")
        encoded = tuple(map(platforms.fsencode, found))
        left_bytes -= sum(map(len, encoded))
        files.append(ExcludeFile(path, encoded if left_bytes >= 0 else None))
        patterns += found
    return replace(options, exclude_files=tuple(files), file_patterns=tuple(patterns))


def _flags(*patterns: str) -> str:
    return " ".join(f"--exclude {printable(shlex.quote(each))}" for each in patterns)
