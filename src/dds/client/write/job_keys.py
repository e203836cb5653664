"""Chooses the key of a private put of a path, so that the source may change without the upload starting over.

A key encrypts changed content only if the user has asked for that, or if no link with it exists yet. Nonces follow from the
plaintext (content/private.py), so one key may encrypt any number of versions. All methods block.
Source: docs/spec/private.md, "Choosing the salt".
"""

from __future__ import annotations

from typing import Final

from dds.client.results import PutOptions
from dds.content.private import Keys
from dds.primitives.hashing import tagged_hash
from dds.storage.client_state.put_jobs import JobKey, PutJobs

KEPT_NOTE: Final = "all versions of this path share one key, so any of their links can open the others; --new-key ends that"
CHANGED_NOTE: Final = (
    "the source has changed since this put began. The link's key also decrypts what was uploaded of files that you have "
    "deleted or changed since"
)


class JobKeys:
    """A fingerprint is the salt that a plaintext gets by default. `begun`: the key of an interrupted run."""

    def __init__(self, records: PutJobs, keys: Keys, path: str, options: PutOptions, begun: JobKey) -> None:
        self.key = begun
        self.is_shared = False  # with other versions, by the user's choice
        self._records = records
        self._keys = keys
        self._path = path
        self._keep = options.keep_key
        selected = repr((options.hidden, options.follow_symlinks, tuple(options.exclude)))
        self._selection = tagged_hash(b"dds/put-selection/v1", selected.encode())
        self._fingerprint = b""  # of the last reading
        self._is_kept = False

    def choose(self, fingerprint: bytes, given: bytes) -> bytes:
        """Return the salt. `given`: the one that the options name."""
        records = self._records
        self._fingerprint = fingerprint
        kept = b"" if given or self._keep is False else records.kept_salt(self._path)
        self._is_kept = bool(kept or self._keep)
        if shared := given or kept or (records.newest_salt(self._path) if self._keep else b""):
            self.is_shared = True
            self.key = self.key if self.key.salt == shared else JobKey(shared)
        elif self.key.selection != self._selection or not self.covers(fingerprint):  # what is now excluded stays unreadable
            self.key = JobKey(records.used_salt(fingerprint) or fingerprint, fingerprint, self._selection)
        return self.key.salt

    def covers(self, fingerprint: bytes) -> bool:
        """Note a new reading, and return whether the key may be used for it."""
        self._fingerprint = fingerprint
        return self.is_shared or not self._has_changed or not self._records.is_disclosed(self.key.salt)

    def note_choice(self) -> None:
        if self._keep and self.key.salt:
            self._records.keep_salt(self._path, self.key.salt)
        elif self._keep is False:
            self._records.drop_kept_salt(self._path)

    def finish(self) -> list[str]:
        """Call before the link is shown. Returns notes."""
        self.note_choice()
        if self.key.fingerprint:
            # The first plaintext would otherwise get this link's key, should it ever be put.
            other = self._keys.salt_for(self.key.salt)
            self._records.note_used({self.key.fingerprint: other} | {self._fingerprint: self.key.salt})
        return [KEPT_NOTE] * self._is_kept + [CHANGED_NOTE] * self._has_changed

    @property
    def _has_changed(self) -> bool:
        return self.key.fingerprint not in (b"", self._fingerprint)
