"""A home's keys in a file under a passphrase, and back into this home or another."""

from __future__ import annotations

import codecs
import io
import json
import stat
import tarfile
import unicodedata
from pathlib import Path

import pytest

from dds.apps.cli.common import exits
from dds.apps.cli.main import run
from dds.primitives.errors import FormatError
from dds.storage.homes import key_backup
from dds.storage.homes.age import decrypt
from dds.storage.homes.home import Home
from dds.storage.homes.keyfile import load_key
from tests.support.age_files import age_file

PASSPHRASE = "horses on the moon"


@pytest.fixture
def passphrase(tmp_path: Path) -> list[str]:
    file = tmp_path / "passphrase"
    file.write_text(PASSPHRASE + "\n")
    return ["--passphrase-file", str(file)]


def made_home(root: Path) -> Home:
    for words in (
        ["wallet", "new"],
        ["wallet", "new", "--wallet", "savings"],
        ["node", "init", "--network", "n", "--role", "origin"],
    ):
        assert run(["--home", str(root), *words]) == exits.OK
    return Home(root)


NAMES = ("identity.key", "node/node.key", "wallets/savings.key")


def test_every_key_comes_back_and_none_is_replaced_unasked(
    tmp_path: Path, passphrase: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    """One backup for all of it: every use of a passphrase costs a second or two."""
    home, backup, weak = made_home(tmp_path / "a"), tmp_path / "keys.age", tmp_path / "weak"
    back_up = ["--home", str(home.root), "key", "backup", str(backup)]
    weak.write_text("secret")
    assert run([*back_up, "--passphrase-file", str(weak)]) == exits.BAD_INPUT
    assert not backup.exists()
    assert run([*back_up, *passphrase]) == exits.OK
    assert "ContentIDs" in capsys.readouterr().err  # what the backup does not have
    assert stat.S_IMODE(backup.stat().st_mode) == 0o600
    assert not any(load_key(home.root / name).seed.hex().encode() in backup.read_bytes() for name in NAMES)
    assert run([*back_up, *passphrase]) == exits.BAD_INPUT  # no file is replaced either

    other = Home.open(tmp_path / "b")
    before = other.identity().seed
    restore = ["--json", "--home", str(other.root), "key", "restore", str(backup), *passphrase]
    assert run(restore) == exits.BAD_INPUT
    assert other.identity().seed == before and not other.node.key_file.exists()
    capsys.readouterr()
    assert run([*restore, "--replace"]) == exits.OK
    told = json.loads(capsys.readouterr().out)["keys"]
    assert [(key["name"], key["state"]) for key in told] == list(zip(NAMES, ("replaced", "new", "new"), strict=True))
    for name in NAMES:
        assert load_key(other.root / name).seed == load_key(home.root / name).seed
        assert stat.S_IMODE((other.root / name).stat().st_mode) == 0o600
    assert (other.root / "identity.key.replaced-1").read_text() == before.hex() + "\n"
    assert run(restore) == exits.OK  # the same keys are no others
    assert run([*restore[:-1], str(weak)]) == exits.BAD_INPUT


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
def test_a_byte_order_mark_is_no_part_of_a_passphrase_unless_it_once_was(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, made_with: str, encoding: str
) -> None:
    monkeypatch.setattr("pyrage.passphrase.encrypt", age_file)  # the same format, without seconds of scrypt
    backup, words = tmp_path / "keys.age", tmp_path / "words"
    key_backup.back_up_keys(made_home(tmp_path / "a").root, backup, made_with)
    words.write_text(PASSPHRASE + "\r\n", encoding)
    assert run(["--home", str(tmp_path / "b"), "key", "restore", str(backup), "--passphrase-file", str(words)]) == exits.OK


def test_a_passphrase_is_never_decoded_lossily_and_older_backups_still_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def dds(home: str, verb: str, backup: str, words: bytes) -> tuple[int, str]:
        (tmp_path / "words").write_bytes(words)
        given = str(tmp_path / backup), "--passphrase-file", str(tmp_path / "words")
        return run(["--home", str(tmp_path / home), "key", verb, *given]), capsys.readouterr().err

    monkeypatch.setattr("pyrage.passphrase.encrypt", age_file)
    root, russian, french = made_home(tmp_path / "a").root, "правильный пароль", "crème brûlée à deux"
    for words in (russian.encode("cp1251"), french.encode("utf-16-le"), codecs.BOM_UTF16_LE + b"\x00\xd8" * 20):
        status, said = dds("a", "backup", "refused", words)
        assert status == exits.BAD_INPUT and "UTF-" in said and not (tmp_path / "refused").exists()

    key_backup.back_up_keys(root, tmp_path / "lossy", russian.encode("cp1251").decode(errors="replace"))
    status, said = dds("b", "restore", "lossy", russian.encode())
    assert status == exits.BAD_INPUT and "save the same words in its encoding" in said
    status, said = dds("b", "restore", "lossy", russian.encode("cp1251"))
    assert status == exits.OK and "different words open it too" in said

    decomposed = unicodedata.normalize("NFD", french)
    key_backup.back_up_keys(root, tmp_path / "decomposed", decomposed)
    assert dds("a", "backup", "composed", decomposed.encode())[0] == exits.OK
    assert decrypt((tmp_path / "composed").read_bytes(), french)
    for backup, words in (("decomposed", french), ("composed", decomposed)):
        status, said = dds("c", "restore", backup, words.encode())
        assert status == exits.OK and "different words" not in said


WORDS = "cre\u0300me brûlée, then tea"


@pytest.mark.parametrize(
    ("raw", "passphrases"),  # as 0.4 read the file, and then the releases before it
    [
        (f"{WORDS}\r\n".encode(), ["crème brûlée, then tea", WORDS]),
        (WORDS.encode("utf-8-sig"), ["crème brûlée, then tea", WORDS, f"\ufeff{WORDS}"]),
        (b"\xff\xfea\0b\0\r\0\n\0", ["ab", "\ufffd\ufffda\0b\0"]),
        (b"\xfe\xff\0a\0b", ["ab", "\ufffd\ufffd\0a\0b"]),
        ("ab".encode("utf-32"), ["ab"]),
        (b"a\0b\0", ["a\0b\0"]),
        (b"first line\nS\xfcd\0", ["first line"]),
        (b"first line\n" + "é".encode() * 3000, ["first line"]),  # cut within a character
        (b"\xff\xfea\0\n\0\0\xd8b", ["a"]),
        (b"x" * 5000, ["x" * 4096]),
        ("brûlée".encode("cp1252"), ["br\ufffdl\ufffde"]),
        (b"\xef\xbb\xbfbr\xfbl", ["br\ufffdl", "\ufeffbr\ufffdl"]),
    ],
    ids=lambda value: ascii(value)[:30],
)
def test_a_passphrase_file_opens_what_any_release_encrypted_with_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, raw: bytes, passphrases: list[str]
) -> None:
    monkeypatch.setattr("pyrage.passphrase.encrypt", age_file)
    root, words = made_home(tmp_path / "a").root, tmp_path / "words"
    words.write_bytes(raw)
    for number, passphrase in enumerate(passphrases):
        backup, home = tmp_path / f"{number}.age", tmp_path / f"home-{number}"
        key_backup.back_up_keys(root, backup, passphrase)
        assert run(["--home", str(home), "key", "restore", str(backup), "--passphrase-file", str(words)]) == exits.OK
        assert (home / "identity.key").read_bytes() == (root / "identity.key").read_bytes()
