"""Reads who owns which blob from another Blossom server's export: a table, JSON rows, or Nostr events. No I/O.

Hashes, keys and the IDs of events all have 64 hexadecimal digits, and a false owner keeps a blob online after the real one has
deleted it. So where a row has several, only the names of its fields decide. Source: docs/manual/uploads.md; NIP-01, NIP-94.
"""

from __future__ import annotations

import csv
import json
import re
from collections import Counter
from collections.abc import Container, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Final

from dds.primitives.errors import InputError
from dds.primitives.text import counted, printable
from dds.wire.nostr import AUTHORIZATION_KIND, can_sign, read_public_key

FILE_KIND: Final = 1063
NAMES_KEPT_MAX: Final = 256
_WORD: Final = re.compile(r"(?:\b|(?<=\\x)|(?<=\b0x))(?:[0-9a-f]{64}|npub1\w{58})\b")  # databases mark their binary columns
_OWNER: Final = re.compile(r"(?=.)(?:owner|uploader|uploadedby|author|user|nostr)?(?:pub(?:lic)?key|key|npub)?(?:hex)?s?")
_BLOB: Final = re.compile(r"(?=.)(?:blob|file)?(?:sha256|hash)?|x")
_NO_OWNER: Final = re.compile(r"(?:event)?id|event|ox|.*(?:hash|sha256)")
_JSON_START: Final = re.compile(r'\s*(?:\{|\[\s*["{[])')
_BETWEEN_VALUES: Final = re.compile(r"[\s,]*")
_SEPARATORS: Final = "\t;,| "
_HINT: Final = "write only SHA256,KEY on each line, or name the columns sha256 and pubkey in a first line"

Row = list[tuple[str, str]]  # the words that may be a hash or a key, each after the name of its field, if it has one


@dataclass(slots=True)
class OwnerList:
    owners: dict[str, list[str]] = field(default_factory=dict)  # by SHA-256
    unmatched: list[int] = field(default_factory=list)  # the lines of rows without a file or a key
    sources: Counter[str] = field(default_factory=Counter)  # where rows have their owner

    def describe(self) -> list[str]:
        keys = {key for each in self.owners.values() for key in each}
        digest, owners = next(iter(self.owners.items()))
        lines = [f"in {counted(count, 'row')}, the owner is {source}" for source, count in self.sources.items()]
        return [*lines, f"{counted(len(keys), 'owner')} in all; for example, the blob {digest} belongs to the key {owners[0]}"]


def read_owner_list(text: str, files: Container[str]) -> OwnerList:
    """`files`: the SHA-256 of each blob. Raises InputError, naming the line, if a row can be read in several ways."""
    found = OwnerList()
    for line, row in (_json_rows if _JSON_START.match(text) else _table_rows)(text.lower()):
        blobs = {word for name, word in row if _is(_BLOB, name)} or {word for _, word in row if word in files}
        keys, source = (
            _keys(line, [each for each in row if each[1] not in blobs]) if any(each in files for each in blobs) else ([], "")
        )
        if not keys:
            found.unmatched += [line] * bool(row)
            continue
        if len(blobs) > 1 and len({name for name, word in row if word in blobs and name}) != 1:
            raise _unsure(line, "names several blobs")
        found.sources[source] += 1
        for digest in sorted(each for each in blobs if each in files):
            found.owners[digest] = list(dict.fromkeys([*found.owners.get(digest, ()), *keys]))
    return found


def _keys(line: int, row: Row) -> tuple[list[str], str]:
    """A row's owners, and where it has them."""
    named = [each for each in row if _is(_OWNER, each[0])]
    chosen = named or [each for each in row if not _is(_NO_OWNER, each[0])]
    keys = [read_public_key(word) or "" for _, word in chosen]
    names = sorted({name for name, _ in chosen})
    if not all(keys):
        raise _unsure(line, "has a damaged npub")
    is_list = len(names) == 1 and (bool(named) or all(word.startswith("npub") for _, word in chosen))
    if len(set(keys)) > 1 and not is_list:
        raise _unsure(line, f"has {len(set(keys))} values that could be the owner's key")
    if not named and not all(map(can_sign, keys)):
        raise _unsure(line, "has a value that is no Nostr key where the owner should be")
    return keys, f"the field {printable(names[-1][:40])}" if any(names) else "the key beside the blob"


@lru_cache(NAMES_KEPT_MAX)
def _is(kind: re.Pattern[str], name: str) -> bool:
    return kind.fullmatch(re.sub(r"[\W_]", "", name)) is not None


def _table_rows(text: str) -> Iterator[tuple[int, Row]]:
    """The latest header counts: a title can look like one, and exports can be concatenated."""
    names = list[str]()
    separator = ""
    for number, line in enumerate(text.split("\n"), 1):
        if not (words := _WORD.findall(line)):
            if found := next((each for each in _SEPARATORS if _is_header(line, each)), ""):
                separator = found
                names = [name.strip() for name in _cells(line, separator)]
        elif names and len(cells := _cells(line, separator)) == len(names):  # or else its columns may have shifted
            yield number, [(name, word) for name, cell in zip(names, cells, strict=True) for word in _WORD.findall(cell)]
        else:
            yield number, [("", word) for word in words]


def _is_header(line: str, separator: str) -> bool:
    names = line.split(separator)
    known = sum(any(_is(kind, name) for kind in (_OWNER, _BLOB, _NO_OWNER)) for name in names)
    return known > 1 or (separator != " " and len(names) > 1 and known == 1 and all(name.strip() for name in names))


def _cells(line: str, separator: str) -> list[str]:
    with suppress(csv.Error):
        return line.split() if separator == " " else next(csv.reader([line], delimiter=separator, skipinitialspace=True))
    return [line]


def _json_rows(text: str) -> Iterator[tuple[int, Row]]:
    decoder = json.JSONDecoder()
    line = 1
    start = 0
    end = 0
    while (gap := _BETWEEN_VALUES.match(text, end)) and gap.end() < len(text):
        line += text.count("\n", start, gap.end())
        start = gap.end()
        try:
            value, end = decoder.raw_decode(text, start)
            yield from ((line, row) for row in _rows_in(line, value))
        except (ValueError, RecursionError) as error:
            raise _unsure(getattr(error, "lineno", line), "is not valid JSON") from None


def _rows_in(line: int, value: Any, above: Row | None = None) -> Iterator[Row]:
    """`above`: the words of the objects that contain it."""
    if isinstance(value, dict) and {"kind", "pubkey", "tags"} <= value.keys():
        yield _event_row(line, value)
        return
    fields = (
        value.items() if isinstance(value, dict) else [("", each) for each in (value if isinstance(value, list) else [value])]
    )
    row = list(above or ())
    nested = []
    for name, each in fields:
        is_plain_list = isinstance(each, list) and name and not any(isinstance(one, dict | list) for one in each)
        if _WORD.search(name) or (isinstance(each, dict | list) and not is_plain_list):
            nested.append((name, each))
        else:
            row += [(name, word) for word in _WORD.findall(str(each))]
    rows = [one for name, each in nested for one in _rows_in(line, each, [*row, *(("", word) for word in _WORD.findall(name))])]
    yield from [each for each in rows if each != row] or [row]


def _event_row(line: int, event: dict[str, Any]) -> Row:
    tags = (
        [each for each in event["tags"] if isinstance(each, list) and len(each) > 1] if isinstance(event["tags"], list) else []
    )
    verbs = {str(each[1]) for each in tags if each[0] == "t"}
    blobs = [("x", word) for each in tags if each[0] == "x" for word in _WORD.findall(str(each[1]))]
    is_upload = event["kind"] == FILE_KIND or (event["kind"] == AUTHORIZATION_KIND and verbs <= {"upload", "media"})
    if blobs and not is_upload:
        hint = "export only the uploads that still exist; a deletion or a report makes nobody an owner"
        raise InputError(f"line {line} of the list of owners has an event that is no upload; nothing was imported", hint=hint)
    return [*blobs, *(("pubkey", word) for word in _WORD.findall(str(event["pubkey"])))]


def _unsure(line: int, problem: str) -> InputError:
    return InputError(f"line {line} of the list of owners {problem}; nothing was imported", hint=_HINT)
