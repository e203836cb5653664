"""Probes: a random choice of a folder's files, by which a backup estimates how many were rewritten, and into what. No I/O.

A file is chosen by its name and recognized by its first bytes. So a new key, new dates, a move within the folder and an append
are no rewrite. Two later blocks show damage that leaves the start intact. Source: docs/spec/histories.md, "Probes".
"""

from __future__ import annotations

import re
import zlib
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from dds.primitives.hashing import tagged_hash
from dds.wire.histories import Findings

PROBE_FILES: Final = 400  # a rewrite of 5 % shows in 20 of them, give or take 4
BLOCK_BYTES: Final = 4096
TAIL_BYTES: Final = 512
RANK_BYTES: Final = 3
ROW_BYTES: Final = RANK_BYTES + 3
DETAIL_BYTES: Final = 5
TEXTURE_BYTES_MIN: Final = 32  # a shorter block is neither noise nor blank
_SPREAD: Final = 0x9E3779B1  # similar names have related CRCs
_NOISE_VALUES_MIN: Final = 24  # distinct bytes
_COMPRESSED_FORMAT: Final = re.compile(
    rb"\xff\xd8\xff|\x89PNG|GIF8|RIFF|....ftyp|\x1aE\xdf\xa3|ID3|OggS|fLaC|%PDF|wOF[F2]|PACK"
    rb"|PK\x03\x04|\x1f\x8b|\x78[\x01\x5e\x9c\xda]|\x28\xb5\x2f\xfd|\xfd7zXZ|BZh|7z\xbc\xaf|Rar!",
    re.DOTALL,
)


class Texture(IntEnum):
    """What a block looks like."""

    UNKNOWN = 0  # it is too short, or the probe has no details
    FORMED = 1  # text, a known format, or anything else that compresses
    NOISE = 2  # as encrypted data
    BLANK = 3  # one byte, repeated


class Row(NamedTuple):
    """One probed file. The digests are truncated."""

    rank: int
    head: bytes
    level: int = 0  # the inner block ends at 2 ** level, the last power of two in the file, so an append leaves it alone
    textures: int = 0  # two bits each for the head, the inner block and the tail
    inner: int = 0
    size: int = 0
    tail: int = 0

    def texture(self, block: int = 0) -> Texture:
        return Texture(self.textures >> 2 * block & 3)


class Turnover(NamedTuple):
    """Counts of probed files."""

    before: int
    gone: int  # their bytes are no longer in the folder
    new: int
    scrambled: int  # of those that are gone: noise or blanks have taken their place, perhaps under other names
    ruined: int  # of the scrambled: under the same name, and they have lost their format or become blank

    @property
    def rewritten(self) -> int:
        return min(self.gone, self.new)


def rank(name: bytes) -> int:
    """The files of the lowest ranks are probed."""
    return (zlib.crc32(name) * _SPREAD & 0xFFFF_FFFF) >> 8 * (4 - RANK_BYTES)


def row_of(file_rank: int, size_bytes: int, read: Callable[[int], bytes]) -> Row:
    """`read` returns up to BLOCK_BYTES from an offset."""
    level = max(0, size_bytes.bit_length() - 1)
    head = read(0)
    inner = read(2**level - BLOCK_BYTES) if size_bytes >= 2 * BLOCK_BYTES else b""
    tail = read(max(BLOCK_BYTES, size_bytes - TAIL_BYTES)) if size_bytes > BLOCK_BYTES else b""
    first = Texture.FORMED if _COMPRESSED_FORMAT.match(head) else _texture(head)
    textures = first | _texture(inner) << 2 | _texture(tail) << 4
    digests = (_digest(each)[0] for each in (inner, size_bytes.to_bytes(8), tail))
    return Row(file_rank, _digest(head), level, textures, *digests)


def probe_findings(rows: Iterable[Row]) -> Findings:
    """The details are a field of their own, because release 0.4 compares the probe too."""
    ordered = sorted(rows)
    probe = b"".join(each.rank.to_bytes(RANK_BYTES) + each.head for each in ordered)
    return Findings(probe, details=b"".join(bytes(each[2:]) for each in ordered))


def rows_of(findings: Findings) -> list[Row]:
    probe, details = findings.probe, findings.details
    return [
        Row(
            int.from_bytes(probe[at * ROW_BYTES : at * ROW_BYTES + RANK_BYTES]),
            probe[at * ROW_BYTES + RANK_BYTES : (at + 1) * ROW_BYTES],
            *details[at * DETAIL_BYTES : (at + 1) * DETAIL_BYTES],
        )
        for at in range(len(probe) // ROW_BYTES)
    ]


def busy_ranks(probes: Iterable[Sequence[Row]]) -> set[int]:
    """Of the files that have changed more than once. Work returns to a file, and ransomware does not."""
    seen, namesakes = set[Row](), Counter[int]()
    for rows in probes:
        seen.update(rows)
        namesakes |= Counter(each.rank for each in rows)
    return {each for each, states in Counter(row.rank for row in seen).items() if states > 2 * namesakes[each]}


def turnover(before: Sequence[Row], after: Sequence[Row], busy: Collection[int] = ()) -> Turnover:
    """Each file is paired with at most one, so one that stays hides no other with the same start.

    Files of the `busy` ranks do not count as scrambled, unless they are ruined.
    """
    # A full probe says nothing about files beyond its last rank.
    last = min((max(each).rank for each in (before, after) if len(each) >= PROBE_FILES), default=1 << 8 * RANK_BYTES)
    old, new, pairs = list(before), list(after), list[tuple[Row, Row]]()
    for key in _LIKENESS:
        waiting: dict[Hashable, list[Row]] = {}
        for each in new:
            waiting.setdefault(key(each), []).append(each)
        unpaired = []
        for each in old:
            if alike := waiting.get(key(each)):
                pairs.append((each, alike.pop()))
            else:
                unpaired.append(each)
        old, new = unpaired, [each for alike in waiting.values() for each in alike]
    old, new = ([each for each in rows if each.rank <= last] for rows in (old, new))
    changes = [(was.rank, change) for was, now in pairs if was.rank <= last and (change := _change(was, now))]
    ruined = sum(change in _RUINS for _, change in changes)
    in_place = sum(change in _RUINS or (change == _NEW_NOISE and each not in busy) for each, change in changes)
    renamed = min(len(old), sum(each.texture() >= Texture.NOISE for each in new))
    probed = sum(each.rank <= last for each in before)
    return Turnover(probed, len(changes) + len(old), len(changes) + len(new), in_place + renamed, ruined)


_LIKENESS: Final[Sequence[Callable[[Row], Hashable]]] = (  # the closest first
    lambda row: row,
    lambda row: row[1:],
    lambda row: row[:2],
    lambda row: row.head,
    lambda row: row.rank,
)
_RUINS: Final = {(Texture.FORMED, Texture.NOISE), (Texture.FORMED, Texture.BLANK), (Texture.NOISE, Texture.BLANK)}
_NEW_NOISE: Final = Texture.NOISE, Texture.NOISE


def _change(was: Row, now: Row) -> tuple[Texture, Texture] | None:
    """The old and new texture of a rewritten file. Behind an intact start, only damage is a rewrite."""
    if was.head != now.head:
        return was.texture(), now.texture()
    differs = was.level == now.level and was.inner != now.inner, was.size == now.size and was.tail != now.tail
    changes = [(was.texture(block), now.texture(block)) for block in (1, 2) if differs[block - 1]]
    return next((each for each in changes if each in _RUINS), _NEW_NOISE if _NEW_NOISE in changes else None)


def _texture(block: bytes) -> Texture:
    if len(block) < TEXTURE_BYTES_MIN:
        return Texture.UNKNOWN
    if (values := len(set(block))) == 1:
        return Texture.BLANK
    is_text = b"\0" not in block and block.decode(errors="replace").count("\ufffd") * 8 < len(block)
    is_noise = values >= _NOISE_VALUES_MIN and not is_text and len(zlib.compress(block, 1)) >= len(block)
    return Texture.NOISE if is_noise else Texture.FORMED


def _digest(data: bytes) -> bytes:
    return tagged_hash(b"dds/probe/v1", data)[: ROW_BYTES - RANK_BYTES]
