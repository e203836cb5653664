"""What a put does about a source that changes under it: when it goes on, and what it reports. job.py starts it again.

Source: docs/manual/storing.md, "Files that change".
"""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from dds.client.results import PutOptions, PutResult
from dds.content.names import name_text
from dds.storage.trees.source_types import BuiltTree, SourceOptions


def reading_options(options: PutOptions) -> SourceOptions:
    """For a reading whose tree goes to `with_changes`. A site's version would go live unseen, so it tolerates no change."""
    return replace(SourceOptions.of(options), may_change=options.role is None and not options.version_name)


def carry_vanished(source: Path, earlier: BuiltTree, tree: BuiltTree) -> None:
    """A later reading no longer lists what vanished during an earlier one, but the user is told all the same."""
    gone = [each for each in earlier.not_kept.caveats.vanished if not os.path.lexists(source / os.fsdecode(each))]
    tree.not_kept.caveats.vanished = list(dict.fromkeys([*gone, *tree.not_kept.caveats.vanished]))


def with_changes(result: PutResult, tree: BuiltTree) -> PutResult:
    caveats = tree.not_kept.caveats
    changed = [*result.changed, *map(name_text, caveats.changed)]
    vanished = [*result.vanished, *map(name_text, caveats.vanished)]
    notes = list(result.notes)
    if caveats.outdated.count:
        notes.append(f"directories changed during the put ({caveats.outdated}); put it again to store their new entries")
    unreadable = [*result.unreadable, *map(name_text, caveats.unreadable)]
    reasons = result.reasons | {name_text(path): why for path, why in caveats.unreadable.items()}
    return replace(result, changed=changed, vanished=vanished, unreadable=unreadable, reasons=reasons, notes=notes)
