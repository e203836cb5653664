"""The public clients on a real, unpaid network; on a paid one: tests/e2e/test_paid_put.py."""

from __future__ import annotations

import gzip
import random

import pytest

import dds
from dds import FormatError, InputError, SyncClient
from dds.apps.cli.main import run
from dds.content.car import car_header, car_section
from dds.primitives.cid import cid_text, parse_cid
from dds.primitives.ids import id_text
from dds.primitives.units import MIB
from dds.storage.trees.source import build_dag
from dds.storage.trees.source_types import SourceOptions


def test_every_way_to_read_finds_a_part_of_ones_own_directory_by_its_contentid(world, tmp_path):
    (tmp_path / "tree" / "below").mkdir(parents=True)
    (tmp_path / "tree" / "file").write_bytes(data := random.Random(1).randbytes(MIB + 1))
    (tmp_path / "tree" / "below" / "a b").write_text("small")
    below, file = (entry.content for entry in world.owner.ls(world.put(tmp_path / "tree")))
    assert world.owner.read(file) == world.owner.get(file, tmp_path / "file").read_bytes() == data
    assert (world.owner.get(below, tmp_path / "below") / "a b").read_text() == "small"
    assert world.owner.read(f"ipfs://{below}/a%20b") == b"small"


def test_the_command_exports_what_it_imported_and_takes_names_literally(world, tmp_path, capsys):
    def command(*argv):
        return run(["--home", str(world.reader), *map(str, argv)]), *capsys.readouterr()

    (tmp_path / "tree").mkdir()
    for name in ("a", "a ", "o.csv"):
        (tmp_path / "tree" / name).write_text(f"in {name}!")
    blocks = []
    root = build_dag(tmp_path / "tree", SourceOptions(), lambda block, _: blocks.append(block)).root.cid
    content, (first, *rest) = cid_text(root), (car_section(block.cid, block.data) for block in blocks)
    (tmp_path / "1.car").write_bytes(car_header([root]) + b"".join(rest))
    (tmp_path / "2.car.gz").write_bytes(gzip.compress(car_header([root]) + first))
    importing = ("import", "--class", "custom", "-k", "1", "-m", "1")
    assert command(*importing, "--partial", tmp_path / "1.car")[:2] == (0, f"{content}\n")
    assert "not in the file: 1" in command("export", "--partial", content, "-o", tmp_path / "stored.car")[2]
    assert command(*importing, tmp_path / "stored.car", tmp_path / "2.car.gz")[:2] == (0, f"{content}\n")
    for path, name in (("a", "a"), ("a ", "a "), ("o%2Ecsv", "o.csv")):
        code, _, said = command("get", f"{content}/{path}", "-fo", tmp_path / "out")
        assert (code, (tmp_path / "out").read_text(), "does not exist" in said) == (0, f"in {name}!", path != name)
    assert command("get", f"{content}/o.csv#2", "-o", tmp_path / "none")[0] == 2
    assert command("audit", content)[0] == 0


def test_a_program_exports_a_car_file_and_imports_it(world, tmp_path):
    folder = world.put({"a.txt": b"first", "inner/b.txt": b"second"})
    with SyncClient(world.reader) as other:
        car = other.export_car(f"{folder}/inner", tmp_path / "inner.car")
        with pytest.raises(InputError, match="exists"):
            other.export_car(folder, car)
        (stored,) = other.import_car(car, class_name="custom", k=1, m=1, dedup="off")
        assert stored.sent_bytes and stored.content in [each.content for each in other.list()]
        assert stored.content != folder and other.read(f"{stored.content}/b.txt") == b"second"
        assert other.export_car(stored, tmp_path / "again.car").read_bytes() == car.read_bytes()
        assert [each.content for each in other.import_car(car, car, class_name="custom", k=1, m=1)] == [stored.content]
        assert other.export_car(folder, tmp_path) == tmp_path / f"{folder}.car" and (tmp_path / f"{folder}.car").is_file()
        private = world.owner.put({"x": b"secret"}, name="x", private=True, class_name="custom", k=1, m=1)
        with pytest.raises(InputError, match="exported whole"):
            world.owner.export_car(f"{private.content}/x#{private.link.partition('#')[2]}", tmp_path)
        car.write_bytes(car.read_bytes().replace(b"second", b"sekond"))
        with pytest.raises(FormatError):
            other.import_car(car)


def test_a_pattern_that_misses_is_reported_before_the_upload(world, tmp_path, caplog):
    (tmp_path / "private").mkdir()
    (tmp_path / "private" / "pay").write_text("secret")
    (tmp_path / "page").write_text("public")
    before, told = len(world.owner.list()), []
    with pytest.raises(dds.InputError, match="letter case"):
        world.put(tmp_path, exclude="Private")
    assert len(world.owner.list()) == before
    content = world.put(tmp_path, exclude=[tmp_path / "private", "drafts"], progress=lambda _: told.append(caplog.text))
    assert "drafts matches nothing" in told[0] and [entry.name for entry in world.owner.ls(content)] == ["page"]


def test_a_program_moves_content_to_another_class(world):
    content = world.put(b"to be kept safer")
    moved = world.owner.move(content, "custom", k=1, m=2)
    assert isinstance(moved, dds.Moved) and (moved.content, moved.moved, moved.cost) == (content, 1, 0)
    assert world.owner.stat(content).losses_survived == 2 and world.owner.read(content) == b"to be kept safer"


def test_a_program_finds_a_lost_node_by_an_audit_and_repairs(world):
    """Last in this file: the node stays down."""
    client, content = world.owner, world.owner.put(b"the only copy", class_name="custom", k=1, m=2).content
    assert client.audit(content).ok
    (segment,) = client._run(client._client._opened()[0].stat(parse_cid(content))).segments
    lost = next(node for node in world.nodes if node.node_id == segment.holders[0].node)
    world.thread.run(lost.stop())
    audited = client.audit(content)
    assert (audited.ok, audited.shares, audited.proven, audited.losses_survived) == (False, 3, 2, 1)
    assert [(problem.node, problem.found) for problem in audited.problems] == [(id_text(lost.node_id), "silent")]
    (repaired,) = client.repair(content)
    assert (repaired.ok, repaired.state, repaired.rebuilt, repaired.live) == (True, "repaired", 1, 3)
    assert client.audit(content, read=True).ok and client.read(content) == b"the only copy"
