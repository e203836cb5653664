"""What a store of buckets refuses. Where S3 has a code for it, that is the class's name."""

from __future__ import annotations

from dds.primitives.errors import InputError, UnavailableError


class BucketError(InputError):
    """The request is wrong, and nothing has changed."""


class NoSuchBucket(BucketError):
    pass


class NoSuchKey(BucketError):
    pass


class NoSuchUpload(BucketError):
    pass


class BucketExists(BucketError):
    pass


class BucketNotEmpty(BucketError):
    pass


class InvalidArgument(BucketError):
    pass


class InvalidPart(BucketError):
    pass


class InvalidPartOrder(BucketError):
    pass


class EntityTooSmall(BucketError):
    pass


class KeyTooLongError(BucketError):
    pass


class MetadataTooLarge(BucketError):
    pass


class Fenced(UnavailableError):
    code = "fenced"

    def __init__(self) -> None:
        super().__init__(
            "another server with this key has taken over the buckets",
            hint="use that server, or start this one again to take them back",
        )


class OutOfMoney(UnavailableError):
    code = "out-of-money"
