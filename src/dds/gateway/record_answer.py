"""Responds with a name's signed record, for clients that verify it. Source: the IPFS trustless gateway specification."""

from __future__ import annotations

from dds.gateway import headers
from dds.gateway.errors import Refusal
from dds.gateway.formats import TYPES, Form
from dds.gateway.names import RECORD_ENDING, Names
from dds.gateway.reply import Answer
from dds.primitives.hashing import sha256
from dds.primitives.ipns_names import read_key
from dds.protocol.file_responses import lists_etag


async def record_answer(names: Names, name: str, if_none_match: str, filename: str = "") -> Answer:
    """Raises Refusal if the name is not a key, or has no valid record."""
    key = read_key(name)
    if key is None:
        raise Refusal(400, "only key names have an IPNS record; DNS names do not")
    record = await names.record(key)
    made = {
        "ETag": f'"{sha256(record.raw).hex()}"',
        "Cache-Control": headers.for_seconds(record.ttl_s),
        "Content-Type": TYPES[Form.IPNS_RECORD],
        "Content-Disposition": headers.disposition("attachment", filename or name + RECORD_ENDING),
        "X-Content-Type-Options": "nosniff",
    }
    if lists_etag(if_none_match, made["ETag"]):
        return Answer(304, made)
    return Answer(200, made, record.raw, len(record.raw))
