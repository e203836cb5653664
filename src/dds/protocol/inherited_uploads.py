"""Merges the later states of a gateway's uploads, which a thief may have written, into the trusted one. No I/O.

Source: docs/spec/keys.md, "Stores".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, TypeVar

from msgspec.structs import replace

from dds.primitives.cid import CID, RAW, cid_from_bytes, cid_from_digest, cid_text
from dds.primitives.errors import DDSError
from dds.primitives.ipns_names import ed25519_key, ed25519_public
from dds.primitives.units import CHUNK_BYTES
from dds.protocol.buckets.inheriting import CONTENT, SETTING, VISIBILITY, Change
from dds.protocol.uploads import BLOB_BYTES_MAX, Access, Blob, Changes, KeptRecord, Owners, Upload, User
from dds.wire.ipns import open_record
from dds.wire.labels import blob_label, labelled_id, record_id

T = TypeVar("T")
TYPE_CHARACTERS_MAX: Final = 255
UNKNOWN_TYPE: Final = "application/octet-stream"
_DIGEST: Final = re.compile(r"[0-9a-f]{64}")
_KEY: Final = re.compile(r"[0-9a-z]{1,128}")
_STRICTEST_FIRST: Final = (Access.BLOCKED, Access.USUAL, Access.ADMITTED)


@dataclass(slots=True)
class Merge:
    """What has happened since the trusted state. Uploads are keyed by their owner and their SHA-256."""

    added: dict[tuple[str, str], Upload] = field(default_factory=dict)
    deleted: dict[tuple[str, str], Upload] = field(default_factory=dict)
    unswept: dict[str, Blob] = field(default_factory=dict)  # deleted, and no state that was read names an owner
    live: set[CID] = field(default_factory=set)
    records: dict[str, KeptRecord] = field(default_factory=dict)  # newer than the trusted one
    purged: dict[str, KeptRecord] = field(default_factory=dict)
    refused: list[CID] = field(default_factory=list)
    blocked: dict[str, Access] = field(default_factory=dict)  # keys that have lost access
    changes: list[Change] = field(default_factory=list)

    def erased(self) -> list[str]:
        return [
            *(_name(*each) for each in self.deleted),
            *(f"the upload {digest}" for digest in self.unswept),
            *(f"the gateway's record of {name}" for name in self.purged),
            *(f"{cid_text(each)}, which the gateway has taken down" for each in self.refused),
        ]

    def erased_contents(self) -> set[CID]:
        return {each for upload in self.deleted.values() for each in contents_of(upload)} | {
            CID(each.id) for each in self.purged.values()
        }


def contents_of(upload: Upload) -> list[CID]:
    """The blob, and the label that leads to a large one."""
    blob = upload.blob
    label = [labelled_id(blob_label(bytes.fromhex(upload.digest)), blob.content)] if blob.size > CHUNK_BYTES else []
    return [CID(blob.content), *label]


def compare(then: Owners, later: Sequence[Owners], present: Sequence[Owners]) -> Merge:
    """`later`: newest first. `present`: the first of them, up to one that is complete, or else up to `then`."""
    merge = Merge()
    live = {place for state in present for place, _ in _uploads(state, then)}
    for place, upload in (each for state in (then, *later) for each in _uploads(state, then)):
        if place not in live:
            merge.deleted.setdefault(place, upload)
        elif then.upload(*place) is None:
            merge.added.setdefault(place, upload)
    merge.live = {each for state in present for _, upload in _uploads(state, then) for each in contents_of(upload)}
    owned = {digest for _, digest in (*live, *merge.deleted)}
    for digest, blob in (each for state in present for each in _valid(state.blobs)):
        is_known = digest in owned or then.blob(digest) is not None
        if not (is_known or blob.owners or blob.is_erased) and _DIGEST.fullmatch(digest) and is_cid(blob.content):
            merge.unswept[digest] = blob
    for place, upload in merge.added.items():
        is_refused = then.is_refused(upload.blob.content, upload.digest)
        text = "it was taken down before; it stays stored, but refused" if is_refused else "uploaded since; it is kept"
        merge.changes.append(Change(VISIBILITY if is_refused else CONTENT, _name(*place), text))
    _compare_records(merge, then, later, present)
    refused = {each for state in present for each in _valid(state.refused) if is_cid(each)}
    merge.refused = sorted(refused.difference(then.refused()))
    for content in sorted(set(then.refused()) - refused):
        merge.changes.append(Change(VISIBILITY, cid_text(content), "the gateway has allowed it since; it is refused again"))
    users = {key: user for state in reversed(present) for key, user in _valid(state.users) if _KEY.fullmatch(key)}
    for key in sorted(users.keys() | dict(then.users()).keys()):
        _compare_user(merge, key, then.user(key), users.get(key, User()))
    return merge


def _compare_records(merge: Merge, then: Owners, later: Sequence[Owners], present: Sequence[Owners]) -> None:
    """Its user has signed a record, so the highest counts, whichever state has it."""
    newest = dict(then.records())
    live = set[str]()
    for state in (then, *later):
        for name, record in _valid(state.records):
            live.update([name] if state in present else [])
            if (name not in newest or newest[name].id < record.id) and _is_signed(name, record):
                newest[name] = record
    for name, record in newest.items():
        if name not in live:
            merge.purged[name] = record
        elif record != then.record(name):
            merge.records[name] = record
            merge.changes.append(Change(CONTENT, f"the gateway's record of {name}", "published since; it is kept"))


def _compare_user(merge: Merge, key: str, then: User, now: User) -> None:
    name = f"the gateway's user {key}"
    if then.access != now.access:
        access = min(then.access, now.access, key=_STRICTEST_FIRST.index)
        merge.blocked[key] = access
        merge.changes.append(Change(SETTING, name, f"its access was {then.access} and is {now.access}; it becomes {access}"))
    if then.bytes_max != now.bytes_max:
        merge.changes.append(Change(SETTING, name, "its quota has changed since; it gets the earlier one"))


def apply(merge: Merge, rows: Changes, returns: Callable[[CID], bool], *, with_erased: bool) -> None:
    """`returns`: whether an erased object comes back. Call `Changes.recount` afterwards."""
    for (key, digest), upload in (merge.added | merge.deleted).items():
        if rows.upload(key, digest) is None:
            rows.inherit(key, upload)
    for (key, digest), upload in merge.deleted.items():
        if not returns(CID(upload.blob.content)) and rows.upload(key, digest) is not None:
            rows.delete(key, digest)  # the gateway's next sweep erases what is left of it
    for name, record in (merge.records | merge.purged).items():
        rows.set_record(name, record if name in merge.records or returns(CID(record.id)) else None)
    for digest, blob in () if with_erased else merge.unswept.items():
        rows.note_deleted(digest, blob)
    for content in () if with_erased else merge.refused:
        rows.set_refused(content, is_refused=True)
    for key, access in merge.blocked.items():
        rows.set_access(key, access, rows.user(key).bytes_max)


def _uploads(state: Owners, then: Owners) -> Iterator[tuple[tuple[str, str], Upload]]:
    """Those that are plausible, and that take no trusted blob's place."""
    for key, upload in _valid(state.all_uploads):
        blob = upload.blob
        if not (_KEY.fullmatch(key) and _DIGEST.fullmatch(upload.digest) and 0 <= blob.size <= BLOB_BYTES_MAX):
            continue
        digest = bytes.fromhex(upload.digest)
        if (trusted := then.blob(upload.digest)) is not None and trusted.content != blob.content:
            continue
        if blob.size <= CHUNK_BYTES and blob.content != cid_from_digest(digest, RAW):
            continue
        if is_cid(blob.content) and then.digest_of(blob.content) in (None, digest):
            is_type = len(blob.type) <= TYPE_CHARACTERS_MAX and blob.type.isascii() and blob.type.isprintable()
            is_unchecked = blob.size > CHUNK_BYTES and (trusted is None or trusted.is_unchecked)
            blob = replace(blob, type=blob.type if is_type else UNKNOWN_TYPE, is_unchecked=is_unchecked)
            yield (key, upload.digest), Upload(upload.digest, blob, upload.uploaded_s)


def _valid(rows: Callable[[], Iterable[T]]) -> Iterator[T]:
    """Up to a forged row. Its writer could have removed the others as well, and earlier states still have them."""
    with suppress(DDSError, ValueError):
        yield from rows()


def _is_signed(name: str, record: KeptRecord) -> bool:
    with suppress(DDSError):
        if (public := ed25519_public(name)) is not None:
            key = ed25519_key(public)
            return record_id(key, open_record(key, record.raw)) == record.id
    return False


def is_cid(content: bytes) -> bool:
    with suppress(DDSError):
        return cid_from_bytes(content) == content
    return False


def _name(key: str, digest: str) -> str:
    return f"the upload {digest} of {key}"
