"""Homes that earlier releases left behind (tests/homes/README.md), moved to another directory and started as they are."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from dds.devnet.guard import guard
from dds.runtime.ports import free_ports
from dds.storage.fragments.fsck import fsck
from tests.e2e.devnet_cli import Program
from tests.homes.make import CLASS, PRIVATE, contents, write
from tests.support.archives import extract

pytestmark = [pytest.mark.e2e]

SERVED = Path(__file__).parents[1] / "homes" / "fd212e7.tar.xz"  # needs an earlier clock: test_rules_change.py
SHARED = SERVED.with_name("decc4303.tar.xz")  # likewise: test_shared_home.py
ERASING = SERVED.with_name("8901c386.tar.xz")  # likewise: test_upgraded_home.py
REPLACED = SERVED.with_name("b24e41f2.tar.xz")  # likewise: test_working_key_home.py
ARCHIVES = [SERVED.with_name("9c54906.tar.xz"), SERVED.with_name("d2eb0d7.tar.xz")]
PORT = re.compile(r"(?<=127\.0\.0\.1:)\d+|(?<=port = )[1-9]\d*")


def unpack(archive: Path, directory: Path) -> Path:
    """The home with ports that are free on this machine, as its owner would write them into its files."""
    extract(archive, directory)
    home = directory / "home"
    files = {path: path.read_text() for kind in ("*.toml", "*.json", "*.conf") for path in home.rglob(kind)}
    old = sorted({port for text in files.values() for port in PORT.findall(text)})
    ports = dict(zip(old, free_ports(len(old)), strict=True))
    for path, text in files.items():
        path.write_text(PORT.sub(lambda found: str(ports[found[0]]), text))
    return home


def files_of(at: Path) -> dict[str, bytes]:
    if at.is_file():
        return {"": at.read_bytes()}
    return {str(path.relative_to(at)): path.read_bytes() for path in at.rglob("*") if path.is_file()}


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.name.partition(".")[0])
def test_whatever_an_earlier_release_stored_opens_whole(archive: Path, tmp_path: Path) -> None:
    dds = Program(unpack(archive, tmp_path))
    put = json.loads((dds.home / "contents.json").read_text())
    stores = list(dds.home.glob("devnet/nodes/*/store"))
    assert stores and all(fsck(store, deep=True).clean for store in stores)
    with guard(dds.home):
        dds.run("devnet", "up")
        for name, files in (contents() | ({"private": PRIVATE} if "private" in put else {})).items():
            dds.run("get", put[name], "-o", tmp_path / name)
            assert files_of(tmp_path / name) == files
        assert dds.json("audit", put["large"])["proven"] == 3
        (contract,) = dds.json("contract", "list")["contracts"]
        assert contract["segments"] == len(put) and dds.json("wallet", "show")["total"] > 0
        assert dds.json("ledger", "verify")["holds"]
        new = write(tmp_path / "new", {"": b"something new"})
        again = dds.json("put", *CLASS, new)
        dds.run("get", again["content"], "-o", tmp_path / "copy")
        assert (tmp_path / "copy").read_bytes() == new.read_bytes()
