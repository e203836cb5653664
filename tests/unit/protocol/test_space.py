"""The default geometry and the usable space of unequal disks."""

from itertools import groupby
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dds.erasure.geometry import Geometry, built_in_contracts, class_geometry, contract_class
from dds.placement.sizing import OPTIONS, default_class
from dds.primitives.units import GIB
from dds.protocol.nines import geometry_nines
from dds.protocol.placeable import Place
from dds.protocol.space import Disk, Widening, layout, safe_space, space, spare_nodes

TB = 10**12
TIB = 1024 * GIB
MBIT = 125_000

disk_sizes = st.integers(0, 40).map(lambda step: int(20 * GIB * 1.2**step)) | st.integers(GIB, 32 * TIB)
speeds = st.sampled_from([20 * MBIT, 20 * MBIT, MBIT, 5 * MBIT, 1000 * MBIT])


def disks_of(sizes, used=0):
    return [Disk(number, int(size), int(used)) for number, size in enumerate(sizes)]


def stored(disks, geometry, size):
    """Spread a put as evenly over the free space as its width permits."""
    level = space(geometry, [each.free_bytes for each in disks]) // geometry.k
    shares = [min(each.free_bytes, level) * size // (level * geometry.k) for each in disks]
    return [each._replace(used_bytes=each.used_bytes + share) for each, share in zip(disks, shares, strict=True)]


def puts_until_full(disks, parts=100):
    size, taken = layout(disks).usable_bytes // parts, []
    while (found := layout(disks, size)).fits:
        taken.append(found.geometry)
        disks = stored(disks, found.geometry, size)
    return taken


@given(
    st.lists(st.tuples(disk_sizes, st.integers(0, 100), speeds), min_size=3, max_size=70),
    disk_sizes,
    speeds,
)
def test_a_node_that_joins_never_reduces_what_can_be_stored(nodes, size, speed):
    disks = [Disk(number, size, size * percent // 100, speed) for number, (size, percent, speed) in enumerate(nodes)]
    before, after = (layout(each) for each in (disks, [*disks, Disk(len(disks), size, 0, speed)]))
    assert after.usable_bytes >= before.usable_bytes
    assert after.free_bytes >= before.free_bytes


@pytest.mark.parametrize("seed", range(4))
def test_nor_does_one_whose_labels_change_the_selection(seed):
    random = Random(seed)
    for _ in range(8):
        disks, most = [], 0
        for number in range(random.randint(6, 12)):
            place = Place(str(number), str(random.randrange(6)), str(random.randrange(3)), is_vetted=number < 4)
            disks.append(Disk(number, int(TB / 30 ** random.random()), place=place))
            before, most = most, layout(disks).free_bytes if number > 1 else 0
            assert most >= before or number < 4, disks


@pytest.mark.parametrize("seed", range(12))
def test_puts_reach_the_usable_space_and_never_return_to_a_geometry(seed):
    random = Random(seed)
    largest, spread = random.choice([100 * GIB, TIB, 4 * TIB, 16 * TIB]), random.choice([2, 10, 100])
    taken = puts_until_full(disks_of(largest / spread ** random.random() for _ in range(random.randint(4, 30))))
    assert len(taken) >= 95
    runs = [each for each, _ in groupby(taken)]
    assert len(runs) == len(set(runs))


@pytest.mark.parametrize("nodes", [*range(3, 66), 200])
def test_equal_and_lightly_loaded_nodes_get_the_default_for_their_number(nodes):
    for size, object_bytes in (20 * GIB, None), (TIB, None), (20 * GIB, 1000):
        found = layout(disks_of([size] * nodes, size // 10), object_bytes=object_bytes)
        assert (found.class_name, found.geometry) == default_class(nodes, object_bytes)
        assert found.usual == found.fitting == found.geometry and not found.limiting


@pytest.mark.parametrize(("nodes", "geometry"), [(10, (3, 6)), (20, (9, 8)), (30, (15, 10))])
def test_parity_follows_the_load_from_the_first_put(nodes, geometry):
    disks = disks_of([4.08 * TB] * nodes)
    found = layout(disks)
    assert found.geometry == geometry and geometry_nines(found.geometry, 10**5, nodes, found.held_bytes) >= 6
    assert found.nines == {10: 6.4, 20: 5.6, 30: 5.6}[nodes], "once only one lost node can be repaired without a new one"


def test_spare_nodes_are_the_largest_disks_that_the_others_can_replace():
    def spare(sizes, used, width, nodes=0, more=0):
        return spare_nodes([Disk(at, size * TB, int(used * TB)) for at, size in enumerate(sizes)], nodes, width, more * TB)

    assert [spare([1] * 20, used, 16) for used in (0.7, 0.8, 0.9, 0.95)] == [None, 3, 1, 0]
    assert [spare([16, 8, 4, 2, 2, 2, 2], 1, 6, more=more) for more in (4, 5)] == [None, 0]
    assert spare([1] * 20, 0.9, 16, nodes=200) == 10 and spare([], 0, 16) is None


def test_slow_uplinks_get_more_parity_and_noise_changes_nothing():
    def geometry(mbit):
        return str(layout([Disk(number, 600 * GIB, 0, int(mbit * MBIT)) for number in range(20)]).geometry)

    assert [geometry(each) for each in (1000, 20, 12, 8, 3, 2, 0.1)] == [*["10+6"] * 3, "9+8", "9+8", "6+12", "6+12"]


def test_the_table_agrees_with_the_model():
    ends = [*list(OPTIONS)[1:], 100]
    for (first, row), end in zip(OPTIONS.items(), ends, strict=True):
        for geometry, held_bytes in row:
            assert geometry.expansion <= 3 and geometry.m >= row[0].geometry.m
            name, _ = default_class(first, held_bytes=held_bytes)
            assert contract_class(name, *geometry) in built_in_contracts()
            assert name == "standard" or class_geometry(name, *geometry) == geometry
        for nodes in range(first, end):
            for geometry, held_bytes in row[:-1]:
                # 10+6 on 21 to 24 nodes is kept for disks of 1 TiB, which falls a little short.
                least = 5.6 if geometry == (10, 6) else 5.9
                assert geometry_nines(geometry, 10**5, nodes, held_bytes) >= least, (nodes, geometry)
    for nodes in range(10, 100):
        assert geometry_nines(default_class(nodes, held_bytes=4 * TB).geometry, 10**5, nodes, 4 * TB) >= 6, nodes


def test_the_largest_disks_are_of_use_only_as_far_as_the_others_keep_up():
    disks = disks_of(size * TIB for size in (16, 8, 4, 2, 2, 2, 2))
    found = layout(disks)
    assert space(Geometry(2, 4), [each.size_bytes for each in disks]) / TIB == pytest.approx(5.33, abs=0.01)
    assert found.geometry == (2, 4) and found.limiting[:4] == (3, 4, 5, 6) and 0 not in found.limiting
    assert found.safe_bytes / TIB == pytest.approx(4 * 0.98) and found.usable_bytes / TIB == pytest.approx(6 * 0.98)
    assert layout(disks, 5 * TIB).needs_repair_room and not layout(disks, 3 * TIB).needs_repair_room
    assert not layout(disks, 10 * TIB).fits and layout(disks, 10 * TIB).geometry == (2, 4), "that is no outage"


def test_three_small_disks_add_to_four_large_ones():
    large, small = [TB] * 4, [20 * GIB] * 3
    taken = puts_until_full(disks_of(large + small))
    assert taken[0] == (2, 4) and taken[-1] == (1, 2) and len(taken) >= 100
    assert layout(disks_of(large + small)).usable_bytes == layout(disks_of(large)).usable_bytes


def test_no_room_for_repair_is_promised_without_a_spare_node():
    assert layout(disks_of([TB] * 3)).safe_bytes is None
    assert layout(disks_of([TB] * 3 + [GIB])).safe_bytes is None
    assert layout(disks_of([TB] * 4)).safe_bytes == 0.98 * TB


def test_an_outage_narrows_a_put_only_as_far_as_a_fifth_of_the_nodes_requires():
    def geometry(nodes, offline, size=20 * GIB):
        return str(layout([Disk(number, size, is_online=number >= offline) for number in range(nodes)]).geometry)

    assert [geometry(7, each) for each in (0, 1, 2, 4)] == ["2+4", "2+3", "2+3", "2+3"]
    assert [geometry(32, each) for each in (6, 7, 12, 20)] == ["15+10", "12+8", "10+6", "10+6"]
    assert [geometry(20, each, 4 * TB) for each in (2, 3, 10)] == ["9+8", "4+8", "4+8"]


def test_a_seventh_node_does_not_make_the_network_smaller_by_its_dearer_geometry():
    assert layout(disks_of([TB] * 7)).usable_bytes == layout(disks_of([TB] * 6)).usable_bytes
    taken = puts_until_full(disks_of([TB] * 7))
    assert len(taken) >= 99 and taken[80] == (2, 4) and taken[-1] == (2, 3)


def test_widening_stops_before_the_room_for_repair():
    widening = Widening(disks_of([TB] * 7, 0.7 * TB))
    widened = 0
    while widening.geometries(GIB, GIB)[:1] == (Geometry(2, 4),):
        widening.take(GIB)
        widened += GIB
    assert widened == pytest.approx(layout(disks_of([TB] * 7, 0.7 * TB)).safe_bytes, rel=0.02)


def test_no_room_is_promised_that_only_a_segments_own_holders_have():
    """The fifth and the last disk lack room for the segments that the five others hold."""
    used_and_sizes = (61, 90), (77, 115), (69, 104), (72, 112), (51, 60), (53, 91), (29, 31)
    disks = [Disk(number, size * GIB, used * GIB) for number, (used, size) in enumerate(used_and_sizes)]
    assert safe_space(Geometry(2, 3), disks) == 0
    assert safe_space(Geometry(2, 3), [each._replace(used_bytes=each.used_bytes // 2) for each in disks]) > 0
