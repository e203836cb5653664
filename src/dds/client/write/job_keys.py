"""Chooses the key of a private put of a path, so that the source may change without the upload starting over.

A key encrypts changed content only if the user has asked for that, or if no link with it exists yet. Nonces follow from the
plaintext (content/private.py), so one key may encrypt any number of versions. All methods block.
Source: docs/spec/private.md, "Choosing the salt".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dds.client.results import PutOptions
from dds.content.private import Keys
from dds.primitives.cid import CID
from dds.primitives.hashing import tagged_hash
from dds.storage.client_state.put_jobs import JobKey, PutJobs

KEPT_NOTE: Final = "all versions of this path share one key, so any of their links can open the others; --new-key ends that"
REVOKED_NOTE: Final = (
    "this version has a new encryption key, because you revoked a working key, or erased a version or abandoned a put that had "
    "the old one. So all files were stored once more, and old links do not open it. The kept versions stay readable; there is "
    "nothing to do"
)
CHANGED_NOTE: Final = (
    "the source has changed since this put began. The link's key also decrypts what was uploaded of files that you have "
    "deleted or changed since"
)


class JobKeys:
    """A fingerprint is the salt that a plaintext gets by default. `begun`: the key of an interrupted run. `last`: the salt of
    the history's newest private version, and whether it is kept.
    """

    def __init__(
        self,
        records: PutJobs,
        keys: Keys,
        path: str,
        options: PutOptions,
        begun: JobKey,
        last: tuple[bytes, bool] = (b"", False),
    ) -> None:
        self._last_salt, self._was_kept = last
        self.key = begun
        self.is_shared = False  # with other versions, by the user's choice
        self._records = records
        self._keys = keys
        self._path = path
        self._keep = options.keep_key
        selected = repr((options.hidden, options.follow_symlinks, tuple(options.exclude)))
        if any(further := (options.file_patterns, options.exclude_caches, options.one_file_system)):
            selected += repr(further)
        self._selection = tagged_hash(b"dds/put-selection/v1", selected.encode())
        self._fingerprint = b""  # of the last reading
        self._is_kept = False
        self._is_replacing = False  # the kept key was revoked

    def choose(self, fingerprint: bytes, given: bytes, content_with: Callable[[bytes], CID]) -> bytes:
        """Return the salt. `given`: the one that the options name. `content_with`: the source's ContentID under a salt."""
        self._fingerprint = fingerprint
        if self._share(given):
            return self.key.salt
        if self.key.selection != self._selection or self._is_barred(self.key.salt) or not self.covers(fingerprint):
            self.key = JobKey(self._own_salt(content_with), fingerprint, self._selection)  # excluded files stay unreadable
        return self.key.salt

    def choose_shared(self, given: bytes) -> bytes:
        """Like `choose`, without a reading, if a finished version's key is to encrypt whatever the source has. Else nothing."""
        return self.key.salt if self._share(given) and self._records.is_disclosed(self.key.salt) else b""

    def _share(self, given: bytes) -> bool:
        kept = b"" if given or self._keep is False else self.kept_salt()
        self._is_kept = bool(kept or self._keep)
        shared = given or kept or (self._last_salt if self._keep else b"")
        self.is_shared = bool(given or (shared and self._keys.is_safe(shared) and not self._records.is_revoked(shared)))
        self._is_replacing |= bool(shared) and not self.is_shared
        if self.is_shared:
            self.key = self.key if self.key.salt == shared else JobKey(shared)
        return self.is_shared

    def kept_salt(self) -> bytes:
        """That of the next private version, if it shares a key. The choice of a put that has begun overrides the history's."""
        if self._records.has_chosen_key(self._path):
            return self._records.kept_salt(self._path)
        return self._last_salt if self._was_kept else b""

    def _own_salt(self, content_with: Callable[[bytes], CID]) -> bytes:
        """The first in a chain that has encrypted nothing but this plaintext. Every home follows the same chain."""
        salt = self._records.used_salt(self._fingerprint) or self._inherited_salt(content_with) or self._fingerprint
        while self._is_barred(salt) or self._is_taken(salt, content_with):
            salt = self._keys.salt_after(salt)
        return salt

    def _inherited_salt(self, content_with: Callable[[bytes], CID]) -> bytes:
        """That of an earlier identity's put of this plaintext, which had another fingerprint."""
        salt = self._records.newest_salt(self._path)
        if self._is_kept or self._keep is False or self._keys.is_own(salt) or not self._keys.key_of(salt):
            return b""
        return b"" if self._is_taken(salt, content_with) else salt

    def _is_taken(self, salt: bytes, content_with: Callable[[bytes], CID]) -> bool:
        if plaintext := self._records.plaintext_of(salt):
            return plaintext != self._fingerprint
        if objects := self._records.objects_of(salt):  # another home's job may have finished on other content
            return content_with(salt) not in objects
        return self._records.is_retired(salt)

    def _is_barred(self, salt: bytes) -> bool:
        """Erased content gets its link back only if it is put with no choice about its key."""
        is_chosen = self._is_kept or self._keep is False
        return is_chosen and (self._records.is_revoked(salt) or not self._keys.is_safe(salt))

    def covers(self, fingerprint: bytes) -> bool:
        """Note a new reading, and return whether the key may be used for it."""
        self._fingerprint = fingerprint
        return fingerprint == self.key.fingerprint or self.admits_change()

    def admits_change(self) -> bool:
        """Call before the key encrypts anything but the plaintext that it was chosen for."""
        if self._records.is_disclosed(self.key.salt):
            return self.is_shared
        self._records.retire(self.key.salt)  # however this job ends, a put of that plaintext must not disclose the key
        return True

    def note_choice(self) -> None:
        if self._is_kept and self.key.salt:
            self._records.keep_salt(self._path, self.key.salt)
        elif self._keep is False:
            self._records.keep_salt(self._path, b"")

    def finish(self) -> list[str]:
        """Call before the link is shown. Returns notes."""
        self.note_choice()
        records = self._records
        has_changed = False
        if self.key.fingerprint:
            has_changed = records.is_retired(self.key.salt) and not records.plaintext_of(self.key.salt)
            records.note_used(self._fingerprint, self.key.salt)
        return [REVOKED_NOTE] * self._is_replacing + [KEPT_NOTE] * self._is_kept + [CHANGED_NOTE] * has_changed
