"""What happened in a simulated life, told shortly: the last events that have to do with what went wrong."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from dds.harness.sim.life.envelope import DAY_EPOCHS, EPOCH_S

KEPT_MAX: Final = 2_000
SHOWN_MAX: Final = 24


@dataclass(frozen=True, slots=True)
class Moment:
    at_s: float
    about: str  # a content's name; empty: everybody
    text: str

    def __str__(self) -> str:
        epochs, rest_s = divmod(self.at_s, EPOCH_S)
        hour = int(epochs) % DAY_EPOCHS * 6 + int(rest_s // 3600)
        about = f"{self.about}: " if self.about else ""
        return f"day {int(epochs) // DAY_EPOCHS:2} {hour:02}:{int(rest_s // 60) % 60:02}  {about}{self.text}"


@dataclass(slots=True)
class Trace:
    moments: deque[Moment] = field(default_factory=lambda: deque(maxlen=KEPT_MAX))

    def tell(self, at_s: float, text: str, about: str = "") -> None:
        self.moments.append(Moment(at_s, about, text))

    def last(self, about: str = "") -> list[str]:
        """Of one content, what happened to it and to everybody."""
        matters = [each for each in self.moments if not about or each.about in ("", about)]
        return [str(each) for each in matters[-SHOWN_MAX:]]
