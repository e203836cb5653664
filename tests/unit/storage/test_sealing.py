"""Sealed copies: what a seal is, and that a store reads, counts, loses and regains them like any other."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from hashlib import shake_128
from itertools import count
from pathlib import Path

import gmpy2
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dds.node.audit.auditor import prove
from dds.primitives.errors import CorruptError, DiskFullError
from dds.primitives.hashing import sha256
from dds.primitives.units import LEAF_BYTES
from dds.proofs.sealing import PRIME, seal_key, seal_leaves, unseal_leaves
from dds.storage.fragments import image
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.fsck import fsck
from dds.storage.fragments.upkeep import Upkeep
from tests.support.archives import extract
from tests.support.network.audit_kit import HOLDER
from tests.support.network.scan_kit import ASKED, CONFIG, ONE, SHARE, fill, holding, scanned, unsealed
from tests.vectors.keystream import keystream

KEY = seal_key(b"n" * 32, b"r" * 32)
SEALED_SHA256 = "52e688fd423ac3edc64d5d5f9ddd2ce8fefa42f4a6c5b53524ff30875721fe8e"
SCAN_ROOT = "ca831b2ebed8da9ba2a0703ddddb7b8896422f781ce8610ae2f2120e1cd4a489"
STORED = Path(__file__).parents[2] / "homes" / "stores" / "format-2.tar.xz"
LARGE, _, SMALL = SHARE
DATA = keystream("two blocks", 70_000)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[FragmentStore]:
    with holding(tmp_path / "store", sealed=False) as made:
        yield made


@pytest.fixture(scope="module")
def sealed() -> image.Image:
    return image.build_sealed(image.build_image(DATA).root, DATA, HOLDER.public)


def test_a_seal_is_what_the_specification_says_and_what_it_was() -> None:
    start = int.from_bytes(b"\xff" * 4 + sha256(b"dds/seal-prime/v1")[:28])
    assert next(each for each in count(start) if each % 3 == 2 and gmpy2.is_prime(each)) == PRIME
    sealed, mask = seal_leaves(KEY, DATA[:5_000]), shake_128(KEY + b"\0\0\0\1").digest(32)
    assert pow(int.from_bytes(sealed[3968:4000]), 3, PRIME) == int.from_bytes(DATA[3968:4000]) ^ int.from_bytes(mask)
    assert sha256(sealed).hex() == SEALED_SHA256


def test_a_leaf_has_one_sealed_form_also_at_and_beyond_the_prime() -> None:
    sealed = b"".join(each.to_bytes(32) for each in (0, 1, PRIME - 1, PRIME, PRIME + 1, 2**256 - 1)).ljust(LEAF_BYTES, b"x")
    assert seal_leaves(KEY, unseal_leaves(KEY, sealed, 7), 7) == sealed


@given(st.lists(st.integers(0, 2**256 - 1) | st.integers(PRIME - 9, 2**256 - 1), max_size=4), st.integers(0, 2**32 - 1))
def test_any_bytes_are_the_seal_of_one_leaf(elements: list[int], leaf: int) -> None:
    sealed = b"".join(each.to_bytes(32) for each in elements).ljust(LEAF_BYTES, b"\0")
    assert seal_leaves(KEY, unseal_leaves(KEY, sealed, leaf), leaf) == sealed


@given(st.integers(0, len(DATA)), st.integers(0, 9_000), st.integers(0, 700) | st.integers(0, 73_000), st.binary(max_size=2))
def test_any_range_reads_as_it_was_or_is_called_damaged(sealed: image.Image, at: int, span: int, hit: int, put: bytes) -> None:
    raw, span = sealed.tables + sealed.data, min(span, len(DATA) - at)
    raw = raw[:hit] + put + raw[hit + len(put) :]
    try:
        got = image.read_range(lambda length, start: raw[start : start + length], sealed.root, len(DATA), at, span)
    except CorruptError:
        assert put
    else:
        assert got == DATA[at : at + span]


def test_a_store_keeps_its_format_until_it_seals_and_then_reads_and_proves_as_before(store: FragmentStore) -> None:
    before, path = store.stats().committed_bytes, store.home.path
    assert scanned(store).root().hex() == SCAN_ROOT and "format 1" in (path / "FORMAT").read_text()
    assert [store.seal(root, HOLDER.public) for root in (*SHARE, LARGE, bytes(32))] == [True] * 3 + [False] * 2
    fill(store)  # the same again changes nothing
    assert Upkeep(store).sweep_step().unlinked == 2 and "format 2" in (path / "FORMAT").read_text()
    assert not unsealed(store) and store.stats().committed_bytes == before
    assert not any(SHARE[LARGE][:64] in file.read_bytes() for file in path.glob("frags/*/*"))
    assert {root: store.read(root) for root in SHARE} == SHARE and list(prove(store, ASKED)) == [
        ONE.statement(ASKED.targets[0])
    ]
    store.close()
    assert fsck(path, deep=True).clean


def test_a_sealed_store_that_was_written_once_opens_for_good(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    extract(STORED, tmp_path)
    (tmp_path / "store").chmod(0o700)
    monkeypatch.delattr(image, "seal_leaves")
    with FragmentStore(tmp_path / "store", CONFIG) as store:
        assert {root: store.read(root) for root in SHARE} == SHARE and scanned(store).root().hex() == SCAN_ROOT
    assert fsck(tmp_path / "store", deep=True).clean


def test_a_rotten_seal_is_found_replaced_and_sealed_anew(store: FragmentStore) -> None:
    store.seal(LARGE, HOLDER.public)
    file = max(store.home.frags.glob("*/*"))
    file.write_bytes(file.read_bytes()[:-4] + b"rust")
    assert {problem.key for problem in Upkeep(store).scrub_step()} == {LARGE}
    fill(store)
    assert store.seal(LARGE, HOLDER.public) and store.read(LARGE) == SHARE[LARGE]


def test_a_fragment_stays_as_it_is_where_sealing_goes_wrong(store: FragmentStore, monkeypatch: pytest.MonkeyPatch) -> None:
    def overtaken(key: bytes, data: bytes) -> bytes:
        store.stage(b"u" * 16, b"owner", data + bytes(9))  # the same root, longer
        return seal_leaves(key, data)

    with monkeypatch.context() as patch:
        patch.setattr(store, "config", replace(CONFIG, capacity_bytes=1))
        with pytest.raises(DiskFullError):
            store.seal(LARGE, HOLDER.public)
    monkeypatch.setattr(image, "seal_leaves", lambda key, data: seal_leaves(KEY, data))
    with pytest.raises(CorruptError):
        store.seal(LARGE, HOLDER.public)
    monkeypatch.setattr(image, "seal_leaves", overtaken)
    assert not store.seal(SMALL, HOLDER.public) and store.read(SMALL) == SHARE[SMALL] + bytes(9)
    assert store.read(LARGE) == SHARE[LARGE] and store.home.version == 1
