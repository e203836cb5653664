"""Responses for IPLD data blocks (dag-json, dag-cbor, json, cbor): the bytes as stored, or a page for browsers.

A block is available in its own codec and in the plain type of the same name. Nothing is converted between codecs.
Source: the IPFS specification of the path gateway.
"""

from __future__ import annotations

from typing import Final

from dds.content.dag_links import block_links, is_json
from dds.gateway import headers
from dds.gateway.formats import TYPES, Form
from dds.gateway.pages import VERSION, data_page
from dds.gateway.reply import Answer, GatewayRequest, about, not_in, part_of_block
from dds.gateway.walk import Found, Reading
from dds.primitives.cid import DAG_CBOR
from dds.primitives.foreign_cid import DAG_JSON, cid_in_text

_CBOR, _JSON = 0x51, 0x0200
_FORMS: Final = {
    DAG_JSON: (Form.DAG_JSON, Form.JSON),
    DAG_CBOR: (Form.DAG_CBOR, Form.CBOR),
    _JSON: (Form.JSON,),
    _CBOR: (Form.CBOR,),
}


async def data_block(asked: GatewayRequest, reading: Reading, found: Found) -> Answer:
    """Respond with a data block. Raises Refusal if another codec was requested."""
    asked.wanted.require_known()
    block = await reading.block(found.end.ref)
    codec = DAG_JSON if found.end.codec == DAG_CBOR and is_json(block) else found.end.codec
    forms, wanted = _FORMS[codec], asked.wanted.form
    if wanted is Form.PLAIN and "text/html" in asked.header("accept"):
        return _page(asked, found, block, forms[0])
    if wanted not in (*forms, Form.PLAIN) and not asked.wanted.takes_any:
        raise not_in(wanted)
    form = wanted if wanted in forms else forms[0]
    made = about(asked, found, f'"{found.end.text}.{form.value}"')
    if asked.is_unmodified(made["ETag"]):
        return Answer(304, made)
    is_text = Form.JSON in forms
    name = asked.filename or f"{found.end.text}.{'json' if is_text else 'cbor'}"
    made |= {
        "Content-Type": TYPES[form],
        "Content-Disposition": headers.disposition("inline" if is_text and not asked.is_saved else "attachment", name),
        "X-Content-Type-Options": "nosniff",
    }
    return part_of_block(asked, made, block)


def _page(asked: GatewayRequest, found: Found, block: bytes, form: Form) -> Answer:
    made = about(asked, found, f'"DagIndex-{VERSION}_CID-{found.end.text}"', headers.FOR_A_WEEK)
    if asked.is_unmodified(made["ETag"]):
        return Answer(304, made)
    links = [cid_in_text(link) for link in block_links(found.end.spelled, block)]
    page = data_page(asked.place, block, form.value, links)
    made |= {"Content-Type": "text/html; charset=utf-8", "Content-Security-Policy": headers.OWN_PAGE}
    return Answer(200, made, page, len(page))
