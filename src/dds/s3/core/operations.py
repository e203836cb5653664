"""Which S3 operation a request is, and who may call it. Anything that DDS would have to ignore is NotImplemented."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dds.s3.core.errors import S3Error, not_implemented
from dds.s3.core.metadata import AES256, ENCRYPTION
from dds.s3.core.request import Request, check_version
from dds.s3.core.rights import Rights

SERVICE, BUCKET, OBJECT = "service", "bucket", "object"
FORM: Final = "form"  # as a grant: the signature is in the body, so the handler checks the rights


@dataclass(frozen=True, slots=True)
class Operation:
    name: str
    rights: Rights
    grant: str = ""  # the permission in the bucket's ACL that also allows it; OBJECT: READ in the object's ACL


_READ, _WRITE, _FULL = Rights

# By method, target, and the query parameters that select the operation; "copy" stands for the header x-amz-copy-source.
OPERATIONS: Final = {
    ("GET", SERVICE, ""): Operation("ListBuckets", _READ),
    ("PUT", BUCKET, ""): Operation("CreateBucket", _WRITE),
    ("HEAD", BUCKET, ""): Operation("HeadBucket", _READ, "READ"),
    ("DELETE", BUCKET, ""): Operation("DeleteBucket", _FULL),
    ("GET", BUCKET, "location"): Operation("GetBucketLocation", _READ, "READ"),
    ("GET", BUCKET, "versioning"): Operation("GetBucketVersioning", _READ),
    ("GET", BUCKET, "acl"): Operation("GetBucketAcl", _READ),
    ("PUT", BUCKET, "acl"): Operation("PutBucketAcl", _FULL),
    ("GET", BUCKET, "cors"): Operation("GetBucketCors", _READ),
    ("PUT", BUCKET, "cors"): Operation("PutBucketCors", _FULL),
    ("DELETE", BUCKET, "cors"): Operation("DeleteBucketCors", _FULL),
    ("GET", BUCKET, "policy"): Operation("GetBucketPolicy", _READ),
    ("PUT", BUCKET, "policy"): Operation("PutBucketPolicy", _FULL),
    ("DELETE", BUCKET, "policy"): Operation("DeleteBucketPolicy", _FULL),
    ("GET", BUCKET, ""): Operation("ListObjects", _READ, "READ"),
    ("GET", BUCKET, "list-type"): Operation("ListObjectsV2", _READ, "READ"),
    ("GET", BUCKET, "versions"): Operation("ListObjectVersions", _READ, "READ"),
    ("GET", BUCKET, "uploads"): Operation("ListMultipartUploads", _READ, "READ"),
    ("POST", BUCKET, "delete"): Operation("DeleteObjects", _WRITE, "WRITE"),
    ("POST", BUCKET, ""): Operation("PostObject", _WRITE, FORM),
    ("GET", OBJECT, ""): Operation("GetObject", _READ, OBJECT),
    ("GET", OBJECT, "partNumber"): Operation("GetObject", _READ, OBJECT),
    ("HEAD", OBJECT, ""): Operation("HeadObject", _READ, OBJECT),
    ("HEAD", OBJECT, "partNumber"): Operation("HeadObject", _READ, OBJECT),
    ("GET", OBJECT, "attributes"): Operation("GetObjectAttributes", _READ, OBJECT),
    ("GET", OBJECT, "tagging"): Operation("GetObjectTagging", _READ),
    ("PUT", OBJECT, "tagging"): Operation("PutObjectTagging", _WRITE),
    ("DELETE", OBJECT, "tagging"): Operation("DeleteObjectTagging", _WRITE),
    ("GET", OBJECT, "acl"): Operation("GetObjectAcl", _READ),
    ("PUT", OBJECT, "acl"): Operation("PutObjectAcl", _WRITE),
    ("PUT", OBJECT, ""): Operation("PutObject", _WRITE, "WRITE"),
    ("PUT", OBJECT, "copy"): Operation("CopyObject", _WRITE, "WRITE"),
    ("DELETE", OBJECT, ""): Operation("DeleteObject", _WRITE, "WRITE"),
    ("POST", OBJECT, "uploads"): Operation("CreateMultipartUpload", _WRITE, "WRITE"),
    ("PUT", OBJECT, "partNumber uploadId"): Operation("UploadPart", _WRITE, "WRITE"),
    ("PUT", OBJECT, "copy partNumber uploadId"): Operation("UploadPartCopy", _WRITE, "WRITE"),
    ("GET", OBJECT, "uploadId"): Operation("ListParts", _READ, "WRITE"),
    ("POST", OBJECT, "uploadId"): Operation("CompleteMultipartUpload", _WRITE, "WRITE"),
    ("DELETE", OBJECT, "uploadId"): Operation("AbortMultipartUpload", _WRITE, "WRITE"),
}

_SELECTORS: Final = frozenset(word for _, _, words in OPERATIONS for word in words.split()) - {"copy"}
_PARAMETERS: Final = frozenset(
    {"bucket-region", "continuation-token", "delimiter", "encoding-type", "fetch-owner", "key-marker", "marker", "max-buckets"}
    | {"max-keys", "max-parts", "max-uploads", "part-number-marker", "prefix", "start-after", "upload-id-marker"}
    | {"version-id-marker", "versionId", "content-md5", "content-type"}
)
_OBJECT_SUBRESOURCES: Final = frozenset({"annotation", "legal-hold", "restore", "retention", "select", "torrent"})
_UNSUPPORTED_HEADERS: Final = (
    "x-amz-bucket-namespace",
    "x-amz-bucket-object-lock-enabled",
    "x-amz-copy-source-server-side-encryption",
    "x-amz-grant-",
    "x-amz-if-match-",
    "x-amz-meta-snowball-auto-extract",  # asks MinIO to unpack an archive
    "x-amz-mfa",
    "x-amz-object-lock-",
    "x-amz-object-ownership",
    "x-amz-server-side-encryption",
    "x-amz-website-redirect-location",
    "x-amz-write-offset-bytes",
)
_DEFAULTS: Final = (
    "",
    "false",
    "objectwriter",
    "bucketownerpreferred",
    "global",
)  # values of those headers that ask for nothing


def operation_of(request: Request) -> Operation:
    target = OBJECT if request.key else BUCKET if request.bucket else SERVICE
    is_download = target == OBJECT and request.method in ("GET", "HEAD")
    selectors = ["copy"] if request.method == "PUT" and "x-amz-copy-source" in request.headers else []
    for name, value in request.query.items():
        if name in _SELECTORS:
            selectors.append(name)
        elif name in _OBJECT_SUBRESOURCES or not (value or is_download or name in _PARAMETERS or name.startswith("x-amz-")):
            # Any bare parameter may be a subresource: DELETE /bucket?website must not delete the bucket. Only the URLs of
            # downloads carry arbitrary ones, to bypass caches.
            raise not_implemented(f"the subresource ?{name[:100]}")
    found = OPERATIONS.get((request.method, target, " ".join(sorted(selectors))))
    if found is None:
        raise _unknown(request, target, selectors)
    _check_options(request)
    return found


def _unknown(request: Request, target: str, selectors: list[str]) -> S3Error:
    if request.method == "PUT" and target == OBJECT and {"partNumber", "uploadId"} & set(selectors):
        return S3Error("InvalidArgument", "A part needs both partNumber and uploadId.")
    if selectors:
        return not_implemented(f"{request.method} ?{'&'.join(selectors)} on this {target}")
    return S3Error("MethodNotAllowed", "The specified method is not allowed against this resource.", Method=request.method)


def _check_options(request: Request) -> None:
    check_version(request.query.get("versionId"))
    for name, value in request.headers.items():
        if name == ENCRYPTION and value == AES256:
            continue
        if name.startswith(_UNSUPPORTED_HEADERS) and value.lower() not in _DEFAULTS:
            raise not_implemented(f"the header {name}")
    if request.headers.get("x-amz-security-token"):
        raise S3Error("InvalidToken", "DDS issues no session tokens; unset AWS_SESSION_TOKEN.")
