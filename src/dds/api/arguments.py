"""Validates and converts the arguments of the Python clients."""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Iterable, Sequence
from datetime import timedelta
from numbers import Integral
from typing import Any, Final, TypedDict

from dds.api.checking import ArgumentError
from dds.client.links import Link, parse_path
from dds.client.named_links import find_address
from dds.client.results import PutOptions
from dds.primitives.amounts import minutes_warning, parse_duration_ms
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import TOLD, InputError, UnknownNameError


class Options(TypedDict, total=False):
    """Keyword options of `put` and `quote`; they match those of `dds put`."""

    class_name: str
    k: int | None
    m: int | None
    chunker: str
    hidden: bool
    follow_symlinks: bool
    ack: str
    dedup: str
    term: str
    exclude: Sequence[str]
    sealed: bool
    segment: bool
    private: bool
    key_of: str | None
    keep_key: bool | None
    reread: bool
    preserve_mode: bool
    preserve_mtime: bool
    allow_degraded: bool


_OPTION_TYPES: Final[dict[str, tuple[type, str]]] = {
    **dict.fromkeys(("class_name", "chunker", "ack", "dedup", "key_of"), (str, "a string")),
    **dict.fromkeys(("k", "m"), (Integral, "an integer")),
    **dict.fromkeys(("keep_key", "allow_degraded"), (bool, "True or False")),
    "exclude": (Iterable, "a list of patterns"),
}


def patterns(exclude: str | Iterable[str] | None) -> tuple[str, ...]:
    """One pattern or several. Raises InputError for anything else."""
    try:
        return (exclude,) if isinstance(exclude, str) else tuple(map(os.fsdecode, exclude or ()))
    except TypeError:
        raise ArgumentError(f"exclude must be a list of patterns, not {exclude!r:.40}") from None


def put_options(options: Options) -> PutOptions:
    """Convert the options. Raises InputError if one is unknown or of the wrong type."""
    unknown = sorted(set(options) - set(Options.__annotations__))
    if unknown:
        raise ArgumentError(
            f"no such option: {', '.join(unknown)}", hint="valid options: " + ", ".join(Options.__annotations__)
        )
    for name, value in options.items():
        kind, what = _OPTION_TYPES.get(name, (object, ""))
        if value is not None and not isinstance(value, kind):
            raise ArgumentError(f"{name} must be {what}, not {value!r:.40}")
    given: dict[str, Any] = {name: value for name, value in options.items() if value is not None}
    given["exclude"] = patterns(options.get("exclude"))
    given["term"] = checked_term(options.get("term", ""))
    if (other := options.get("key_of")) is not None:
        given["key_of"] = content_id(other)
    given["log"] = False if (segment := given.pop("segment", None)) else None if segment is None else True
    return PutOptions(**given)


def checked_term(term: object) -> str:
    """Validate a term. Raises InputError if it is not a string."""
    if term is None:
        return ""
    if not isinstance(term, str):
        raise ArgumentError(f"term must be a string, not {term!r:.40}", hint='for example term="30d", "6 months" or "1y"')
    if warning := minutes_warning(term):
        logging.getLogger(TOLD).warning("%s", warning)
    return term


def ttl_seconds(ttl: object) -> int:
    """Raises InputError if it is no length of time."""
    if isinstance(ttl, timedelta):
        return ttl // timedelta(seconds=1)
    if isinstance(ttl, str):
        return parse_duration_ms(ttl) // 1000
    if isinstance(ttl, bool) or not isinstance(ttl, int | float) or not math.isfinite(ttl):
        raise ArgumentError(f"ttl must be a length of time, not {ttl!r:.40}", hint='for example ttl="30s", or ttl=30')
    return int(ttl)


def link_in(text: str) -> Link:
    """As `parse_path`, for a text that no name of this home has matched."""
    try:
        return parse_path(text)
    except InputError as error:
        from dds.client.typed_names import is_local_path, is_word

        if is_local_path(text) or (is_word(text) and is_word(text.partition("/")[0])):
            raise UnknownNameError(error.message, hint=error.hint) from None
        raise


def site_or_content(text: str) -> CID | str:
    return (isinstance(text, str) and find_address(text)) or content_id(text)


def content_id(text: str) -> CID:
    """Parse a ContentID. Raises InputError if it is invalid or has a path."""
    link = link_in(text)
    if link.path:
        raise InputError("expected a ContentID without a path", hint=f"the whole content is {cid_text(link.cid)}")
    return link.cid
