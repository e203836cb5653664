"""Bucket policies that let everyone read. A policy that says anything else is refused, since it could not be enforced.

Source: the Amazon S3 User Guide, "Policies and permissions".
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from dds.primitives.units import KIB
from dds.s3.core.errors import S3Error, not_implemented

SETTING: Final = "policy"  # of a bucket: the document as it was sent
DOCUMENT_BYTES_MAX: Final = 20 * KIB
CACHED_MAX: Final = 256  # parsed documents

GET_OBJECT: Final = "s3:getobject"
_ON_OBJECTS: Final = (GET_OBJECT, "s3:getobjectversion")
_ON_BUCKET: Final = {  # with the operations that each action allows
    "s3:listbucket": ("HeadBucket", "ListObjects", "ListObjectsV2"),
    "s3:getbucketlocation": ("GetBucketLocation",),
}
_EVERYONE: Final = ("*", {"AWS": "*"}, {"AWS": ["*"]})


@dataclass(frozen=True, slots=True)
class Policy:
    """The permissions of anonymous callers."""

    operations: frozenset[str] = frozenset()  # on the bucket
    keys: frozenset[str] = frozenset()
    prefixes: tuple[str, ...] = ()

    def allows_reading(self, key: str) -> bool:
        return key in self.keys or key.startswith(self.prefixes)


@lru_cache(CACHED_MAX)
def parse(document: bytes, bucket: str) -> Policy:
    """
    Raises:
        S3Error: MalformedPolicy, or NotImplemented.
    """
    try:
        root = json.loads(document)
    except ValueError, RecursionError:
        raise _malformed("The policy is not valid JSON.") from None
    if not isinstance(root, dict) or not root.get("Statement") or root.keys() - {"Version", "Id", "Statement"}:
        raise _malformed("A policy is an object with a Statement, and optionally a Version and an Id.")
    operations, patterns = set[str](), list[str]()
    for statement in _listed(root["Statement"]):
        actions, resources = _actions(statement), _resources(statement, bucket)
        on_objects = [each.removeprefix("/") for each in resources if each]
        for action in actions:
            if not (on_objects if action in _ON_OBJECTS else "" in resources):
                raise _malformed(f"The action {action} does not apply to any resource in its statement.")
            operations.update(_ON_BUCKET.get(action, ()))
        patterns += on_objects if GET_OBJECT in actions else []
    prefixes = tuple(each[:-1] for each in patterns if each.endswith("*"))
    return Policy(frozenset(operations), frozenset(each for each in patterns if not each.endswith("*")), prefixes)


def _actions(statement: Any) -> list[str]:
    if not isinstance(statement, dict):
        raise _malformed("A statement must be an object.")
    if others := sorted(statement.keys() - {"Sid", "Effect", "Principal", "Action", "Resource"}):
        raise _unsupported(f"the element {others[0]}")
    if statement.get("Effect") != "Allow" or statement.get("Principal") not in _EVERYONE:
        raise _unsupported('a statement other than "Effect": "Allow" with "Principal": "*"')
    actions = [each.lower() for each in _texts(statement, "Action")]
    if others := [each for each in actions if each not in _ON_OBJECTS and each not in _ON_BUCKET]:
        raise _unsupported(f"the action {others[0]}")
    return actions


def _resources(statement: dict[str, Any], bucket: str) -> list[str]:
    """Without the bucket's ARN: empty for the bucket itself, otherwise a slash and a pattern."""
    arn, found = f"arn:aws:s3:::{bucket}", []
    for resource in _texts(statement, "Resource"):
        if resource != arn and not resource.startswith(f"{arn}/"):
            raise _malformed(f"A resource must be {arn}, or start with {arn}/.")
        if any(mark in resource.removesuffix("*") for mark in ("*", "?", "${")):
            raise _unsupported("variables, or wildcards other than a final *,")
        found.append(resource.removeprefix(arn))
    return found


def _texts(statement: dict[str, Any], name: str) -> list[str]:
    found = _listed(statement.get(name))
    if not found or not all(isinstance(each, str) for each in found):
        raise _malformed(f"A statement needs a {name}: a string, or a list of strings.")
    return found


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _malformed(message: str) -> S3Error:
    return S3Error("MalformedPolicy", message)


def _unsupported(what: str) -> S3Error:
    return not_implemented(f"{what[:100]} in a policy; it can only allow everyone s3:GetObject and s3:ListBucket")
