"""The oracle: what users were promised, and so what they may find. It sees only the commands' output and the time.

Everything that users name is a register: the name of an object is there or removed, a site shows a version, a bucket's key
has a body. A write that was not acknowledged may take effect at any time, or never. A date only ever moves later.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from math import inf
from typing import Any, Final, Generic, TypeVar

V = TypeVar("V")
Files = Mapping[str, bytes]  # by path; a single file has the path ""
SLACK_MS: Final = 2 * 3_600_000  # dates are whole epochs, and checking takes time
OWN_NAMES: Final = ("file-", "photo-")  # begin the names that only one put has
RECOVERED_MS: Final = 9 * 24 * 3_600_000  # less than any term that the tester pays for
EDITED_SITE: Final = "feed"  # begins the names of edited sites
SITE_VERSIONS: Final = 10  # that a site keeps by default

_order = count(1)  # orders the starts and ends of all operations


def instant() -> int:
    return next(_order)


def row_of(rows: Iterable[Mapping[str, Any]], content: str, name: str) -> Mapping[str, Any] | None:
    """Return the row of `dds list` for one name of this content, or else a row that stands for all its names."""
    return max((row for row in rows if row["content"] == content), key=lambda row: row.get("name") == name, default=None)


@dataclass(slots=True)
class Write(Generic[V]):
    value: V
    began: float
    ended: float = inf

    def acknowledge(self) -> None:
        self.ended = instant()

    def withdraw(self) -> None:
        """It was refused, and has certainly changed nothing."""
        self.began = self.ended = -1


class Register(Generic[V]):
    def __init__(self, first: V) -> None:
        self._writes = [Write(first, 0, 0)]

    def begin(self, value: V) -> Write[V]:
        self._writes.append(Write(value, instant()))
        return self._writes[-1]

    def doubt(self, value: V) -> None:
        """Allow this value too, until the next acknowledged write."""
        self._writes.append(Write(value, 0, instant()))

    def share_pending(self, other: Register[V], value: V) -> None:
        """Unacknowledged writes of this value to `other` reach this one too."""
        self._writes += [each for each in other._writes if each.ended == inf and each.value == value]

    def ever(self) -> list[V]:
        return [each.value for each in self._writes]

    def allowed(self, read_began: float = inf) -> list[V]:
        """Return every value except those that an acknowledged write had replaced when the read began."""
        replaced_before = max(each.began for each in self._writes if each.ended < read_began)
        return [each.value for each in self._writes if each.ended >= replaced_before]


@dataclass(eq=False)
class Dated:
    until_ms: int = 0  # the latest date that the product has shown as paid
    renewed_ms: int = 0  # the same with renewals, in runs that leave their money alone

    def extend(self, until_ms: int | None) -> None:
        self.until_ms = max(self.until_ms, until_ms or 0)

    def is_promised(self, now_ms: int) -> bool:
        return now_ms + SLACK_MS < max(self.until_ms, self.renewed_ms)


@dataclass(eq=False)
class Object(Dated):
    name: str = ""
    files: Files = field(default_factory=dict)
    content: str = ""
    link: str = ""
    is_stored: Register[bool] = field(default_factory=lambda: Register(False))
    only_listed_in: object = None  # the disk of a home that has yet to synchronize its catalog
    put_ms: int = 0  # when it was acknowledged
    may_be_in_log: bool = False
    is_adopted: bool = False  # perhaps from another user, who has its key
    backup: str = ""  # if a backup has stored it: of what, where and when. Then its files are promised, in whichever version
    reason: str = ""  # why retention must keep those

    @property
    def is_certain(self) -> bool:
        return all(self.is_stored.allowed())

    @property
    def was_removed(self) -> bool:
        return bool(self.content) and not any(self.is_stored.allowed())

    @property
    def listed_name(self) -> str:
        return self.name.rpartition("/")[2]

    @property
    def has_own_name(self) -> bool:
        """Names from the pool have several versions, and imported or adopted objects are not named by their user."""
        return bool(self.content) and self.listed_name.startswith(OWN_NAMES)


@dataclass(eq=False)
class Site(Dated):
    name: str = ""
    address: str = ""
    shows: Register[Files | None] = field(default_factory=lambda: Register(None))
    versions: dict[str, Files] = field(default_factory=dict)  # by ContentID, as far as they were acknowledged
    tried: list[Files] = field(default_factory=list)


@dataclass(eq=False)
class Edit:
    mark: str  # the path of a file that only this edit adds
    changes: dict[str, Files | None]  # by path; None removes it
    links: dict[str, str] = field(default_factory=dict)  # by path: the stored content that has those files
    expected: str | None = None
    erases: bool = False
    began: float = inf
    ended: float = inf  # when it was acknowledged
    is_refused: bool = False  # and has said that nothing was changed
    content: str = ""
    link: str = ""


@dataclass(eq=False)
class Tree(Dated):
    """An edited site or history. All its versions are promised for the term of the first."""

    name: str = ""
    term: str = ""
    address: str = ""
    is_private: bool = False
    edits: list[Edit] = field(default_factory=list)
    erased: dict[str, str] = field(default_factory=dict)  # paths whose erasure has begun -> a version that had them

    @property
    def is_site(self) -> bool:
        return self.name.startswith(EDITED_SITE)

    def begin(self, edit: Edit) -> None:
        edit.began = instant()
        self.edits.append(edit)

    def acknowledged(self) -> list[Edit]:
        return sorted((each for each in self.edits if each.ended < inf), key=lambda each: each.ended)

    def lacking(self, paths: Container[str], before: float) -> str:
        """Return the mark of an edit that was acknowledged before that instant, and is not among the paths."""
        return next((each.mark for each in self.edits if each.ended < before and each.mark not in paths), "")

    def certainly_has(self, path: str) -> bool:
        writers = [each for each in self.edits if path in each.changes and not each.is_refused]
        put = max((each.began for each in writers if each.changes[path] and each.ended < inf), default=0)
        return put > 0 and all(each.changes[path] or each.ended < put for each in writers)

    def kept(self) -> list[str]:
        """Return the acknowledged versions that no erasure can have replaced, and that a site cannot have dropped."""
        kept = []
        for edit in self.acknowledged():
            later = [each for each in self.edits if each is not edit and each.ended > edit.began and not each.is_refused]
            if not (any(each.erases for each in later) or (self.is_site and len(later) >= SITE_VERSIONS // 2)):
                kept.append(edit.content)
        return kept


@dataclass(eq=False)
class Bucket(Dated):
    keys: dict[str, Register[bytes | None]] = field(default_factory=dict)
    set_aside: dict[tuple[str, str], bytes] = field(default_factory=dict)  # by a revocation; by bucket and key

    def key(self, name: str) -> Register[bytes | None]:
        return self.keys.setdefault(name, Register(None))


@dataclass(eq=False)
class Uploaded(Dated):
    blobs: dict[str, bytes] = field(default_factory=dict)  # by SHA-256
    owners: dict[tuple[str, str], Register[bool]] = field(default_factory=dict)  # by key and SHA-256
    sequences: dict[str, int] = field(default_factory=dict)  # the highest that was acknowledged, by name


class Promises:
    """The promises made to one identity."""

    def __init__(self) -> None:
        self.objects: dict[str, Object] = {}  # by name
        self.sites: dict[str, Site] = {}
        self.trees: list[Tree] = []
        self.bucket, self.uploads = Bucket(), Uploaded()
        self.erasures: dict[str, int] = {}  # when each was acknowledged, by ContentID, until its bytes are stored again
        self.is_funded = False  # nothing in this run takes money away, so a date that relies on renewals is a promise too
        self.clock_error_ms = 0  # the most that a home's clock was off, and with it the dates that it showed

    def due(self, now_ms: int, read_began: float) -> list[Object]:
        """Return the objects that must read back."""
        return [each for each in self.objects.values() if each.is_promised(now_ms) and all(each.is_stored.allowed(read_began))]

    def due_trees(self, now_ms: int) -> list[Tree]:
        return [each for each in self.trees if each.is_promised(now_ms) and each.acknowledged()]

    def removed(self) -> list[str]:
        """Return the objects that are certainly removed, and never had another role."""
        kept = [each.files for each in self.objects.values() if any(each.is_stored.allowed())]
        kept += [files for site in self.sites.values() for files in site.tried]
        kept += [{"": blob} for blob in self.uploads.blobs.values()]
        return [each.content for each in self.objects.values() if each.files not in kept]

    def erased(self) -> list[str]:
        """Return what no home may list, unless its owner has chosen that."""
        doubtful = {each.content for each in self.objects.values()}.difference(self.removed())
        return [each for each in self.erasures if each not in doubtful]

    def allow_erased_since(self, since_ms: int) -> None:
        self.erasures = {content: at_ms for content, at_ms in self.erasures.items() if at_ms + self.clock_error_ms < since_ms}

    def returned(self, rows: Sequence[Mapping[str, Any]]) -> None:
        """The rows of `dds list` after a revocation. What is back is promised again, unless it was to stay erased."""
        erased = self.erased()
        gone = self.removed()
        for each in [*self.objects.values()]:
            row = row_of(rows, each.content, each.listed_name)
            if row is None or not each.was_removed or each.content in erased:
                continue
            if each.content not in gone or row["term"] != "paid" or row["in_grace"]:
                each.is_stored.doubt(True)
                continue
            name = f"returned-{len(self.objects)}"
            until_ms = min(row["paid_until_ms"], row["stored_until_ms"])
            self.objects[name] = replace(each, name=name, until_ms=until_ms, renewed_ms=0, is_stored=Register(True), backup="")

    def listed(self, rows: Iterable[Mapping[str, Any]], *, with_renewals: bool = False) -> None:
        """The rows of `dds list`."""
        paid = [row for row in rows if row["term"] == "paid" and row["stored_until_ms"]]
        for each in self.objects.values():
            if (row := row_of(paid, each.content, each.listed_name)) and not row["in_grace"]:
                each.extend(min(row["paid_until_ms"], row["stored_until_ms"]))
                if with_renewals and self.is_funded:
                    each.renewed_ms = max(each.renewed_ms, row["stored_until_ms"])

    def forget_dates(self, now_ms: int) -> None:
        """A restored ledger has lost the renewals since its backup."""
        for each in (*self.objects.values(), *self.sites.values(), *self.trees, self.bucket, self.uploads):
            each.until_ms, each.renewed_ms = min(each.until_ms, now_ms + RECOVERED_MS), 0

    def lapse(self, now_ms: int) -> None:
        """Expire the promises that are past their date, whatever is shown or paid later."""
        now_ms += self.clock_error_ms
        for each in self.objects.values():
            if each.until_ms and not each.is_promised(now_ms):
                each.is_stored.doubt(False)
        for site in self.sites.values():
            if site.until_ms and not site.is_promised(now_ms):
                site.shows.doubt(None)

    def has_lapsed(self, now_ms: int) -> bool:
        dated = (*self.objects.values(), *self.sites.values(), *self.trees, self.bucket, self.uploads)
        return any(each.until_ms and not each.is_promised(now_ms) for each in dated)
