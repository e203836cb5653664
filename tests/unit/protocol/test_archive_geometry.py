"""The archive's geometry, and the moves that keep a segment's nines."""

import itertools

import pytest

from dds.erasure.geometry import ARCHIVE, ARCHIVE_SMALL, STANDARD, Geometry, class_geometry
from dds.placement.roles import SSN
from dds.primitives.units import GIB, MIB
from dds.protocol.archive import Lanes, archive_geometry
from dds.protocol.nines import stated_nines
from dds.protocol.space import Disk, layout
from dds.storage.homes.home import NodeConfig
from dds.storage.homes.node_roles import with_roles

TB = 10**12
NUMBERS = itertools.count()


def disks(count: int, size_bytes: int = 100 * GIB, used_bytes: int = 0) -> list[Disk]:
    return [Disk(next(NUMBERS), size_bytes, used_bytes) for _ in range(count)]


def default(count: int, size_bytes: int = 100 * GIB) -> Geometry:
    found = layout(disks(count, size_bytes))
    assert found is not None
    return found.geometry


@pytest.mark.parametrize("size_bytes", [100 * GIB, 4 * TB])
def test_the_archive_gets_the_default_of_as_many_storage_nodes(size_bytes: int) -> None:
    for count in (7, 8, 9, 10, 13, 18, 25, 32, 63):
        geometry = archive_geometry(disks(count, size_bytes))
        assert geometry == default(count, size_bytes) == class_geometry("archive", *geometry)


def test_neither_an_outage_nor_small_disks_take_an_archive_put_below_four_losses() -> None:
    assert archive_geometry([each._replace(is_online=at > 1) for at, each in enumerate(disks(9))]) == Geometry(3, 5)
    assert archive_geometry([*disks(5), *disks(2, GIB, GIB)], GIB) == Geometry(2, 4)


@pytest.mark.parametrize("storage", [4, 7, 8, 12, 20, 32])
def test_no_target_has_fewer_nines_and_an_archive_of_as_many_nodes_always_has_one(storage: int) -> None:
    present = default(storage)
    before = stated_nines([(present, present.n)], None, storage)
    for archive in (6, 7, 8, 12, 20, 32):
        target = Lanes(disks(storage), disks(archive)).target(present, MIB)
        assert target is not None or archive < max(7, storage)
        if target is not None:
            after = stated_nines([(target, target.n)], None, archive)
            assert before is not None and after is not None and after >= before


def test_archiving_goes_on_when_the_archive_is_the_fuller_lane() -> None:
    assert Lanes(disks(7, TB), disks(7, TB, TB // 2)).target(Geometry(2, 4), MIB) == Geometry(2, 4)


def test_nodes_with_both_roles_do_not_move_the_same_fragments_among_themselves() -> None:
    both = disks(7)
    assert Lanes(both, both).target(Geometry(2, 4), MIB) is None
    assert Lanes(both, [both[0], *disks(6)]).target(Geometry(2, 4), MIB) == Geometry(2, 4)


def test_a_consent_in_advance_names_a_geometry_that_saves_rent_on_few_nodes() -> None:
    assert Lanes(disks(7), []).later_target(Geometry(2, 4), MIB) == Geometry(2, 4)
    assert Lanes(disks(20), disks(7)).later_target(STANDARD, MIB) == ARCHIVE_SMALL
    assert Lanes(disks(20), disks(7)).later_target(STANDARD, STANDARD.segment_bytes) == STANDARD


def test_content_that_was_put_in_the_archive_leaves_it_only_for_as_many_nines() -> None:
    assert Lanes(disks(7), disks(7)).target(Geometry(2, 4), MIB, SSN) == Geometry(2, 4)
    assert Lanes(disks(7), disks(40)).target(ARCHIVE, MIB, SSN) is None


def test_a_node_that_only_archives_serves_a_quarter_for_free_unless_its_operator_chose() -> None:
    archive = with_roles(NodeConfig("node", "net"), ("asn", "witness"))
    assert archive.free_read_bytes_per_day == GIB // 4
    assert with_roles(archive, ("asn", "ssn")).free_read_bytes_per_day == GIB
    assert with_roles(NodeConfig("node", "net", free_read_bytes_per_day=5), ("asn",)).free_read_bytes_per_day == 5
