"""Who owns which upload, and who may upload how much. No I/O: the rows and the time are passed in.

A *key* is a user: a Nostr key in hexadecimal, or an IPNS name. The rows are settings of a bucket store.
Source: docs/spec/uploads.md, "Owners".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from itertools import islice, takewhile
from typing import Final, TypeVar

import msgspec
from cachetools import FIFOCache
from msgspec.structs import replace

from dds.primitives.cid import CID, RAW, cid_from_digest
from dds.primitives.errors import DDSError, InputError
from dds.primitives.foreign_cid import read_spelled_cid
from dds.primitives.ipns_names import read_key
from dds.primitives.units import CHUNK_BYTES, GIB, KIB, MIB, human_bytes
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.frames import KeyRange, NotLoaded, require_each, under
from dds.protocol.buckets.view import View
from dds.wire.buckets import SETTING
from dds.wire.codec import decode
from dds.wire.ipns import open_record
from dds.wire.labels import CHECK_BYTES, blob_label, labelled_id

R = TypeVar("R", bound=msgspec.Struct)
STORE_NAME: Final = "uploads"
BLOB_BYTES_MAX: Final = GIB  # on any gateway: one that did not take a blob hashes all of it before it serves a byte
CHARGED_BYTES_MIN: Final = KIB  # for the rows and the manifest of a tiny blob
DELETION_KEPT_MS: Final = 90 * 24 * 3_600_000
MINUTE_US: Final = 60_000_000
RATED_KEYS_MAX: Final = 65_536  # beyond it the longest idle key is forgotten, which the total rate bounds
_LAST_S: Final = 16**10 - 1  # listings count down from it, so that the newest comes first

_BLOB: Final = "b/"  # then the SHA-256
_OWNED: Final = "o/"  # then the key and the SHA-256
_LISTED: Final = "l/"  # then the key, the time and the SHA-256
_USER: Final = "u/"  # then the key
_RECORD: Final = "r/"  # then the name
_DIGEST: Final = "d/"  # then the ContentID of a blob whose SHA-256 is not part of it
_REFUSED: Final = (
    "t/"  # then a ContentID that the operator has taken down; for a large blob's SHA-256, the value is its ContentID
)
_TOTAL: Final = "total"
_TAG: Final = "tag"  # since the last repair
TAG_BYTES: Final = 8  # in a catalog name: of that row, or else of the store's ID
_DIGEST_BYTES: Final = 32


def _keys(*prefixes: str) -> list[KeyRange]:
    return [under(SETTING + each.encode()) for each in prefixes]


NEEDED_KEYS: Final = _keys(_BLOB, _RECORD)  # of the index: what `Owners.needed` reads
REFUSED_KEYS: Final = _keys(_REFUSED)
OWNED_KEYS: Final = _keys(_OWNED)
SERVING_KEYS: Final = _keys(_DIGEST, _RECORD, _REFUSED, _TAG, _TOTAL, _USER)  # a gateway reads the others on demand
USER_KEYS: Final = _keys(_USER, _TOTAL)


def keys_for(digests: Iterable[str]) -> list[KeyRange]:
    """What `Owners.successor` reads."""
    return [*SERVING_KEYS, *_keys(*(_BLOB + each for each in digests))]


class UploadRefused(InputError):
    """Nothing has changed."""


class NotAdmitted(UploadRefused):
    pass


class TooLarge(UploadRefused):
    pass


class OverQuota(UploadRefused):
    pass


class TooFast(UploadRefused):
    pass


class GatewayFull(UploadRefused):
    pass


class NotOwned(UploadRefused):
    pass


class StaleRecord(UploadRefused):
    pass


class Access(StrEnum):
    USUAL = "usual"
    ADMITTED = "admitted"
    BLOCKED = "blocked"


@dataclass(frozen=True, slots=True)
class Policy:
    """A rate counts writes, and each full MiB of an upload as one more."""

    is_open: bool = False  # to keys that are not admitted
    blob_bytes_max: int = 100 * MIB
    key_bytes_max: int = 100 * MIB
    total_bytes_max: int = 10 * GIB
    key_writes_per_minute: int = 120
    total_writes_per_minute: int = 6000
    types: tuple[str, ...] = ()  # the allowed media types, such as image/*; empty: any


class Blob(msgspec.Struct, frozen=True, array_like=True):
    content: bytes
    size: int
    type: str
    owners: int = 0
    deleted_ms: int = 0  # when its last owner left
    is_erased: bool = False  # it has been withdrawn since
    segments: bytes = b""  # that held it then, concatenated
    is_unchecked: bool = False  # a thief may have written the row, so the content may have another SHA-256
    left_by: str = ""  # a name that pointed to it, and has had another record since


class Owned(msgspec.Struct, frozen=True, array_like=True):
    uploaded_s: int


class User(msgspec.Struct, frozen=True, array_like=True):
    used_bytes: int = 0
    objects: int = 0
    access: Access = Access.USUAL
    bytes_max: int | None = None  # in place of the policy's


class KeptRecord(msgspec.Struct, frozen=True, array_like=True):
    """A name's newest record. `id` is that of its labelled value, and grows with its rank."""

    id: bytes
    raw: bytes


@dataclass(frozen=True, slots=True)
class Upload:
    """A blob as one of its owners has it."""

    digest: str
    blob: Blob
    uploaded_s: int


def subject_of(catalog_name: str) -> str:
    """The SHA-256 or the IPNS name that an upload is stored for."""
    return catalog_name.rpartition(".")[2]


def charged_bytes(size: int) -> int:
    return max(size, CHARGED_BYTES_MIN)


class Owners:
    """Lookups."""

    def __init__(self, view: View) -> None:
        self._view = view

    def blob(self, digest: str) -> Blob | None:
        return self._get(Blob, _BLOB + digest)

    def digest_of(self, content: bytes) -> bytes | None:
        """The SHA-256 of a blob of several blocks."""
        return self._view.setting(_DIGEST + content.hex())

    def blob_digest(self, content: CID) -> str:
        return (self.digest_of(content) or content[-_DIGEST_BYTES:]).hex()

    def is_owned(self, content: CID) -> bool:
        blob = self.blob(self.blob_digest(content))
        return blob is not None and blob.content == content and blob.owners > 0

    def name_prefix(self, store_id: bytes) -> str:
        """How the catalog names of new uploads begin."""
        return f"upload.{(self._view.setting(_TAG) or store_id)[:TAG_BYTES].hex()}."

    def is_unused(self, content: CID, catalog_name: str, prefix: str) -> bool:
        """Whether an upload may be released. Under an earlier prefix its row may be lost, so only a deletion counts.
        A newer record whose publication failed stays: nodes name only the highest, so its remains would hide the current one.
        """
        if (blob := self.blob(what := subject_of(catalog_name))) is not None:
            return not blob.owners
        return catalog_name.startswith(prefix) and ((record := self.record(what)) is None or content < record.id)

    def upload(self, key: str, digest: str) -> Upload | None:
        owned, blob = self._get(Owned, f"{_OWNED}{key}/{digest}"), self.blob(digest)
        return None if owned is None or blob is None else Upload(digest, blob, owned.uploaded_s)

    def record(self, name: str) -> KeptRecord | None:
        return self._get(KeptRecord, _RECORD + name)

    def feed(self, name: str) -> str:
        """The SHA-256 of the blob that a name's record points to, which need not be an upload; or nothing."""
        with suppress(DDSError):
            if (kept := self.record(name)) is not None:
                path = open_record(read_key(name) or b"", kept.raw).path
                return self.blob_digest(read_spelled_cid(path.removeprefix("/ipfs/").rstrip("/"))[0])
        return ""

    def successor(self, digest: str) -> tuple[str, str] | None:
        """For a feed that was replaced, its name and the SHA-256 that is served in its place."""
        if (blob := self.blob(digest)) is None or not blob.left_by or (feed := self.feed(blob.left_by)) in ("", digest):
            return None
        return None if self.is_refused(b"", feed) else (blob.left_by, feed)

    def keys_behind(self, name: str) -> list[str]:
        """The keys that have the feed of a name without uploads. That is no proof: a name can point to anybody's blob."""
        feed = self.feed(name) if self.user(name).objects == 1 else ""
        return [key for key, _ in self.owners_of(feed)] if feed else []

    def user(self, key: str) -> User:
        return self._get(User, _USER + key) or User()

    def users(self) -> Iterator[tuple[str, User]]:
        return ((key, decode(raw, User)) for key, raw in self._view.settings_under(_USER))

    def blobs(self) -> Iterator[tuple[str, Blob]]:
        return ((digest, decode(raw, Blob)) for digest, raw in self._view.settings_under(_BLOB))

    def needed(self) -> Iterator[tuple[CID, str]]:
        """Every object that users rely on, with the SHA-256 or the IPNS name that it is stored for."""
        for digest, blob in self.blobs():
            if blob.owners:
                yield CID(blob.content), digest
            if blob.owners and blob.size > CHUNK_BYTES:
                yield labelled_id(blob_label(bytes.fromhex(digest)), blob.content), digest
        for name, record in self.records():
            yield CID(record.id), name

    def records(self) -> Iterator[tuple[str, KeptRecord]]:
        return ((name, decode(raw, KeptRecord)) for name, raw in self._view.settings_under(_RECORD))

    def owners_of(self, digest: str) -> list[tuple[str, Upload]]:
        """Looks at every key."""
        found = ((key, upload) for key, _ in self.users() if (upload := self.upload(key, digest)) is not None)
        return [] if (blob := self.blob(digest)) is None else list(islice(found, blob.owners))

    def all_uploads(self) -> Iterator[tuple[str, Upload]]:
        """Each with its key."""
        names = (name.split("/") for name, _ in self._view.settings_under(_OWNED))
        return ((key, found) for key, digest in names if (found := self.upload(key, digest)) is not None)

    def known_digests(self) -> set[str]:
        """Of the blobs that are owned, deleted or taken down."""
        return {*(digest for digest, _ in self.blobs()), *map(self.blob_digest, self.refused())}

    def is_refused(self, content: bytes, digest: str) -> bool:
        names = content, cid_from_digest(bytes.fromhex(digest), RAW)
        return any(self._view.setting(_REFUSED + name.hex()) is not None for name in names)

    def refused(self) -> list[CID]:
        return [CID(bytes.fromhex(name)) for name, _ in self._view.settings_under(_REFUSED)]

    def refused_large(self) -> dict[CID, CID]:
        """The ContentIDs of those of `refused` that stand for the SHA-256 of a large blob."""
        return {CID(bytes.fromhex(name)): CID(value) for name, value in self._view.settings_under(_REFUSED) if value}

    def unfinished_takedowns(self) -> list[CID]:
        return [*filter(self._is_refused_but_owned, self.refused())]

    def _is_refused_but_owned(self, content: CID) -> bool:
        blob = self.blob(digest := self.blob_digest(content))
        return blob is not None and blob.owners > 0 and self.is_refused(blob.content, digest)

    def total(self) -> User:
        """A blob with several owners counts once."""
        return self._get(User, _TOTAL) or User()

    def listing(self, key: str, limit: int, cursor: str = "", since_s: int = 0, until_s: int = _LAST_S) -> list[Upload]:
        """A key's blobs, newest first, after the blob `cursor`. Raises InputError if the key does not have that one."""
        after = _place(min(until_s, _LAST_S), "")
        if cursor:
            if (last := self.upload(key, cursor)) is None:
                raise InputError("the cursor is not a blob of this key", hint="start again without a cursor")
            after = max(after, _place(last.uploaded_s, cursor))
        places = self._view.settings_under(f"{_LISTED}{key}/", after)
        found = filter(None, (self.upload(key, place.partition("/")[2]) for place, _ in places))
        try:
            return list(islice(takewhile(lambda each: each.uploaded_s >= since_s, found), limit))
        except NotLoaded:
            places = islice(self._view.settings_under(f"{_LISTED}{key}/", after), limit)
            require_each(lambda place: self.upload(key, place[0].partition("/")[2]), places)
            raise

    def check_access(self, policy: Policy, key: str) -> None:
        """Raises NotAdmitted."""
        access = self.user(key).access
        if access is Access.BLOCKED or (access is Access.USUAL and not policy.is_open):
            raise NotAdmitted("this gateway does not accept uploads from this key", hint=f"ask its operator to admit {key}")

    def check_room(self, policy: Policy, key: str, key_bytes: int, total_bytes: int) -> None:
        """Check that the key's bytes and the total may grow by so much. Raises OverQuota, GatewayFull."""
        user = self.user(key)
        most = policy.key_bytes_max if user.bytes_max is None else user.bytes_max
        if key_bytes > 0 and user.used_bytes + key_bytes > most:
            message = (
                f"this would exceed the key's quota of {human_bytes(most)}, of which {human_bytes(user.used_bytes)} are used"
            )
            raise OverQuota(message, hint="delete some uploads")
        if total_bytes > 0 and self.total().used_bytes + total_bytes > policy.total_bytes_max:
            raise GatewayFull(
                "this would exceed the gateway's quota for all users", hint="use another gateway, or tell its operator"
            )

    def _get(self, kind: type[R], name: str) -> R | None:
        raw = self._view.setting(name)
        return None if raw is None else decode(raw, kind)


class Changes(Owners):
    """One request. If a method raises, the transaction is dropped."""

    def __init__(self, transaction: Transaction, now_ms: int) -> None:
        super().__init__(transaction)
        self._transaction, self._now_ms = transaction, now_ms
        self.deleted: list[Blob] = []  # that have lost their last owner
        self.refused_unowned: list[CID] = []  # a failed upload may have left these on nodes

    def add(self, policy: Policy, key: str, digest: str, new: Blob) -> tuple[Upload, bool]:
        """Make the key an owner of a stored blob. Also returns whether it was none before. The first owner's type stays."""
        self.check_access(policy, key)
        if self.is_refused(new.content, digest):
            raise NotAdmitted("this blob is on this gateway's denylist")
        if (listed := self.blob(digest)) is not None and listed.is_unchecked:
            self._correct(digest, listed, new)
        if (found := self.upload(key, digest)) is not None:
            return found, False
        blob = before if (before := self.blob(digest)) is not None and before.owners else replace(new, owners=0, deleted_ms=0)
        size = charged_bytes(blob.size)
        self.check_room(policy, key, size, 0 if blob.owners else size)
        return self._add_owner(key, digest, blob, self._now_ms // 1000), True

    def _correct(self, digest: str, listed: Blob, hashed: Blob) -> None:
        """Give the owners of an unchecked row the bytes that have its SHA-256."""
        if (listed.content, listed.size) == (hashed.content, hashed.size):
            self._set(_BLOB + digest, replace(listed, is_unchecked=False))
            return
        self._set(_DIGEST + listed.content.hex(), None)
        for key, _ in self.owners_of(digest):
            self._count(key, charged_bytes(hashed.size) - charged_bytes(listed.size), 0, in_total=False)
        if listed.owners:
            total = self.total()
            grown = charged_bytes(hashed.size) - charged_bytes(listed.size)
            self._set(_TOTAL, replace(total, used_bytes=total.used_bytes + grown))
            self._set(_BLOB + digest, replace(hashed, owners=listed.owners))
            if hashed.size > CHUNK_BYTES:
                self._transaction.set_setting(_DIGEST + hashed.content.hex(), bytes.fromhex(digest))

    def restore(self, owners: list[tuple[str, Upload]]) -> None:
        """Give one blob whose rows were lost back to its keys, whatever their quotas. A blocked key gets nothing."""
        digest = owners[0][1].digest
        blob = replace(owners[0][1].blob, owners=0)
        if self.blob(digest) is None and not self.is_refused(blob.content, digest):
            for key, upload in owners:
                if self.user(key).access is not Access.BLOCKED:
                    blob = self._add_owner(key, digest, blob, upload.uploaded_s).blob

    def inherit(self, key: str, upload: Upload) -> None:
        """Give a key an upload from another state of the store, whatever its access and quota. A refused one only loses the
        record of its deletion, so that no sweep erases it.
        """
        blob = self.blob(upload.digest)
        if blob is None or not blob.owners:
            blob = Blob(upload.blob.content, upload.blob.size, upload.blob.type, is_unchecked=upload.blob.is_unchecked)
        if not self.is_refused(blob.content, upload.digest):
            self._add_owner(key, upload.digest, blob, min(max(0, upload.uploaded_s), self._now_ms // 1000))
        elif not blob.owners:
            self._set(_BLOB + upload.digest, None)

    def note_deleted(self, digest: str, blob: Blob) -> None:
        """For a blob that another state of the store has deleted."""
        size = min(max(0, blob.size), BLOB_BYTES_MAX)
        self._set(_BLOB + digest, Blob(blob.content, size, "", deleted_ms=self._now_ms, is_unchecked=True))

    def set_record(self, name: str, record: KeptRecord | None) -> None:
        """Counts nothing: call `recount` afterwards."""
        self._set(_RECORD + name, record)

    def _add_owner(self, key: str, digest: str, blob: Blob, now_s: int) -> Upload:
        self._set(_BLOB + digest, blob := replace(blob, owners=blob.owners + 1))
        if blob.size > CHUNK_BYTES:
            self._transaction.set_setting(_DIGEST + blob.content.hex(), bytes.fromhex(digest))
        self._set(f"{_OWNED}{key}/{digest}", Owned(now_s))
        self._transaction.set_setting(f"{_LISTED}{key}/{_place(now_s, digest)}", b"")
        self._count(key, charged_bytes(blob.size), 1, in_total=blob.owners == 1)
        return Upload(digest, blob, now_s)

    def delete(self, key: str, digest: str) -> None:
        """Raises NotOwned."""
        if (found := self.upload(key, digest)) is None:
            raise NotOwned("this key has not uploaded this blob here, or has already deleted it")
        owners = found.blob.owners - 1
        self._set(_BLOB + digest, replace(found.blob, owners=owners, deleted_ms=0 if owners else self._now_ms))
        self._set(f"{_OWNED}{key}/{digest}", None)
        self._set(f"{_LISTED}{key}/{_place(found.uploaded_s, digest)}", None)
        self._count(key, -charged_bytes(found.blob.size), -1, in_total=not owners)
        self.deleted += [] if owners else [found.blob]

    def hand_over(self, key: str, name: str, limit: int) -> None:
        """Give up to `limit` of a key's uploads, and its quota, to a name for which it acts."""
        if (user := self.user(name)).bytes_max is None:
            self.set_access(name, user.access, self.user(key).bytes_max)
            self.set_access(key, self.user(key).access, None)
        for each in self.listing(key, limit):
            if self.upload(name, each.digest) is None:
                self._add_owner(name, each.digest, each.blob, each.uploaded_s)
            self.delete(key, each.digest)

    def set_refused(self, content: CID, *, is_refused: bool) -> None:
        """Refusing an upload, by its ContentID or the raw CID of its SHA-256, also deletes it for all its owners."""
        blob = self.blob(self.blob_digest(content)) if is_refused else None
        large = blob.content if blob and blob.content != content else self._view.setting(_REFUSED + content.hex()) or b""
        self._transaction.set_setting(_REFUSED + content.hex(), large if is_refused else None)
        owners = list(self.owners_of(self.blob_digest(content))) if is_refused else []
        self.refused_unowned += [content] * (is_refused and not owners)
        for key, upload in owners:
            self.delete(key, upload.digest)

    def note_refused(self, content: CID) -> None:
        """The part of a takedown that needs no blob's or owner's row."""
        name = _REFUSED + content.hex()
        self._transaction.set_setting(name, self._view.setting(name) or b"")

    def finish_takedown(self, content: CID) -> None:
        if self._is_refused_but_owned(content):  # it may have been allowed again
            self.set_refused(content, is_refused=True)

    def note_erased(self, blobs: list[tuple[str, Blob]], segments: dict[str, bytes]) -> None:
        for digest, blob in blobs:
            if self.blob(digest) == blob:
                self._set(_BLOB + digest, replace(blob, is_erased=True, segments=segments[digest]))

    def publish(self, policy: Policy, name: str, new: KeptRecord) -> None:
        """Raises StaleRecord, and as `check_access` and `check_room`."""
        self.check_access(policy, name)
        grown = record_growth(before := self.record(name), new)
        self.check_room(policy, name, grown, grown)
        if (left := self.feed(name)) and (blob := self.blob(left)) is not None:
            self._set(_BLOB + left, replace(blob, left_by=name))
        self._set(_RECORD + name, new)
        self._count(name, grown, int(before is None), in_total=True)

    def set_access(self, key: str, access: Access, bytes_max: int | None) -> None:
        self._set_user(_USER + key, replace(self.user(key), access=access, bytes_max=bytes_max))

    def purge(self, key: str, limit: int) -> bool:
        """Delete up to `limit` of what a key has stored, and return whether more is left."""
        for each in self.listing(key, limit):
            self.delete(key, each.digest)
        if (record := self.record(key)) is not None:
            self._set(_RECORD + key, None)
            self._count(key, -charged_bytes(len(record.raw)), -1, in_total=True)
        return bool(self.listing(key, 1))

    def forget(self, digests: list[str]) -> None:
        """Drop the rows of those blobs that were deleted long ago."""
        for digest in digests:
            if (blob := self.blob(digest)) is not None and is_forgettable(blob, self._now_ms):
                self._set(_BLOB + digest, None)
                if blob.size > CHUNK_BYTES:
                    self._set(_DIGEST + blob.content.hex(), None)

    def recount(self, tag: bytes, *, keeps_deletions: bool = False) -> None:
        """After a loss of rows, derive all counts from the owners and records that are left, and begin a new prefix.

        A blob without a known owner loses its row: a lost change may have added one, so it must not count as deleted.
        """
        owners, rows = Counter[str](), self._transaction
        self._set(_TOTAL, None)
        for key, user in list(self.users()):
            self._set_user(_USER + key, replace(user, used_bytes=0, objects=0))
        for name in rows.settings(_LISTED):
            self._set(name, None)
        for name in rows.settings(_OWNED):
            key, digest = name.removeprefix(_OWNED).split("/")
            if (found := self.upload(key, digest)) is None:
                self._set(name, None)
                continue
            rows.set_setting(f"{_LISTED}{key}/{_place(found.uploaded_s, digest)}", b"")
            self._count(key, charged_bytes(found.blob.size), 1, in_total=not owners[digest])
            owners[digest] += 1
        for name, raw in rows.settings(_RECORD).items():
            self._count(name.removeprefix(_RECORD), charged_bytes(len(decode(raw, KeptRecord).raw)), 1, in_total=True)
        for digest, blob in list(self.blobs()):
            if keeps_deletions and not (blob.owners or owners[digest]):
                continue
            self._set(_BLOB + digest, replace(blob, owners=owners[digest], deleted_ms=0) if owners[digest] else None)
        rows.set_setting(_TAG, tag)

    def _count(self, key: str, size: int, objects: int, *, in_total: bool) -> None:
        for name, user in [(_USER + key, self.user(key)), *([(_TOTAL, self.total())] if in_total else [])]:
            self._set_user(name, replace(user, used_bytes=user.used_bytes + size, objects=user.objects + objects))

    def _set_user(self, name: str, user: User) -> None:
        self._set(name, None if user == User() else user)

    def _set(self, name: str, row: msgspec.Struct | None) -> None:
        self._transaction.set_setting(name, None if row is None else msgspec.msgpack.encode(row))


def record_growth(before: KeptRecord | None, new: KeptRecord) -> int:
    """The bytes that a name is charged in addition. Raises StaleRecord if `new` does not replace `before`."""
    if before is not None and new.id[:-CHECK_BYTES] <= before.id[:-CHECK_BYTES] and new != before:
        raise StaleRecord("this gateway has a record of this name that is at least as new", hint="sign a higher sequence")
    return charged_bytes(len(new.raw)) - (0 if before is None else charged_bytes(len(before.raw)))


def is_forgettable(blob: Blob, now_ms: int) -> bool:
    return not blob.owners and blob.deleted_ms + DELETION_KEPT_MS < now_ms


def _place(uploaded_s: int, digest: str) -> str:
    return f"{_LAST_S - uploaded_s:010x}/{digest}"


class Rates:
    """Allows each key, and all together, a minute's writes at once. A large upload may borrow from the following minutes."""

    def __init__(self, policy: Policy) -> None:
        self._steps_us = MINUTE_US // policy.key_writes_per_minute, MINUTE_US // policy.total_writes_per_minute
        self._all_until_us = 0
        self._until_us = FIFOCache[str, int](RATED_KEYS_MAX)  # when a key's writes so far are paid off; longest idle first

    def take(self, key: str, size: int, now_ms: int) -> None:
        """Count a write of `size` bytes. `now_ms` is of a clock that is never set back. Raises TooFast."""
        now_us = 1000 * now_ms
        own_us, all_us = max(self._until_us.get(key, 0), now_us), max(self._all_until_us, now_us)
        own_step_us, all_step_us = self._steps_us
        for who, until_us in ("this key", own_us + own_step_us), ("this gateway", all_us + all_step_us):
            if (early_us := until_us - now_us - MINUTE_US) > 0:
                wait_s = -(-early_us // 1_000_000)
                raise TooFast(f"{who} has had too many writes", hint=f"try again in {wait_s} s", wait_s=wait_s)
        self.charge(key, 1 + size // MIB, now_ms)

    def charge(self, key: str, writes: int, now_ms: int) -> None:
        """Count these even beyond the rates, as the MiB of an upload that has begun."""
        own_us, all_us = max(self._until_us.pop(key, 0), 1000 * now_ms), max(self._all_until_us, 1000 * now_ms)
        own_step_us, all_step_us = self._steps_us
        self._until_us[key], self._all_until_us = own_us + writes * own_step_us, all_us + writes * all_step_us
