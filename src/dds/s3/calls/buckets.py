"""Operations on buckets and their settings."""

from __future__ import annotations

import re
from typing import Final

from dds.s3.calls.call import XML, Call, Reply, bucket_acl, xml_reply
from dds.s3.core import acl, cors, policy
from dds.s3.core.dates import iso_date
from dds.s3.core.documents import element, fields, parse
from dds.s3.core.errors import S3Error, access_denied, invalid_argument, not_implemented
from dds.s3.core.request import is_bucket_name
from dds.s3.core.rights import Rights
from dds.wire.buckets import Bucket

BUCKETS_MAX: Final = 10_000
DEFAULT_REGION: Final = "us-east-1"

_REGION: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")


def _region(bucket: Bucket) -> str:
    """A label that clients expect back; it does not affect placement."""
    return bucket.settings.get("region", b"").decode() or DEFAULT_REGION


async def list_buckets(call: Call) -> Reply:
    query, limit = call.request.query, call.request.integer("max-buckets", BUCKETS_MAX)
    if not 0 < limit <= BUCKETS_MAX:
        raise invalid_argument("max-buckets", str(limit), f"Argument max-buckets must be between 1 and {BUCKETS_MAX}")
    found = [
        (name, bucket)
        for name, bucket in call.store.buckets().items()
        if call.has(Rights.READ, name)
        and name.startswith(query.get("prefix", ""))
        and name > query.get("continuation-token", "")
        and query.get("bucket-region") in (None, _region(bucket))
    ]
    listed = (
        element("Bucket", fields(Name=name, CreationDate=iso_date(bucket.created_ms), BucketRegion=_region(bucket)))
        for name, bucket in found[:limit]
    )
    paging = fields(ContinuationToken=found[limit - 1][0] if len(found) > limit else None, Prefix=query.get("prefix"))
    return xml_reply("ListAllMyBucketsResult", acl.owner_element(call.owner), element("Buckets", *listed), paging)


async def create_bucket(call: Call) -> Reply:
    name, canned = call.request.bucket, acl.canned(call.request.headers)
    if not is_bucket_name(name):
        raise S3Error("InvalidBucketName", "A bucket name has 3 to 63 characters: a-z, 0-9, '.' and '-'.", BucketName=name)
    settings = {"acl": canned.encode()}
    if body := await call.document():
        configuration = parse(body, "CreateBucketConfiguration")
        if others := [child.name for child in configuration.children if child.name != "LocationConstraint"]:
            raise not_implemented(f"{others[0][:100]} in CreateBucketConfiguration")
        region = configuration.get("LocationConstraint") or DEFAULT_REGION
        if not _REGION.fullmatch(region):
            raise S3Error("InvalidLocationConstraint", "The specified location constraint is not valid.")
        settings["region"] = region.encode()
    existing = call.store.buckets()
    if name not in existing:
        if canned != acl.PRIVATE and not call.has(Rights.FULL, name):
            raise access_denied("Only a key with full rights may create a bucket that is not private.")
        if len(existing) >= BUCKETS_MAX:
            raise S3Error("TooManyBuckets", f"There may be at most {BUCKETS_MAX} buckets.")
    await call.store.create_bucket(name, settings)
    return Reply(headers={"Location": f"/{name}", "x-amz-bucket-arn": f"arn:aws:s3:::{name}"})


async def head_bucket(call: Call) -> Reply:
    return Reply(headers={"x-amz-bucket-region": _region(call.store.bucket(call.request.bucket))})


async def delete_bucket(call: Call) -> Reply:
    await call.store.delete_bucket(call.request.bucket)
    return Reply(204)


async def get_bucket_location(call: Call) -> Reply:
    region = _region(call.store.bucket(call.request.bucket))
    return xml_reply("LocationConstraint", "" if region == DEFAULT_REGION else region)


async def get_bucket_versioning(_call: Call) -> Reply:
    """Versioning was never enabled."""
    return xml_reply("VersioningConfiguration")


async def get_bucket_acl(call: Call) -> Reply:
    return Reply(200, XML, acl.policy_document(bucket_acl(call.store.bucket(call.request.bucket)), call.owner))


async def put_bucket_acl(call: Call) -> Reply:
    canned = acl.requested(call.request.headers, await call.document(), call.owner)
    await call.store.configure_bucket(call.request.bucket, {"acl": canned.encode()})
    return Reply()


async def get_bucket_cors(call: Call) -> Reply:
    configuration = call.store.bucket(call.request.bucket).settings.get("cors")
    if configuration is None:
        raise S3Error("NoSuchCORSConfiguration", "The CORS configuration does not exist", BucketName=call.request.bucket)
    return Reply(200, XML, configuration)


async def put_bucket_cors(call: Call) -> Reply:
    await call.store.configure_bucket(call.request.bucket, {"cors": cors.normalized(await call.document())})
    return Reply()


async def delete_bucket_cors(call: Call) -> Reply:
    await call.store.configure_bucket(call.request.bucket, {"cors": None})
    return Reply(204)


async def get_bucket_policy(call: Call) -> Reply:
    document = call.store.bucket(call.request.bucket).settings.get(policy.SETTING)
    if document is None:
        raise S3Error("NoSuchBucketPolicy", "The bucket policy does not exist", BucketName=call.request.bucket)
    return Reply(200, {"Content-Type": "application/json"}, document)


async def put_bucket_policy(call: Call) -> Reply:
    document = await call.document(policy.DOCUMENT_BYTES_MAX)
    policy.parse(document, call.request.bucket)
    await call.store.configure_bucket(call.request.bucket, {policy.SETTING: document})
    return Reply(204)


async def delete_bucket_policy(call: Call) -> Reply:
    await call.store.configure_bucket(call.request.bucket, {policy.SETTING: None})
    return Reply(204)
