"""The versions of a backup share more of their ciphertext than other private objects do."""

from random import Random

import pytest

from dds.client.write.private import encrypted_dag_max
from dds.content.chunking import FASTCDC_BYTES_MIN
from dds.content.private import small_chunks
from dds.primitives.cid import RAW, codec_of
from dds.primitives.units import GIB, KIB, MIB
from dds.storage.trees.source import measure_dag
from dds.storage.trees.source_types import SourceOptions
from dds.wire.histories import Retention
from tests.integration.client.test_private import KEYS, encrypt, opened

SMALL = KEYS.backup_salt_for(b"folder", MIB)
OF_RELEASE_04 = KEYS.salt_after(b"bak\0\0")
LARGE = KEYS.backup_salt_for(b"folder", GIB)


def folder_of(root, files, size_bytes):
    (folder := root / "folder").mkdir()
    for at in range(files):
        (folder / f"{at:04}").write_bytes(Random(at).randbytes(size_bytes + at))
    return folder


@pytest.mark.parametrize(("salt", "new_bytes_max"), [(SMALL, 64 * KIB), (OF_RELEASE_04, 160 * KIB), (LARGE, MIB)])
async def test_a_changed_small_file_costs_small_chunks_and_no_padding(tmp_path, salt, new_bytes_max):
    folder = folder_of(tmp_path, 500, 33_500)  # just over 16 MiB, where padding takes up to 512 KiB
    _, before, _ = await encrypt(folder, tmp_path / "spool", salt=salt)
    (folder / "0100").write_bytes(b"changed")
    held, after, _ = await encrypt(folder, tmp_path / "spool", salt=salt)
    assert sum(len(data) for cid, data in after.items() if cid not in before) <= new_bytes_max
    assert await (await opened(held, "0100")).read() == b"changed"
    assert await (await opened(held, "0499")).read() == (folder / "0499").read_bytes()


@pytest.mark.parametrize("key_number", range(8))
async def test_a_run_of_zeros_is_stored_once_with_every_key(tmp_path, key_number):
    (image := tmp_path / "disk.img").write_bytes(data := Random(1).randbytes(300_000) + bytes(24 * MIB) + b"end")
    held, blocks, _ = await encrypt(image, tmp_path / "spool", salt=KEYS.backup_salt_for(bytes([key_number]), GIB))
    assert sum(map(len, blocks.values())) < 6 * MIB
    assert await (await opened(held)).read() == data


async def test_chunks_do_not_show_where_large_files_end(tmp_path):
    _, blocks, _ = await encrypt(folder_of(tmp_path, 20, MIB + 10_000), tmp_path / "spool", salt=SMALL)
    sizes = [len(data) for cid, data in blocks.items() if codec_of(cid) == RAW]
    assert min(sizes[:-1]) >= FASTCDC_BYTES_MIN


@pytest.mark.parametrize("size_bytes", [0, 900, 60_000, 250_000])
async def test_the_quote_covers_the_small_chunks(tmp_path, size_bytes):
    folder = folder_of(tmp_path, 40, size_bytes)
    _, blocks, _ = await encrypt(folder, tmp_path / "spool", salt=SMALL)
    plain = measure_dag(folder, SourceOptions())
    bytes_max, blocks_max = encrypted_dag_max(plain.root.tsize, plain.blocks, folder.name, SMALL)
    assert sum(map(len, blocks.values())) <= bytes_max and len(blocks) <= blocks_max


async def test_only_a_backup_starts_such_a_key_and_its_successors_are_alike(tmp_path):
    folder = folder_of(tmp_path, 2, 100)
    *_, plain = await encrypt(folder, tmp_path / "spool")
    *_, backup = await encrypt(folder, tmp_path / "spool", retention=Retention(last=1))
    assert not small_chunks(plain) and KEYS.salt_after(plain) == KEYS.salt_for(plain)
    assert small_chunks(KEYS.salt_after(backup)) == small_chunks(backup) == small_chunks(SMALL)
    assert KEYS.is_own(backup) and KEYS.salt_after(backup) != backup
