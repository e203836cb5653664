"""An object's tags: their header, their XML and their limits. Nothing in DDS acts on them."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import parse_qsl

from dds.s3.core.documents import document, element, fields, malformed_xml, parse
from dds.s3.core.errors import S3Error, invalid_argument

ENTRY: Final = "tags"  # of an object's metadata: a JSON object; absent if there are none
HEADER: Final = "x-amz-tagging"
TAGS_MAX: Final = 10
KEY_CHARS_MAX: Final = 128
VALUE_CHARS_MAX: Final = 256

_TEXT: Final = re.compile(r"[\w +=.:/@-]*")


def entry_of_header(headers: Mapping[str, str]) -> dict[str, str]:
    if not (text := headers.get(HEADER)):
        return {}
    try:
        return _entry(parse_qsl(text, keep_blank_values=True, errors="strict"))
    except ValueError:
        raise invalid_argument(HEADER, text, f"The header {HEADER} must be URL-encoded UTF-8, like a query.") from None


def entry_of_document(data: bytes) -> dict[str, str]:
    sets = parse(data, "Tagging").all("TagSet")
    if len(sets) != 1:
        raise malformed_xml("Tagging needs one TagSet")
    return _entry([(tag.get("Key") or "", tag.get("Value") or "") for tag in sets[0].all("Tag")])


def _entry(pairs: Sequence[tuple[str, str]]) -> dict[str, str]:
    if len(pairs) > TAGS_MAX:
        raise S3Error("BadRequest", f"Object tags cannot be greater than {TAGS_MAX}")
    for key, value in pairs:
        if not (0 < len(key) <= KEY_CHARS_MAX and _TEXT.fullmatch(key)):
            raise S3Error("InvalidTag", "The TagKey you have provided is invalid", TagKey=key)
        if not (len(value) <= VALUE_CHARS_MAX and _TEXT.fullmatch(value)):
            raise S3Error("InvalidTag", "The TagValue you have provided is invalid", TagKey=key, TagValue=value)
    if len(tags := dict(pairs)) < len(pairs):
        raise S3Error("InvalidTag", "Cannot provide multiple Tags with the same key")
    return {ENTRY: json.dumps(tags, ensure_ascii=False, sort_keys=True)} if tags else {}


def tags_of(meta: Mapping[str, str]) -> dict[str, str]:
    return json.loads(meta[ENTRY]) if ENTRY in meta else {}


def tags_document(meta: Mapping[str, str]) -> bytes:
    listed = (element("Tag", fields(Key=key, Value=value)) for key, value in tags_of(meta).items())
    return document("Tagging", element("TagSet", *listed))
