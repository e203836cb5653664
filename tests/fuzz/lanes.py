"""Every kernel of _lanes.c that this processor runs agrees with hashlib and with parity by table, and rejects bad arguments."""

import sys
from contextlib import suppress
from functools import cache
from importlib import import_module
from random import Random

from dds.primitives.lanes import DIGEST_BYTES, one_by_one
from dds.primitives.units import KIB
from tests.fuzz.inputs import exact

EXTENSION = import_module("dds.primitives._lanes")
GUIDES = [__name__]
SEEDS = [b"0"]  # an input only seeds the choice of shapes: no branch of a kernel depends on the data
FRAGMENTS_MAX = 128
KERNELS = range(len(EXTENSION.kernels()))


@cache
def products(coefficient):
    """With every byte, in GF(2^8)."""
    found = [0]
    for _ in range(8):
        found += [product ^ coefficient for product in found]
        coefficient = coefficient << 1 ^ (0x11D if coefficient & 0x80 else 0)
    return bytes(found)


def parity_of(slots, coefficients):
    total = 0
    for slot, coefficient in zip(slots, coefficients, strict=True):
        total ^= int.from_bytes(slot.translate(products(coefficient)))
    return total.to_bytes(len(slots[0]))


def hashing(random, width, prefix):
    buffers = [
        random.randbytes(width * random.randrange(10) + random.choice([0, width // 2])) for _ in range(random.randrange(5))
    ]
    return (
        EXTENSION.hash_rows,
        [tuple(exact(each, random) for each in buffers), width, prefix],
        one_by_one(buffers, width, prefix),
    )


def tree(random, _width, prefix):
    level = leaves = random.randbytes(DIGEST_BYTES * random.randint(1, 100))
    while len(level) > DIGEST_BYTES:
        paired = one_by_one([level], 2 * DIGEST_BYTES, prefix)
        level = paired + level[2 * len(paired) :]
    return EXTENSION.tree_root, [leaves, prefix], level


def coding(random, width, prefix):
    k, m = random.randint(1, 6), random.randrange(14)
    if width < KIB and not random.randrange(20):
        k, m = random.choice([(k, FRAGMENTS_MAX - k), (FRAGMENTS_MAX - m, m)])
    length = random.choice([width * random.randint(1, 6), random.randint(1, 6 * width)])
    slots, rows = [random.randbytes(length) for _ in range(k)], [random.randbytes(k) for _ in range(m)]
    tables = b"".join(products(each)[:16] + products(each)[::16] for each in b"".join(rows))
    parity = tuple(parity_of(slots, row) for row in rows)
    arguments = [tuple(exact(slot, random) for slot in slots), tables, width, prefix]
    return EXTENSION.code_rows, arguments, (parity, one_by_one([*slots, *parity], width, prefix))


def damaged(argument, random):
    if isinstance(argument, int):
        return random.choice([None, -1, 0, len(KERNELS), sys.maxsize, sys.maxsize + 1])
    if isinstance(argument, bytes):
        return random.choice([None, b"", argument[1:], bytes(64), bytes(32 * FRAGMENTS_MAX)])
    last = random.choice([None, b"", b"x", memoryview(b"strided")[::2]])
    return random.choice([None, (), (*argument[:-1], last), (b"x",) * (FRAGMENTS_MAX + 1)])


def check(data):
    random = Random(data)
    width = random.randint(1, 200 if random.randrange(50) else 20 * KIB)  # wide rows release the GIL
    case = random.choice([hashing, tree, coding] if EXTENSION.has_coder() else [hashing, tree])
    function, arguments, expected = case(random, width, random.randbytes(random.randrange(64)))
    for kernel in KERNELS:
        assert function(kernel, *arguments) == expected
    wrong = [0, *arguments]
    at = random.randrange(len(wrong))
    wrong[at] = damaged(wrong[at], random)
    with suppress(ValueError, TypeError, OverflowError, BufferError):
        function(*wrong)
    if case is not tree:
        for view in arguments[0]:
            view.release()  # raises if the extension still holds it
