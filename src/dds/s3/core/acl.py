"""Canned ACLs. All buckets have one owner, so a policy is accepted only if it equals a canned ACL."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from dds.s3.core.documents import document, element, fields, parse
from dds.s3.core.errors import S3Error, invalid_argument, not_implemented

PRIVATE: Final = "private"
PUBLIC_READ: Final = "public-read"
PUBLIC_READ_WRITE: Final = "public-read-write"
OWNER_NAME: Final = "dds"

_EVERYONE: Final = "http://acs.amazonaws.com/groups/global/AllUsers"
_ANY_KEY: Final = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers"
_GRANTS: Final[Mapping[str, tuple[tuple[str, str], ...]]] = {  # besides the owner's
    PRIVATE: (),
    PUBLIC_READ: ((_EVERYONE, "READ"),),
    PUBLIC_READ_WRITE: ((_EVERYONE, "READ"), (_EVERYONE, "WRITE")),
    "authenticated-read": ((_ANY_KEY, "READ"),),
}
_OWNER_ONLY: Final = ("bucket-owner-read", "bucket-owner-full-control")


def canned(headers: Mapping[str, str]) -> str:
    name = headers.get("x-amz-acl") or PRIVATE
    if name in ("aws-exec-read", "log-delivery-write"):
        raise not_implemented(f"the ACL {name}")
    if name not in _GRANTS and name not in _OWNER_ONLY:
        raise invalid_argument("x-amz-acl", name, f"The canned ACLs are {', '.join((*_GRANTS, *_OWNER_ONLY))}")
    return name if name in _GRANTS else PRIVATE


def requested(headers: Mapping[str, str], body: bytes, owner: str) -> str:
    """The ACL that PutBucketAcl or PutObjectAcl sets."""
    if bool(body) == ("x-amz-acl" in headers):
        raise S3Error("InvalidRequest", "Specify either the x-amz-acl header or an AccessControlPolicy.")
    if not body:
        return canned(headers)
    try:
        grants = {
            (grantee.get("URI") or grantee.get("ID") or "", grant.require("Permission"))
            for listed in parse(body, "AccessControlPolicy").all("AccessControlList")
            for grant in listed.all("Grant")
            for grantee in grant.all("Grantee")
        }
    except S3Error as error:
        raise S3Error("MalformedACLError", error.message) from None
    for name, others in _GRANTS.items():
        if grants == {(owner, "FULL_CONTROL"), *others}:
            return name
    raise not_implemented("grants other than those of a canned ACL")


def allows(name: str, permission: str, *, is_signed: bool) -> bool:
    """Whether the ACL grants READ or WRITE to someone who has no rights of their own."""
    return (_EVERYONE, permission) in _GRANTS[name] or (is_signed and (_ANY_KEY, permission) in _GRANTS[name])


def owner_element(owner: str, name: str = "Owner") -> str:
    return element(name, fields(ID=owner, DisplayName=OWNER_NAME))


def policy_document(name: str, owner: str) -> bytes:
    grants = [_grant("Group", fields(URI=group), permission) for group, permission in _GRANTS[name]]
    grants.append(_grant("CanonicalUser", fields(ID=owner, DisplayName=OWNER_NAME), "FULL_CONTROL"))
    return document("AccessControlPolicy", owner_element(owner), element("AccessControlList", *grants))


def _grant(kind: str, grantee: str, permission: str) -> str:
    start = f'<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{kind}">'
    return element("Grant", start, grantee, "</Grantee>", fields(Permission=permission))
