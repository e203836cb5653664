"""The part of `dds doctor` that finds sizes without their unit. A file that has one must still load, as it always did."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from dds.primitives.amounts import QUOTA_BYTES_PLAUSIBLE, SPACE_BYTES_PLAUSIBLE, bare_number
from dds.protocol.verdict import Check

PLAUSIBLE_BYTES: Final = {
    **dict.fromkeys(("monthly_traffic_bytes", "edge_bytes_max", "origin_bytes_max"), SPACE_BYTES_PLAUSIBLE),
    **dict.fromkeys(("free_read_bytes_per_day", "read_debt_bytes_max"), QUOTA_BYTES_PLAUSIBLE),
    **dict.fromkeys(("max_upload", "key_quota", "total_quota"), QUOTA_BYTES_PLAUSIBLE),
}


def check_sizes(config: object, file: str) -> Iterator[Check]:
    for key, least in PLAUSIBLE_BYTES.items():
        if 0 < (number := bare_number(str(getattr(config, key, 0)))) < least:
            todo = f'write its unit, such as "{number} MB" or "{number} GB"'
            yield Check("sizes", "warn", f"{key} in {file} is only {number} bytes", todo)
