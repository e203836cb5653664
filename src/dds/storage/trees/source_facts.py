"""Inspects a local source before it is read: its name, type and size for the class policy, and warnings for the user.

A directory's type and size are those of the files that a put would include. Files that report their size are not read.
Source: docs/manual/configuration.md, "policy.toml".
"""

from __future__ import annotations

import os
from collections import Counter
from dataclasses import replace
from pathlib import Path

from dds.content.chunking import FIXED
from dds.content.names import name_text
from dds.placement.content_type import UNKNOWN, content_type, dominant_type
from dds.placement.policy import Facts
from dds.primitives.errors import InputError
from dds.primitives.text import and_more, counted, printable
from dds.storage.trees.caveats import EXAMPLES_MAX
from dds.storage.trees.named_path import is_stream
from dds.storage.trees.pattern_check import IGNORE_NAME, PatternUse
from dds.storage.trees.source import MeasuredTree, list_tree, measure_dag
from dds.storage.trees.source_types import BuiltTree, SourceOptions

STREAM = Facts("-", "stream", UNKNOWN, None)


def facts_of(path: Path, options: SourceOptions) -> Facts:
    """Blocks while it walks a directory; run it in a thread.

    Raises:
        InputError: the source cannot be read, or stored.
    """
    return look_at(path, options)[0]


def look_at(path: Path, options: SourceOptions) -> tuple[Facts, list[str]]:
    """Like `facts_of`, and also return the warnings, one line each."""
    facts, tree = measure_source(path, options)
    return facts, notes_on(tree)


def measure_source(path: Path, options: SourceOptions) -> tuple[Facts, MeasuredTree]:
    """Like `facts_of`, and also return the sizes under the fixed chunker."""
    name = os.path.basename(os.path.abspath(path))
    sizes: Counter[str] = Counter()

    def add(file: bytes, size: int) -> None:
        sizes[content_type(os.fsdecode(file))] += size

    tree = measure_dag(path, replace(options, chunker=FIXED), add)  # with another chunker files would be read
    if tree.directories:
        return Facts(name, "directory", dominant_type(sizes), tree.content_bytes), tree
    return Facts(name, "file", content_type(name), tree.content_bytes), tree


def check_patterns(path: Path, options: SourceOptions, *, is_public: bool, is_confirmed: bool = False) -> list[str]:
    """Warnings about patterns that may not do what was meant, to be shown before anything is uploaded.
    `is_confirmed`: the user has said that it is public, so only a plain mistake stops it.

    Raises:
        InputError: a pattern misses what it was aimed at, and that would be published. As `facts_of`.
    """
    if not may_have_patterns(path, options) or is_stream(path):
        return []
    use = PatternUse(options.exclude, path, reads_ignore_files=options.reads_ignore_files)
    problems = list_tree(path, options, use).problems
    lines = [f"{file}: {problem}" for file in problems if file.endswith(IGNORE_NAME) for problem in problems[file]]
    misses = list(use.misses())
    if is_public and (grave := [miss for miss in misses if miss.remedy]):
        raise InputError("; ".join(miss.message for miss in grave[:EXAMPLES_MAX]), hint=grave[0].remedy)
    if is_public and not is_confirmed and (doubts := [miss.message for miss in misses if miss.exposes]):
        hint = "correct the patterns; or, to let anyone read that, pass --public (in Python: private=False)"
        raise InputError("; ".join(doubts[:EXAMPLES_MAX]), hint=hint)
    return [*lines, *(miss.message for miss in misses)]


def unapplied_ignore_files(path: Path, options: SourceOptions) -> list[bytes]:
    """The .ddsignore files that a backup meets, as paths from its root. Raises as `facts_of`."""
    return sorted(list_tree(path, options, None).ignore_files) if os.path.isdir(path) else []


def may_have_patterns(path: Path, options: SourceOptions) -> bool:
    """Whether `check_patterns` has work. A file beside a .ddsignore counts, because a shell expands `site/*` to such files."""
    if not options.reads_ignore_files:
        return bool(options.exclude)
    return bool(options.exclude) or os.path.isdir(path) or os.path.lexists(path.parent / IGNORE_NAME)


def notes_on(tree: BuiltTree) -> list[str]:
    """Warnings about what is left out of the content or will not work in it."""
    hidden, ignored, executables = tree.not_kept.hidden, tree.not_kept.ignored, tree.not_kept.executables
    caveats, lines = tree.not_kept.caveats, []
    if (hidden or ignored) and not tree.files + tree.symlinks:
        lines.append("no file is stored: everything was left out")
    if hidden:
        what = "1 hidden entry was" if hidden == 1 else f"{hidden:,} hidden entries were"
        lines.append(f"{what} left out ({caveats.hidden}); --hidden includes them")
    if caveats.has_well_known:
        lines.append(".well-known was left out; to include only that, add: --hidden --exclude '.*' --exclude '!.well-known'")
    if ignored:
        what = "1 entry was" if ignored == 1 else f"{ignored:,} entries were"
        lines.append(f"{what} left out by --exclude or {IGNORE_NAME if caveats.reads_ignore_files else '--exclude-file'}")
    for skipped, noun, why in (
        (caveats.homes, "DDS home", ""),
        (caveats.stores, "fragment store", "; the network repairs what a node loses"),
        (caveats.caches, "cache", ""),
        (caveats.mounts, "other file system", ""),
    ):
        if skipped.count:
            lines.append(f"skipped {counted(skipped.count, noun)} ({skipped}){why}")
    if caveats.only_keys.count:
        lines.append(
            f"the key in {caveats.only_keys} has no backup; with that folder as DIR, run: dds key backup FILE --home DIR"
        )
    if unreadable := len(caveats.unreadable):
        first = printable(name_text(min(caveats.unreadable)))
        lines.append(f"cannot read {and_more(first, unreadable)}, so the version is partial")
    if special := caveats.special.count:
        lines.append(f"{counted(special, 'special file')} (sockets, pipes, devices) cannot be stored: {caveats.special}")
    if executables:
        what = "1 file is" if executables == 1 else f"{executables:,} files are"
        lines.append(
            f"{what} executable, but permissions are not stored; run chmod +x after a get, or put with --preserve-mode"
        )
    if links := caveats.broken_links.count:
        what = "1 symbolic link points" if links == 1 else f"{links:,} symbolic links point"
        lines.append(f"{what} to something that is not stored ({caveats.broken_links}); --follow-symlinks stores the targets")
    lines += [f"{file}: {problem}" for file, problems in caveats.problems.items() for problem in problems]
    return lines
