"""A home's keys in a file under a passphrase, and back into this home or another."""

from __future__ import annotations

import io
import json
import stat
import tarfile
from pathlib import Path

import pytest

from dds.apps.cli import exits
from dds.apps.cli.main import run
from dds.primitives.errors import FormatError
from dds.storage import key_backup
from dds.storage.home import Home
from dds.storage.keyfile import load_key

PASSPHRASE = "horses on the moon"


@pytest.fixture
def passphrase(tmp_path: Path) -> list[str]:
    file = tmp_path / "passphrase"
    file.write_text(PASSPHRASE + "\n")
    return ["--passphrase-file", str(file)]


def made_home(root: Path) -> Home:
    for words in (["wallet", "new"], ["wallet", "new", "--wallet", "savings"], ["node", "init", "--network", "n"]):
        assert run(["--home", str(root), *words]) == exits.OK
    return Home(root)


NAMES = ("identity.key", "node/node.key", "wallets/savings.key")


def test_every_key_of_a_home_comes_back_into_an_empty_one(
    tmp_path: Path, passphrase: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    home, backup = made_home(tmp_path / "a"), tmp_path / "keys.age"
    assert run(["--home", str(home.root), "key", "backup", str(backup), *passphrase]) == exits.OK
    assert "keep the ContentIDs too" in capsys.readouterr().err  # what the backup does not have
    assert stat.S_IMODE(backup.stat().st_mode) == 0o600
    assert not any(load_key(home.root / name).seed.hex().encode() in backup.read_bytes() for name in NAMES)
    assert run(["--home", str(tmp_path / "b"), "key", "restore", str(backup), *passphrase]) == exits.OK
    for name in NAMES:
        assert load_key(tmp_path / "b" / name).seed == load_key(home.root / name).seed
        assert stat.S_IMODE((tmp_path / "b" / name).stat().st_mode) == 0o600


def test_restoring_replaces_no_key_unasked_and_keeps_what_it_replaces(
    tmp_path: Path, passphrase: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    home, other, backup = made_home(tmp_path / "a"), Home.open(tmp_path / "b"), tmp_path / "keys.age"
    before = other.identity().seed
    assert run(["--home", str(home.root), "key", "backup", str(backup), *passphrase]) == exits.OK
    assert run(["--home", str(home.root), "key", "backup", str(backup), *passphrase]) == exits.BAD_INPUT  # nor a file
    restore = ["--json", "--home", str(other.root), "key", "restore", str(backup), *passphrase]
    assert run(restore) == exits.BAD_INPUT
    assert other.identity().seed == before and not other.node.key_file.exists()
    capsys.readouterr()
    assert run([*restore, "--replace"]) == exits.OK
    told = json.loads(capsys.readouterr().out)["keys"]
    assert [(key["name"], key["state"]) for key in told] == list(zip(NAMES, ("replaced", "new", "new"), strict=True))
    assert other.identity().seed == home.identity().seed
    assert (other.root / "identity.key.replaced-1").read_text() == before.hex() + "\n"
    assert run(restore) == exits.OK  # the same keys are no others


def test_a_short_passphrase_or_a_wrong_one_is_refused(tmp_path: Path, passphrase: list[str]) -> None:
    home, backup, weak = made_home(tmp_path / "a"), tmp_path / "keys.age", tmp_path / "weak"
    weak.write_text("secret")
    assert run(["--home", str(home.root), "key", "backup", str(backup), "--passphrase-file", str(weak)]) == exits.BAD_INPUT
    assert not backup.exists()
    assert run(["--home", str(home.root), "key", "backup", str(backup), *passphrase]) == exits.OK
    assert (
        run(["--home", str(tmp_path / "b"), "key", "restore", str(backup), "--passphrase-file", str(weak)]) == exits.BAD_INPUT
    )


@pytest.mark.parametrize("name", ["../identity.key", "/identity.key", "node/store/FORMAT", "wallets/../identity.key"])
def test_a_backup_with_anything_else_than_keys_is_refused_whole(name: str) -> None:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for entry in (tarfile.TarInfo("identity.key"), tarfile.TarInfo(name)):
            entry.size = 65
            archive.addfile(entry, io.BytesIO(b"a" * 64 + b"\n"))
    with pytest.raises(FormatError):
        key_backup.unpack(packed.getvalue())


@pytest.mark.parametrize(("made_with", "encoding"), [(PASSPHRASE, "utf-16"), ("\ufeff" + PASSPHRASE, "utf-8-sig")])
def test_a_byte_order_mark_is_no_part_of_a_passphrase_unless_it_once_was(tmp_path: Path, made_with: str, encoding: str) -> None:
    backup, words = tmp_path / "keys.age", tmp_path / "words"
    key_backup.back_up_keys(made_home(tmp_path / "a").root, backup, made_with)
    words.write_text(PASSPHRASE + "\r\n", encoding)
    assert run(["--home", str(tmp_path / "b"), "key", "restore", str(backup), "--passphrase-file", str(words)]) == exits.OK
