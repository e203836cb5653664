"""`dds.get_all` reads the stores that earlier releases have left (tests/homes/README.md), without starting them."""

import json
import shutil
from pathlib import Path

import pytest

import dds
from tests.e2e.test_stored_homes import ARCHIVES, REPLACED, SHARED
from tests.e2e.test_way_out import checksums, written
from tests.homes.make import contents
from tests.homes.make_replaced import BACKUP, INHERITED, PASSPHRASE
from tests.homes.make_shared import FILES
from tests.support.archives import extract

pytestmark = pytest.mark.e2e


def objects(trees: dict[str, dict[str, bytes]]) -> dict[str, bytes]:
    return {f"objects/{name}/{path}".removesuffix("/"): data for name, tree in trees.items() for path, data in tree.items()}


@pytest.mark.parametrize("archive", [*ARCHIVES, SHARED], ids=lambda path: path.name.partition(".")[0])
def test_a_home_and_its_nodes_of_an_earlier_release_give_everything(archive: Path, tmp_path: Path) -> None:
    extract(archive, tmp_path)
    nodes = tmp_path / "home/devnet/nodes"
    before = checksums([nodes])
    result = dds.get_all(tmp_path / "out", home=tmp_path / "home", stores=[nodes], all_versions=True)
    trees = {name: tree for name, tree in FILES.items() if "version" not in name} if archive == SHARED else contents()
    assert not result.missing and objects(trees).items() <= written(tmp_path / "out").items()
    assert checksums([nodes]) == before


def test_the_backup_finds_keys_that_no_list_names(tmp_path: Path) -> None:
    extract(REPLACED, tmp_path)
    how = {"backup": shutil.move(tmp_path / "home" / BACKUP, tmp_path), "passphrase": PASSPHRASE.decode()}
    result = dds.get_all(
        tmp_path / "out", home=tmp_path / "none", stores=[tmp_path / "home/devnet/nodes"], all_versions=True, **how
    )
    assert not (result.missing or result.superseded) and objects(INHERITED).items() <= written(tmp_path / "out").items()
    keys = json.loads(Path(result.index).read_text())["keys"]
    assert [each["key"] for each in keys if each["state"] == "current"] == ["main-1"]
