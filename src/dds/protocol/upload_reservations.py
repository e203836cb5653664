"""What the uploads in progress hold of the quotas. Source: docs/manual/uploads.md, "Quotas"."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from dds.protocol.uploads import UploadRefused

WAIT_S: Final = 20  # by then a stalled upload has been cut off


@dataclass(slots=True)
class Reservation:
    key_bytes: int = 0  # declared or received
    total_bytes: int = 0  # only received
    attempts: int = 0


class Reservations:
    """A key's attempts at one blob share a reservation, because at most one of them is charged."""

    def __init__(self) -> None:
        self.key_bytes = Counter[str]()
        self.total_bytes = 0
        self._blobs: dict[tuple[str, str], Reservation] = {}

    def of(self, key: str, digest: str) -> Reservation:
        return self._blobs.get((key, digest)) or Reservation()

    @contextmanager
    def attempt(self, key: str, digest: str) -> Iterator[Reservation]:
        """`digest`: empty if it is not known before the body."""
        held = self._blobs.setdefault((key, digest), Reservation()) if digest else Reservation()
        held.attempts += 1
        try:
            yield held
        finally:
            held.attempts -= 1
            if not held.attempts:
                self._blobs.pop((key, digest), None)
                self._resize(key, held, 0, 0)

    def check(self, check_room: Callable[[int, int], None], key: str, held: Reservation, size: int, unswept_bytes: int) -> None:
        """Check that `held` may grow to `size`. Raises as `Owners.check_room`, with `wait_s` if waiting may help."""
        own = size if size > held.key_bytes else 0
        common = size + unswept_bytes if size > held.total_bytes else 0
        check_room(own, common)
        try:
            check_room(
                own and own + self.key_bytes[key] - held.key_bytes, common and common + self.total_bytes - held.total_bytes
            )
        except UploadRefused as error:
            message = "uploads in progress hold the rest of the quota"
            raise type(error)(message, hint=f"try again in {WAIT_S} s", wait_s=WAIT_S) from None

    def grow(self, key: str, held: Reservation, key_bytes: int, total_bytes: int) -> None:
        self._resize(key, held, max(held.key_bytes, key_bytes), max(held.total_bytes, total_bytes))

    def _resize(self, key: str, held: Reservation, key_bytes: int, total_bytes: int) -> None:
        self.key_bytes[key] += key_bytes - held.key_bytes
        self.total_bytes += total_bytes - held.total_bytes
        held.key_bytes = key_bytes
        held.total_bytes = total_bytes
        if not self.key_bytes[key]:
            del self.key_bytes[key]
