"""S3's error codes and their HTTP statuses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

_CODES: Final = {
    400: (
        "AuthorizationHeaderMalformed AuthorizationQueryParametersError BadDigest BadRequest EntityTooLarge EntityTooSmall "
        "IncompleteBody InvalidArgument InvalidBucketName InvalidDigest InvalidLocationConstraint InvalidPart "
        "InvalidPartOrder InvalidRequest InvalidTag "
        "InvalidStorageClass InvalidToken InvalidURI KeyTooLongError MalformedACLError MalformedTrailerError MalformedXML "
        "MaxMessageLengthExceeded MetadataTooLarge RequestHeaderSectionTooLarge RequestTimeout TooManyBuckets "
        "InvalidPolicyDocument MalformedPolicy MalformedPOSTRequest MaxPostPreDataLengthExceededError XAmzContentSHA256Mismatch"
    ),
    402: "PaymentRequired",
    403: "AccessDenied AccessForbidden InvalidAccessKeyId RequestTimeTooSkewed SignatureDoesNotMatch",
    404: "NoSuchBucket NoSuchBucketPolicy NoSuchCORSConfiguration NoSuchKey NoSuchUpload NoSuchVersion",
    405: "MethodNotAllowed",
    409: "BucketAlreadyOwnedByYou BucketNotEmpty OperationAborted",
    411: "MissingContentLength",
    412: "PreconditionFailed",
    416: "InvalidPartNumber InvalidRange",
    500: "InternalError",
    501: "NotImplemented",
    503: "ServiceUnavailable SlowDown",
}
STATUS: Final = {code: status for status, codes in _CODES.items() for code in codes.split()}


class S3Error(Exception):
    """Ends a request. `details` become elements of the error document."""

    def __init__(self, code: str, message: str, headers: Mapping[str, str] | None = None, **details: str) -> None:
        super().__init__(message)
        self.code, self.status, self.message = code, STATUS[code], message
        self.headers, self.details = headers or {}, details


def access_denied(why: str = "Access Denied") -> S3Error:
    return S3Error("AccessDenied", why)


def invalid_argument(name: str, value: str, message: str) -> S3Error:
    return S3Error("InvalidArgument", message, ArgumentName=name, ArgumentValue=value)


def not_implemented(what: str) -> S3Error:
    return S3Error("NotImplemented", f"DDS does not implement {what}")


def no_such_key(key: str) -> S3Error:
    return S3Error("NoSuchKey", "The specified key does not exist.", Key=key)
