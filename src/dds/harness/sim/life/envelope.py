"""What may go wrong in a simulated life: the promise is about faults inside these bounds, and about no others.

Decides nothing. `lines` says the bounds to people; `weather.py` keeps to them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

HOUR_S: Final = 3600.0
EPOCH_S: Final = 6 * HOUR_S
DAY_EPOCHS: Final = 4


@dataclass(frozen=True, slots=True)
class Envelope:
    """Times are in epochs of six hours."""

    epochs: int = 56  # with faults: two weeks
    calm_epochs: int = 44  # without new ones: so long at most until all is whole again
    faulty_max: int = 5  # nodes at once that are away, cut off, damaged or lying, until what they lost had time to be repaired
    heal_epochs: int = 12  # that time
    gone_max: int = 3  # nodes that never come back, in a life
    liars_max: int = 1  # nodes that lie for good
    leaving_max: int = 2  # operators that leave in an orderly way, in a life
    region_epochs: int = 6  # how long a whole region may be silent; nothing else is wrong then
    ledger_epochs: int = 3  # how long the ledger may be silent
    price_factor: int = 4  # how far asks may rise or fall from the first price
    loss: float = 0.03  # of all messages; half of them were done, and only the answer is lost
    crash: float = 0.03  # chance that whoever puts, moves or repairs is killed at a step

    def lines(self) -> list[str]:
        days = DAY_EPOCHS
        return [
            f"{self.epochs // days} days with faults, then at most {self.calm_epochs // days} days until everything is "
            "healthy again",
            f"at most {self.faulty_max} nodes at a time are offline, partitioned, damaged, without a disk, full or lying; a "
            f"damaged or lost node counts for {self.heal_epochs // days} days",
            f"at most {self.gone_max} nodes never return, and {self.liars_max} lies permanently; {self.leaving_max} more exit "
            "gracefully",
            f"or one whole region is unreachable for up to {self.region_epochs * 6} hours; it holds no more of any segment "
            "than node selection allows, and there are no other faults",
            f"one witness is offline or lies; the ledger is unreachable for up to {self.ledger_epochs * 6} hours",
            f"asks jump to {self.price_factor} times the first price and to 1/{self.price_factor} of it; a publisher is gone",
            "once: half the witnesses are gone, or a region is, or the ledger is restored from yesterday's backup",
            f"{self.loss:.0%} of all messages are lost, and the process crashes at {self.crash:.0%} of the steps of a put, "
            "move or repair",
        ]
