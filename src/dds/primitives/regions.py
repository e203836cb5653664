"""Country codes as region names (ISO 3166-1 alpha-2). The ledger compares names exactly, so a country needs one spelling."""

from __future__ import annotations


def is_country(region: str) -> bool:
    return len(region) == 2 and region.isascii() and region.isalpha()


def standard_region(region: str) -> str:
    """`de` -> `DE`, `uk` -> `GB`. Other names stay as they are."""
    return region.upper().replace("UK", "GB") if is_country(region) else region


def is_same_region(one: str, other: str) -> bool:
    return one == other or standard_region(one).lower() == standard_region(other).lower()
