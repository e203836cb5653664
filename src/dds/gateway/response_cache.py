"""An LRU cache of small, complete, immutable responses. Entries are valid for one revision of the denylist."""

from __future__ import annotations

from typing import Final, NamedTuple

from dds.gateway.headers import IMMUTABLE
from dds.gateway.reply import Answer
from dds.primitives.units import KIB, MIB

SMALL_BYTES_MAX: Final = 128 * KIB
KEPT_BYTES_MAX: Final = 16 * MIB
ANSWER_BYTES: Final = 4 * KIB  # estimated size of an entry besides its body


class Request(NamedTuple):
    """Everything that a response depends on."""

    target: str
    host: str
    accept: str
    revision: int  # of the denylist


class ResponseCache:
    def __init__(self, bytes_max: int = KEPT_BYTES_MAX) -> None:
        self._bytes_max, self._bytes = bytes_max, 0
        self._answers: dict[Request, Answer] = {}  # most recently used last

    def get(self, request: Request) -> Answer | None:
        answer = self._answers.pop(request, None)
        if answer is not None:
            self._answers[request] = answer
        return answer

    def keep(self, request: Request, answer: Answer) -> None:
        """Cache it if it qualifies."""
        is_whole = answer.status == 200 and isinstance(answer.body, bytes) and len(answer.body) <= SMALL_BYTES_MAX
        if not is_whole or answer.headers.get("Cache-Control") != IMMUTABLE or request in self._answers:
            return
        self._answers[request] = answer
        self._bytes += _bytes_of(answer)
        while self._bytes > self._bytes_max:
            self._bytes -= _bytes_of(self._answers.pop(next(iter(self._answers))))


def _bytes_of(answer: Answer) -> int:
    assert isinstance(answer.body, bytes)
    return len(answer.body) + ANSWER_BYTES


KeptAnswers = ResponseCache  # released name
