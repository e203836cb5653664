"""The one check of patterns, from --exclude and from .ddsignore files: does each leave out what it was aimed at?

It never changes what is left out. A .ddsignore keeps Git's meaning, so that a directory has one ContentID wherever it lies
and whichever release reads it. Source: docs/manual/storing.md, "Leaving files out".
"""

from __future__ import annotations

import os
import re
import unicodedata
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from dds.primitives.errors import InputError
from dds.primitives.text import printable
from dds.storage.trees.caveats import Tally
from dds.storage.trees.ignoring import (
    IGNORE_FILE,
    IGNORE_FILE_BYTES_MAX,
    Rule,
    parse_rules,
    patterns_text,
    typed_rule,
    unusable_lines,
)
from dds.storage.trees.typed_patterns import folded, guesses, readings

IGNORE_NAME: Final = os.fsdecode(IGNORE_FILE)
SHOWN_CHARS_MAX: Final = 200  # of a pattern
UNUSED_SHOWN_MAX: Final = 10  # patterns of one file
_MISNAMED: Final = re.compile(rb"[._]?dds[-_.]?ignore(\.txt|\.rtf)?[. ]*", re.IGNORECASE)
# Lines that files hold in case such an entry ever appears: exceptions, hidden names, names with wildcards, and tools' litter.
_PRECAUTION: Final = re.compile(
    r"!.*|(\*\*)?/?(\.\w.*|[^/]*[*?[][^/]*|node_modules|__pycache__|thumbs\.db|desktop\.ini)/?\s*", re.IGNORECASE
)


@dataclass(frozen=True, slots=True)
class Miss:
    """A pattern that may not do what was meant."""

    message: str
    remedy: str = ""  # set if it matches nothing, and was plainly aimed at something that would be stored
    exposes: bool = False  # something may be stored that a pattern was meant to leave out


@dataclass(slots=True, eq=False)
class _Use:
    pattern: str
    rules: Sequence[Rule]
    aims: list[tuple[str, Rule, bool]]  # what it may have meant: as text, as a rule, and whether that is for lower case
    has_matched: bool = False
    missed: Tally = field(default_factory=Tally)  # stored entries that an aim matches
    why: str = ""

    def see_stored(self, entry: bytes, path: str, is_directory: bool) -> None:
        for text, rule, is_folded in self.aims:
            if _match((rule,), path.lower() if is_folded else path, is_directory):
                self.missed.add(entry)
                is_exact = _match(_rules([text]), path, is_directory)
                self.why = f"that takes the pattern {_shown(text)}" if is_exact else "the letter case differs"
                return


class _Source:
    """The patterns of the command line, or of one file."""

    def __init__(self, uses: list[_Use]) -> None:
        self.uses = uses
        self._tests = [
            (rule.matches, rule.is_for_names, is_folded, use)
            for use in reversed(uses)
            for rule, is_folded in (*((rule, False) for rule in use.rules), *(aim[1:] for aim in use.aims))
        ]

    def concerned(self, path: str) -> Iterable[_Use]:
        """The few that may match or aim at a path, the strongest first. This loop is most of the check's time."""
        name = path.rpartition("/")[2]
        forms = (path, path.lower()), (name, name.lower())
        return {use: None for matches, is_for_names, is_folded, use in self._tests if matches(forms[is_for_names][is_folded])}


class PatternUse:
    """Watches the entries of one walk."""

    def __init__(self, patterns: Sequence[str], root: Path, *, reads_ignore_files: bool = True) -> None:
        self._root = root
        self._reads_ignore_files = reads_ignore_files
        self._typed = _Source([_use(each, _rules(readings(each, root)), root) for each in patterns])
        self._files: dict[bytes, _Source] = {}  # by their directory's path from the root
        self._above = [(*each, Tally()) for each in _files_above(root)] if reads_ignore_files else []
        self._misnamed = Tally()

    def add_file(self, directory: bytes, text: str) -> None:
        """Take a directory's .ddsignore, before its entries are seen."""
        lines = [line.removesuffix("\r") for line in text.split("\n") if line.strip() and not line.lstrip().startswith("#")]
        place = self._root / os.fsdecode(directory)
        self._files[directory] = _Source([_use(line, parse_rules([line]), place) for line in lines])

    def see(self, entry: bytes, is_directory: bool, is_stored: bool) -> None:
        """`entry` is a path from the root."""
        name = entry.rpartition(b"/")[2]
        if name != IGNORE_FILE and _MISNAMED.fullmatch(name) and entry.rpartition(b"/")[0] not in self._files:
            self._misnamed.add(entry)
        if not (self._typed.uses or self._files or self._above):
            return
        may_be_missed = is_stored  # until a pattern includes it on purpose, which overrides all later ones here
        for source, path in self._in_force(entry):
            for use in source.concerned(path):
                if _match(use.rules, path, is_directory):
                    use.has_matched = True
                    may_be_missed = False
                elif may_be_missed:
                    use.see_stored(entry, path, is_directory)
        for _, way, rules, missed in self._above if may_be_missed else ():
            if _leaves_out(rules, f"{way}/{_text(entry)}", is_directory):
                missed.add(entry)

    def _in_force(self, entry: bytes) -> Iterator[tuple[_Source, str]]:
        """Each source of patterns, the strongest first, with the path as it sees it."""
        if self._typed.uses:
            yield self._typed, _text(entry)
        directory = entry
        while directory and self._files:
            directory = directory.rpartition(b"/")[0]
            if directory in self._files:
                yield self._files[directory], _text(entry[len(directory) :].lstrip(b"/"))

    def misses(self) -> Iterator[Miss]:
        root = printable(str(self._root))
        yield from self._typed_misses(root)
        for directory, source in sorted(self._files.items()):
            yield from _file_misses(printable(str(self._root / os.fsdecode(directory) / IGNORE_NAME)), source.uses, root)
        for file, way, rules, missed in self._above:
            if missed.count or _leaves_out(rules, way, self._root.is_dir()):
                what = f"{missed} in {root}" if missed.count else root
                why = "it applies only when its own directory is put"
                yield Miss(f"{printable(str(file))} does not leave out {what}: {why}", exposes=True)
        if self._misnamed.count and self._reads_ignore_files:
            yield Miss(f"no patterns are read from {self._misnamed} in {root}: name the file {IGNORE_NAME}", exposes=True)

    def _typed_misses(self, root: str) -> Iterator[Miss]:
        own = _text(self._root.as_posix()).lstrip("/")
        rules = [rule for use in self._typed.uses for rule in use.rules]
        on_root = _match(rules, own, self._root.is_dir()) if self._root.name not in ("", "..") else None
        for use in self._typed.uses:
            what = f"--exclude {_shown(use.pattern)}"
            if use.missed.count:
                yield _near_miss(what, use, root, "--exclude '!NAME'")
            elif use.has_matched:
                continue
            elif on_root is not None and on_root.leaves_out and on_root in use.rules:
                yield Miss(f"{what} matches {root} itself, but applies only inside a directory", "omit the path or the pattern")
            else:
                yield Miss(f"{what} matches nothing to store in {root}")


def literal_pattern(path: str) -> str:
    """A pattern that matches only this path. It has no backslash as an escape, which --exclude may take for a separator."""
    return re.sub(r"[*?[\\]|\s$", lambda found: "[\\\\]" if found[0] == "\\" else f"[{found[0]}]", path)


def _file_misses(file: str, uses: Sequence[_Use], root: str) -> Iterator[Miss]:
    unused = []
    for use in uses:
        if use.missed.count:
            yield _near_miss(f"{file}: '{_shown(use.pattern)}'", use, root, "the line !NAME below it")
        elif not (use.has_matched or _PRECAUTION.fullmatch(use.pattern) or unusable_lines(use.pattern)):
            unused.append(_shown(use.pattern))
    if unused:
        more = f" and {len(unused) - UNUSED_SHOWN_MAX:,} earlier lines" if len(unused) > UNUSED_SHOWN_MAX else ""
        yield Miss(f"{file}: nothing to store matches {', '.join(unused[-UNUSED_SHOWN_MAX:])}{more}")


def _near_miss(what: str, use: _Use, root: str, exception: str) -> Miss:
    remedy = "" if use.has_matched else f"correct the pattern; or, to publish such an entry, add {exception}"
    return Miss(f"{what} does not leave out {use.missed} in {root}: {use.why}", remedy, exposes=True)


def _use(pattern: str, rules: Sequence[Rule], directory: Path) -> _Use:
    aims = []
    for text in guesses(pattern, directory):
        is_folded = not re.search(r"\[(?!\[])[^]]*[A-Za-z][^]]*]", text)  # [A-Z]* asks for a case
        if (rule := typed_rule(folded(text) if is_folded else text)) and rule.leaves_out:
            aims.append((text, rule, is_folded))
    return _Use(pattern, rules, aims)


def _files_above(root: Path) -> Iterator[tuple[Path, str, Sequence[Rule]]]:
    """The files that Git would apply and a put does not, each with the way from it to the root, and its rules."""
    whole = Path(os.path.abspath(root))
    for directory in whole.parents:
        if os.path.isfile(path := directory / IGNORE_NAME):
            with suppress(OSError, InputError), path.open("rb") as file:
                text = patterns_text(file.read(IGNORE_FILE_BYTES_MAX + 1), str(path))
                yield path, _text(whole.relative_to(directory).as_posix()), parse_rules(text.split("\n"))


def _rules(patterns: Sequence[str]) -> list[Rule]:
    return [rule for each in patterns if (rule := typed_rule(each))]


def _match(rules: Sequence[Rule], path: str, is_directory: bool) -> Rule | None:
    name = path.rpartition("/")[2]
    for rule in reversed(rules):
        if (is_directory or not rule.is_for_directories) and rule.matches(name if rule.is_for_names else path):
            return rule
    return None


def _leaves_out(rules: Sequence[Rule], path: str, is_directory: bool) -> bool:
    rule = _match(rules, path, is_directory)
    return rule is not None and rule.leaves_out


def _text(path: bytes | str) -> str:
    return unicodedata.normalize("NFC", os.fsdecode(path))


def _shown(pattern: str) -> str:
    return printable(pattern[:SHOWN_CHARS_MAX])
