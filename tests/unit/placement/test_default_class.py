"""The default geometry by the size of the network and of the data."""

from __future__ import annotations

import pytest

from dds.erasure.geometry import Geometry, built_in_contracts, class_geometry, contract_class
from dds.placement.sizing import WIDE_BYTES_MIN, default_class, default_geometry
from dds.protocol.nines import stated_nines
from dds.protocol.quote import segments_of


@pytest.mark.parametrize(
    ("nodes", "name", "large", "little"),
    [
        (4, "small", (1, 2), (1, 2)),
        (7, "small", (2, 4), (2, 4)),
        (17, "small", (8, 6), (8, 6)),
        (18, "standard", (10, 6), (10, 6)),
        (24, "standard", (10, 6), (10, 6)),
        (25, "wide", (12, 8), (10, 10)),
        (37, "wide", (15, 10), (10, 10)),
        (38, "wide", (18, 12), (10, 10)),
        (50, "wide", (24, 16), (10, 10)),
        (63, "wide", (30, 20), (10, 10)),
        (10_000, "wide", (30, 20), (10, 10)),
    ],
)
def test_the_default_follows_both_sizes(nodes: int, name: str, large: tuple[int, int], little: tuple[int, int]) -> None:
    assert default_class(nodes) == default_class(nodes, WIDE_BYTES_MIN) == (name, Geometry(*large))
    assert default_class(nodes, WIDE_BYTES_MIN - 1) == (name, Geometry(*little))


def test_every_default_has_a_known_contract_and_never_weakens_as_the_network_grows() -> None:
    assert default_class(2) is None
    for size in (1, None):
        parity = 0
        for nodes in range(3, 100):
            found = default_class(nodes, size)
            assert found is not None
            name, geometry = found
            assert contract_class(name, *geometry) in built_in_contracts()
            assert geometry.m >= parity
            parity = geometry.m
            if name == "wide":
                assert class_geometry(name, *geometry) == geometry
                assert geometry.n <= nodes * 4 / 5
            else:
                assert geometry == default_geometry(nodes)


@pytest.mark.parametrize("size", [1, 40_959, 40_960, WIDE_BYTES_MIN - 1, WIDE_BYTES_MIN, 10**9, 10**12])
def test_any_default_put_on_70_nodes_has_nine_nines(size: int) -> None:
    found = default_class(70, size)
    assert found is not None
    widths = [max(each.k + each.m for each in shapes) for shapes in segments_of(found.geometry, size)]
    segments = [(Geometry(width - found.geometry.m, found.geometry.m), width) for width in widths]
    assert (stated_nines(segments, None, 70) or 0) >= 9


def test_missing_fragments_lower_the_nines() -> None:
    nines = [stated_nines([(Geometry(10, 6), live)], None, 20) for live in (16, 12, 10, 9)]
    assert nines[0] == 8.3 and nines[-1] == 0 and nines == sorted(set(nines), key=lambda each: -(each or 0))
    assert stated_nines([(Geometry(1, 0), 1)], None, 20) == 0.1 and stated_nines([(Geometry(1, 0), 0)], None, 20) == 0
    assert stated_nines([], None, 20) is None
