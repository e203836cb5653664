"""Decides whether a text that a user has typed means a stored name or a local path, for every command and for Python.

`./x` is always the local path, and a label is always the name. A bare word may be either, and is refused if the two differ.
Each front end calls `stored_name` once for a text, and looks the result up with own_names.py. All of it blocks.
Source: docs/manual/storing.md, "Names and local paths".
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import PurePath
from typing import TYPE_CHECKING, Final

from dds.client.links import parse_link
from dds.client.local_sources import StoredPath, stored_paths
from dds.client.name_uses import Use
from dds.client.named_links import find_name
from dds.client.own_names import RIVALS_SHOWN_MAX, look_up_path, of_history, shown, site_in, split_name
from dds.client.target_links import to_look_up
from dds.primitives.errors import InputError, UnknownNameError
from dds.primitives.text import counted, printable, valid_name
from dds.primitives.units import human_bytes
from dds.protocol.histories import LABEL_MARK, History
from dds.protocol.restoring import site_of
from dds.protocol.rival_sources import has_rivals, runs_ms
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sources import typed_path

if TYPE_CHECKING:
    from dds.primitives.time_span import Span
    from dds.wire.histories import Source

STATED_SPAN_MS_MAX: Final = 60_000  # a printed date has at least its minute


def is_local_path(text: str) -> bool:
    """Whether it is spelled as one: from the working directory, the user's home, a drive or the root."""
    if "\0" in text:
        return False
    first = text.replace(os.sep, "/").partition("/")[0]
    return first in (".", "..") or os.path.expanduser(first) != first or (bool(PurePath(text).anchor) and not _is_link(text))


def is_word(text: str) -> bool:
    """Whether it may be a name or a relative path. With "..", a program's visitor could leave the name that it is given."""
    name, path = split_name(text)
    return bool(name) and ".." not in path.split("/") and "\0" not in path and not is_local_path(text) and not _is_link(text)


def _is_link(text: str) -> bool:
    with suppress(InputError):
        return bool(parse_link(text))
    return bool(re.match(r"/ip[fn]s/", text) or find_name(text) or to_look_up(text))


def exists_locally(text: str) -> bool:
    """Whether the working directory has an entry with which this word begins."""
    return os.path.lexists(text.replace(os.sep, "/").partition("/")[0])


def stored_name(catalog: Catalog, text: str, use: Use, at: Span | None = None) -> str:
    """Return NAME/PATH for a local path or a name. Links and unknown words stay as they are.

    Raises:
        InputError: it has two meanings, or is a local path from which this machine has stored nothing.
    """
    if is_local_path(text):
        if found := stored_paths(catalog, os.path.expanduser(text)):
            return _name_of(catalog, text, found, use)
        raise _not_stored(catalog, text)
    if not is_word(text):
        return text
    name, path = split_name(text)
    histories = catalog.histories.named(name)
    if histories and histories[0].name != name:  # a label
        return text
    if name[1:].endswith(LABEL_MARK) and not catalog.called(name):
        return _joined(name.removesuffix(LABEL_MARK), path)
    inner = PurePath(path).parts
    found = stored_paths(catalog, text)
    local = found if exists_locally(text) else [each for each in found if len(each.inner) <= len(inner)]
    if found and not (histories or _is_name(catalog, text)):
        is_deleted_file = re.fullmatch(r"[^*?[]*\.[^*?[/]*", text) and os.path.isdir(os.path.dirname(text) or ".")
        return _name_of(catalog, text, local or found, use) if local or is_deleted_file else text
    same = [each for each in local if (each.history.name, each.inner) == (name, inner) and (each.is_listed or not histories)]
    if not same and (other := next((each for each in local if each.is_listed), None)):
        raise two_meanings(catalog, text, f"which is stored as {shown(_spelled(catalog, other))}")
    if len(histories) == 1 and len(histories[0].by_source) > 1:
        _require_one_source(catalog, text, histories[0], [each.source for each in same[:1]], use, at)
    return text


def _is_name(catalog: Catalog, text: str) -> bool:
    """A removed name counts too, or the word would silently change its meaning."""
    try:
        if look_up_path(catalog, text) or site_in(catalog, text):
            return True
    except InputError:  # several have it
        return True
    name = split_name(text)[0]
    return any(name in (each.entry.name, site_of(each)) for each in catalog.deleted.since())


def _name_of(catalog: Catalog, text: str, found: Sequence[StoredPath], use: Use) -> str:
    listed = [each for each in found if each.is_listed]
    nearest = (found if use.takes_removed else listed or found)[0]
    rivals = [each for each in listed or found if each.source.id == nearest.source.id] or [nearest]
    own_name = valid_name(os.path.basename(os.fsdecode(nearest.source.path)))
    rivals = [each for each in rivals if each.history.name == own_name] or rivals  # which a put of the path continues
    if len(rivals) > 1:
        choices = " or ".join(_quoted(_spelled(catalog, each)) for each in rivals[:RIVALS_SHOWN_MAX])
        raise InputError(f"{shown(text)} is stored under {len(rivals):,} names", hint=f"give {choices}")
    if use.is_whole and nearest.inner:
        whole = _spelled(catalog, nearest._replace(inner=()))
        message = f"{shown(text)} is a part of {shown(whole)}, and this command takes no path inside an object"
        raise InputError(message, hint=f"for all of it, give {_quoted(whole)}")
    return _spelled(catalog, rivals[0])


def _spelled(catalog: Catalog, found: StoredPath) -> str:
    """The shortest NAME/PATH that selects nothing else."""
    history, name = found.history, found.history.name
    if len(history.by_source) > 1:
        name = history.only(found.source).label
    elif (
        history.has_namesake
        or {each.cid for each in catalog.called(name)} - {each.content for each in history.versions}
        or site_in(catalog, name)
        or _is_link(name)
    ):
        name = history.full_label
    return "/".join([name, *found.inner])


def _require_one_source(
    catalog: Catalog, text: str, history: History, typed: Sequence[Source], use: Use, at: Span | None
) -> None:
    """For the name of a history with several sources. `typed`: the one that the text is the local path of, if any."""
    if use.is_for_one_version or (use.is_final and at is not None):
        chosen = of_history(history).at(at)
        if at is not None and at.first_ms <= chosen.put_ms and at.last_ms - at.first_ms <= STATED_SPAN_MS_MAX:
            return
        rivals = typed or (_sources_in_use(catalog, history) if use.is_final else _rivals_meant(catalog, history))
        owns = filter(None, map(history.of_source, rivals))
        versions = (own.newest if at is None else own.at(at.last_ms) for own in owns)
        if all(each is None or each.content == chosen.content for each in versions):
            return
    elif not use.is_final or len({each.content for each in history.last_versions}) == 1:
        return
    path = split_name(text)[1]
    sources = [*history.by_source][:RIVALS_SHOWN_MAX]
    words = {each.id: _joined(history.only(each).label, path) for each in sources} | {each.id: f"./{text}" for each in typed}
    choices = [f"{_quoted(words[each.id])} for {_described(catalog, history, each)}" for each in sources]
    if len(history.by_source) > len(sources):
        choices.append(f"another that 'dds versions {_quoted(history.full_label)}' shows")
    whole = "" if use.is_for_one_version else f", or {_quoted(_joined(history.full_label, path))} for all of them"
    raise InputError(
        f"{shown(history.name)} has versions from {len(history.by_source):,} sources, and they differ",
        hint=f"give {', '.join(choices)}{whole}",
    )


def _rivals_meant(catalog: Catalog, history: History) -> list[Source]:
    """Of backups that ran side by side, the name may mean this machine's. A new machine cannot know which its owner wants."""
    if history.retention is None or not has_rivals(history):
        return []
    return [*filter(catalog.histories.machine().has, history.by_source)][:1] or [*history.by_source]


def _described(catalog: Catalog, history: History, source: Source) -> str:
    note = history.by_source[source].newest.note
    facts = [date_text(runs_ms(history, source)[-1]), *[counted(note.files, "file")] * bool(note.files)]
    return f"{catalog.histories.machine().describe(source)} ({', '.join(facts)}, {human_bytes(note.size_bytes)})"


def _sources_in_use(catalog: Catalog, history: History) -> list[Source]:
    """This machine's, or else all. A folder that has moved away is not what its name means any more."""
    machine = catalog.histories.machine()
    own = [each for each in history.by_source if machine.has(each)]
    return [each for each in own if os.path.lexists(each.path)] or own[:1] or [*history.by_source]


def two_meanings(catalog: Catalog, text: str, about_local: str) -> InputError:
    return InputError(
        f"{shown(text)} is a stored name, and also a local path, {about_local}",
        hint=f"give {_quoted(f'./{text}')} for the local path, or {name_spellings(catalog, text)} for the name",
    )


def name_spellings(catalog: Catalog, text: str) -> str:
    """How to type NAME/PATH so that it is no local path."""
    name, path = split_name(text)
    labels = [each.full_label for each in catalog.histories.named(name)] or [name + LABEL_MARK]
    return " or ".join(_quoted(_joined(each, path)) for each in labels[:RIVALS_SHOWN_MAX])


def _not_stored(catalog: Catalog, text: str) -> InputError:
    path = PurePath(typed_path(os.path.expanduser(text)))
    hint = "see the names with: dds list"
    for at in reversed(range(1, len(path.parts))):
        if catalog.called(valid_name(path.parts[at])):
            hint = f"for what was stored elsewhere under that name, give {_quoted('/'.join(path.parts[at:]))}"
            break
    return UnknownNameError(f"this machine has stored nothing from {printable(str(path))}", hint=hint)


def _joined(name: str, path: str) -> str:
    return f"{name}/{path}" if path else name


def _quoted(text: str) -> str:
    return printable(shlex.quote(text))
