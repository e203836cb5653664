"""Errors of the bucket store. A class is named after its S3 error code, if there is one."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dds.primitives.errors import InputError, UnavailableError

REPAIR_HINT: Final = "if nodes are offline, wait for them; otherwise see what is lost with 'dds s3 repair --dry-run'"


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

    def __init__(self, reason: str = "") -> None:
        super().__init__(
            reason or "another server with this key has taken over the buckets",
            hint=None if reason else "use that server, or start this one again to take them back",
        )


class Outdated(UnavailableError):
    code = "outdated"

    def __init__(self) -> None:
        super().__init__(
            "the log of the buckets has changes that this server does not remember, as after its machine was reverted",
            hint="open the store again; 'dds s3 run' does so by itself",
        )


class Damaged(UnavailableError):
    """`missing`: a phrase for each part of the store that cannot be read."""

    code = "damaged"

    def __init__(self, missing: Sequence[str]) -> None:
        super().__init__(f"parts of the buckets cannot be read: {'; '.join(missing)}", hint=REPAIR_HINT, missing=list(missing))


class OutOfMoney(UnavailableError):
    code = "out-of-money"
