"""Reed-Solomon over GF(2^8) with ISA-L's Cauchy matrix: by pyeclib where it is installed, otherwise by portable.py.

The code is systematic: fragments 0..k-1 are the data slots themselves, and fragment i >= k is the sum over slots j of inv(i xor
j) * slot j in GF(2^8) under polynomial 0x11d, byte by byte. So every column of bytes is its own codeword: any range of columns
can be decoded alone, and the strip size affects only speed, never the result.

k = 1 bypasses the codec: every fragment is a verbatim copy (ISA-L's matrix would scale the copies).

The code does not detect bad input: a corrupt or mislabelled fragment silently gives wrong bytes. Callers check the fragments'
roots before and after. Thread-safe; the library is loaded on first use.
Source: docs/spec/segments.md, "Reed-Solomon"; the ISA-L documentation of gf_gen_cauchy1_matrix; docs/why/segments.md.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from importlib.util import find_spec
from typing import Any, Final

from dds.primitives.errors import FormatError, InputError, NotEnoughFragments
from dds.primitives.hashing import Buffer
from dds.primitives.units import K_MAX, KIB, MIB, N_MAX

PYECLIB: Final = "pyeclib"
STRIP_BYTES: Final = 16 * KIB  # of each fragment in one codec call: measured fastest for all classes
_STRIP_BYTES_MIN: Final = 64
_HEADER_BYTES: Final = 80  # pyeclib's fragment header of sizes and library versions; never stored
_GEOMETRIES_CACHED: Final = 32
_HEAP_SLACK_BYTES: Final = 24 * MIB  # glibc then keeps twice as much: one stripe of 10+6 and the codec's own buffers


@lru_cache(1)
def library() -> str:
    """The library in use. An installed pyeclib that fails to load is an error."""
    return PYECLIB if find_spec(PYECLIB) else "numpy"


def encode(k: int, m: int, slots: Sequence[Buffer]) -> list[bytes]:
    """The m parity fragments of k slots of equal length (any length of at least one byte).

    Raises:
        InputError: a geometry out of bounds.
        FormatError: not k slots, or of unequal or no length.
    """
    length = _check(k, m, slots)
    if len(slots) != k:
        raise FormatError(f"{len(slots)} slots for k = {k}", actual=len(slots), expected=k)
    if m == 0:
        return []
    if k == 1:
        return [bytes(slots[0])] * m
    if library() != PYECLIB:
        return _portably(k, range(k), slots, range(k, k + m))
    if length >= STRIP_BYTES:
        _keep_heap()
    codec = _codec(k, m)
    views = [memoryview(slot) for slot in slots]
    parts: list[list[memoryview]] = [[] for _ in range(m)]
    for at in range(0, length, STRIP_BYTES):
        fragments = codec.encode(b"".join([view[at : at + STRIP_BYTES] for view in views]))
        for part, fragment in zip(parts, fragments[k:], strict=True):
            part.append(memoryview(fragment)[_HEADER_BYTES:])
    return [b"".join(part) for part in parts]


def decode(k: int, m: int, have: Mapping[int, Buffer], want: Sequence[int]) -> dict[int, bytes]:
    """Rebuild the fragments `want` (data or parity, by index) from any k others, all over the same range of columns.

    Raises:
        InputError: a geometry out of bounds.
        FormatError: an index outside 0..k+m-1, or buffers that are empty or of unequal length.
        NotEnoughFragments: fewer than k in `have`.
    """
    length = _check(k, m, list(have.values()))
    if not all(0 <= index < k + m for index in (*have, *want)):
        raise FormatError(f"a fragment index is outside 0..{k + m - 1}")
    missing = [index for index in dict.fromkeys(want) if index not in have]
    if missing and len(have) < k:
        raise NotEnoughFragments(f"only {len(have)} of the {k} required fragments are available", actual=len(have), expected=k)
    if k == 1:
        copy = bytes(next(iter(have.values())))
        return dict.fromkeys(want, copy)
    rebuilt = _rebuild(k, m, have, missing, length) if missing else {}
    return {index: rebuilt[index] if index in rebuilt else bytes(have[index]) for index in want}


def _check(k: int, m: int, buffers: Sequence[Buffer]) -> int:
    """The buffers' common length in bytes."""
    if not (1 <= k <= K_MAX and m >= 0 and k + m <= N_MAX):
        raise InputError(f"invalid geometry: {k}+{m}")
    lengths = {len(buffer) for buffer in buffers}
    if len(lengths) > 1 or 0 in lengths:
        raise FormatError(f"fragments are empty or of unequal length: {sorted(lengths)}")
    return lengths.pop() if lengths else 0


def _rebuild(k: int, m: int, have: Mapping[int, Buffer], missing: list[int], length: int) -> dict[int, bytes]:
    chosen = sorted(have)[:k]  # data first: those need no arithmetic
    if library() != PYECLIB:
        return dict(zip(missing, _portably(k, chosen, [have[index] for index in chosen], missing), strict=True))
    codec = _codec(k, m)
    views = [memoryview(have[index]) for index in chosen]
    parts: dict[int, list[memoryview]] = {index: [] for index in missing}
    for at in range(0, length, STRIP_BYTES):
        width = min(STRIP_BYTES, length - at)
        strips = codec.rebuild(dict(zip(chosen, [view[at : at + width] for view in views], strict=True)), missing, width)
        for index, strip in strips.items():
            parts[index].append(strip[:width])
    return {index: b"".join(part) for index, part in parts.items()}


def _portably(k: int, sources: Sequence[int], buffers: Sequence[Buffer], wanted: Sequence[int]) -> list[bytes]:
    from dds.erasure.portable import compute

    return compute(k, tuple(sources), buffers, tuple(wanted))


class _Codec:
    """pyeclib's driver for one geometry, with the header templates that its decoder requires."""

    def __init__(self, k: int, m: int) -> None:
        from pyeclib.ec_iface import ECDriver

        self.k, self.m = k, m
        self._driver: Any = ECDriver(k=k, m=m, ec_type="isa_l_rs_cauchy")
        self._headers: dict[int, list[bytes]] = {}
        self.encode = self._driver.encode

    def rebuild(self, have: Mapping[int, memoryview], missing: list[int], width: int) -> dict[int, memoryview]:
        """Strips of `missing` from k strips of `width` bytes each, the result zero-padded to a strip size with templates."""
        padded = _padded_width(width)
        headers = self._templates(padded)
        filler = bytes(padded - width)
        strips = [b"".join((headers[index], strip, filler)) for index, strip in have.items()]
        if len(missing) <= 2:  # one decode costs as much as two reconstructions
            rebuilt = {index: self._driver.reconstruct(strips, [index])[0] for index in missing}
            return {index: memoryview(strip)[_HEADER_BYTES:] for index, strip in rebuilt.items()}
        data = self._driver.decode(strips)
        fragments = [memoryview(data)[at : at + padded] for at in range(0, self.k * padded, padded)]
        if max(missing) >= self.k:
            fragments += [memoryview(strip)[_HEADER_BYTES:] for strip in self.encode(data)[self.k :]]
        return {index: fragments[index] for index in missing}

    def _templates(self, width: int) -> list[bytes]:
        headers = self._headers.get(width)
        if headers is None:
            fragments = self.encode(bytes(self.k * width))
            headers = self._headers[width] = [fragment[:_HEADER_BYTES] for fragment in fragments]
        return headers


@lru_cache(_GEOMETRIES_CACHED)
def _codec(k: int, m: int) -> _Codec:
    return _Codec(k, m)


@lru_cache(1)
def _keep_heap() -> None:
    """Make glibc's allocator keep one stripe's worth of free heap instead of returning it between stripes.

    Freeing one large block permanently raises its thresholds (mallopt(3), "dynamic mmap threshold"). Otherwise every stripe
    pays for fresh pages, a fifth of the whole pipeline's time. Only encoders call this; other allocators are not affected.
    """
    bytes(_HEAP_SLACK_BYTES)


def _padded_width(width: int) -> int:
    """Strip sizes in use: powers of two, so that a handful of templates serves every range of columns."""
    return max(_STRIP_BYTES_MIN, 1 << (width - 1).bit_length())
