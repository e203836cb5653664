"""PostObject: an upload from an HTML form, whose signature and key are fields that precede the file."""

from __future__ import annotations

from dataclasses import replace
from urllib.parse import quote

from dds.s3.calls.call import UPLOAD_BYTES_MAX, Call, Reply, quoted, xml_reply
from dds.s3.core import checksums, forms, metadata, tags
from dds.s3.core.documents import fields
from dds.s3.core.errors import S3Error
from dds.s3.core.operations import operation_of
from dds.s3.core.payload import Payload
from dds.s3.core.signatures import authenticate_form


async def post_object(call: Call) -> Reply:
    bucket = call.request.bucket
    call.store.bucket(bucket)
    form = await call.exchange.form()
    key_id = authenticate_form(form.fields, call.exchange.secret_of)
    key, limits = forms.key_of(form.fields, form.filename), forms.SizeLimits(0, UPLOAD_BYTES_MAX)
    if key_id is not None:
        limits = forms.check_policy(form.fields, bucket, key, call.exchange.now_s, UPLOAD_BYTES_MAX)
    headers = forms.headers_of(form.fields)
    put = replace(call.request, method="PUT", key=key, headers=headers, pairs=(), query={})
    replace(call, request=put, caller=call.exchange.caller).authorize(operation_of(put))
    meta = metadata.content_of(headers) | metadata.options_of(headers)
    meta |= tags.entry_of_document(form.fields["tagging"].encode()) if "tagging" in form.fields else {}

    payload = Payload(headers, None, limits.bytes_max, checksums.DEFAULT)
    body = await call.store.receive(payload.feed(raw) async for raw in form.file)
    checksum = payload.finish(body.md5)
    if body.size < limits.bytes_min:
        message = "Your proposed upload is smaller than the minimum allowed size"
        raise S3Error("EntityTooSmall", message, ProposedSize=str(body.size), MinSizeAllowed=str(limits.bytes_min))
    stored = await call.store.put(bucket, key, body, meta | metadata.checksum_entry(checksum))

    etag, location = quoted(stored.etag), f"{call.url.removesuffix('/')}/{quote(key)}"
    made = {"ETag": etag, "Location": location, **metadata.encryption_of(meta), **(checksum.headers if checksum else {})}
    if (url := forms.redirect_of(form.fields, bucket, key, etag)) is not None:
        return Reply(303, made | {"Location": url})
    status = form.fields.get("success_action_status")
    if status == "201":
        described = fields(Location=location, Bucket=bucket, Key=key, ETag=etag)
        return replace(xml_reply("PostResponse", described, headers=made), status=201)
    return Reply(200 if status == "200" else 204, made)
