"""Reads the options that limit uploads, from a command or from gateway.toml."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING

from dds.primitives.amounts import parse_size
from dds.primitives.errors import InputError
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.protocol.uploads import Policy


def upload_policy(
    who: str | None,
    blob: str,
    key_quota: str,
    total_quota: str,
    key_rate: int | None,
    total_rate: int | None,
    types: Sequence[str] = (),
) -> Policy | None:
    """Raises InputError."""
    from dds.protocol.uploads import BLOB_BYTES_MAX, Policy  # not for a command's help

    if who is None:
        if any((blob, key_quota, total_quota, key_rate, total_rate, types)):
            raise InputError("quotas, rates and types apply only to uploads", hint="add --uploads anyone, or --uploads listed")
        return None
    usual = Policy()
    policy = Policy(
        who == "anyone",
        parse_size(blob) if blob else usual.blob_bytes_max,
        parse_size(key_quota) if key_quota else usual.key_bytes_max,
        parse_size(total_quota) if total_quota else usual.total_bytes_max,
        key_rate or usual.key_writes_per_minute,
        total_rate or usual.total_writes_per_minute,
        tuple(_type_pattern(word) for each in types for word in each.lower().replace(",", " ").split()),
    )
    if policy.blob_bytes_max > BLOB_BYTES_MAX:
        raise InputError(f"--max-upload can be at most {human_bytes(BLOB_BYTES_MAX)}", hint="other gateways serve no more")
    return policy


def _type_pattern(word: str) -> str:
    if not re.fullmatch(r"(?:application|audio|font|image|model|text|video)(?:/(?:\*|[\w.+-]+))?", word):
        raise InputError(f"not a media type: {word[:80]!r}", hint="give one such as image/jpeg, or a family such as 'image/*'")
    return word if "/" in word else f"{word}/*"
