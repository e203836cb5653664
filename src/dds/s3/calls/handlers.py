"""The handler of each operation in core/operations.py."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

from dds.s3.calls import buckets, forms, listings, multipart, reads, writes
from dds.s3.calls.call import Call, Reply

HANDLERS: Final[Mapping[str, Callable[[Call], Awaitable[Reply]]]] = {
    "ListBuckets": buckets.list_buckets,
    "CreateBucket": buckets.create_bucket,
    "HeadBucket": buckets.head_bucket,
    "DeleteBucket": buckets.delete_bucket,
    "GetBucketLocation": buckets.get_bucket_location,
    "GetBucketVersioning": buckets.get_bucket_versioning,
    "GetBucketAcl": buckets.get_bucket_acl,
    "PutBucketAcl": buckets.put_bucket_acl,
    "GetBucketCors": buckets.get_bucket_cors,
    "PutBucketCors": buckets.put_bucket_cors,
    "DeleteBucketCors": buckets.delete_bucket_cors,
    "GetBucketPolicy": buckets.get_bucket_policy,
    "PutBucketPolicy": buckets.put_bucket_policy,
    "DeleteBucketPolicy": buckets.delete_bucket_policy,
    "ListObjects": listings.list_objects,
    "ListObjectsV2": listings.list_objects_v2,
    "ListObjectVersions": listings.list_object_versions,
    "ListMultipartUploads": listings.list_multipart_uploads,
    "DeleteObjects": writes.delete_objects,
    "GetObject": reads.get_object,
    "HeadObject": reads.get_object,
    "GetObjectAttributes": reads.get_object_attributes,
    "GetObjectTagging": reads.get_object_tagging,
    "PutObjectTagging": writes.put_object_tagging,
    "DeleteObjectTagging": writes.delete_object_tagging,
    "GetObjectAcl": reads.get_object_acl,
    "PutObjectAcl": writes.put_object_acl,
    "PutObject": writes.put_object,
    "PostObject": forms.post_object,
    "CopyObject": partial(writes.with_current_source, writes.copy_object),
    "DeleteObject": writes.delete_object,
    "CreateMultipartUpload": multipart.create_multipart_upload,
    "UploadPart": multipart.upload_part,
    "UploadPartCopy": partial(writes.with_current_source, multipart.upload_part_copy),
    "ListParts": multipart.list_parts,
    "CompleteMultipartUpload": multipart.complete_multipart_upload,
    "AbortMultipartUpload": multipart.abort_multipart_upload,
}
