"""What happens to the network in a decade, and when.

Events are placed at fractions of the run, so a shorter run has all of them. Rates of failure are per real year, whatever the
length of the run. Times are epochs of one hour.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from dds.erasure.geometry import Geometry
from dds.ledger.params import EPOCHS_PER_YEAR, Params
from dds.placement.sizing import STANDARD_NODES_MIN, default_class
from dds.protocol.deaths import Conditions
from dds.protocol.durability import waits_of

DAY_EPOCHS: Final = 24
WEEK_EPOCHS: Final = 7 * DAY_EPOCHS
MONTH_EPOCHS: Final = 30 * DAY_EPOCHS

NODES_PER_OPERATOR: Final = 4
STORED_BYTES: Final = 10**12  # the simulated segments are a sample of so much
DISK_SPREAD: Final = 100  # the largest disk is up to so many times the smallest
FUNDED_PART: Final = 0.6  # of the space that leaves room for repair; the customer fills the rest
REGIONS: Final = 6
WITNESSES: Final = 12  # operators whose first node is a witness too
LIFE_EPOCHS: Final = EPOCHS_PER_YEAR  # a node's mean lifetime; it dies without notice
REPLACED_EPOCHS_MAX: Final = 2 * WEEK_EPOCHS  # until its operator replaces it
OUTAGE_EVERY_EPOCHS: Final = MONTH_EPOCHS  # mean time between a node's outages
OUTAGE_EPOCHS: Final = 3  # mean length of an outage
LONG_OUTAGE_CHANCE: Final = 0.03  # that an outage lasts days instead
LONG_OUTAGE_EPOCHS_MAX: Final = 5 * DAY_EPOCHS
BACKUP_AGE_EPOCHS: Final = DAY_EPOCHS
ASK_SPREAD: Final = 0.05  # each ask is within this fraction of the market's level

# (fraction of the run, log2 of the market's level); straight lines in between
LEVELS: Final = ((0.0, 0), (0.1, 0), (0.25, 2), (0.35, 2), (0.5, 0), (0.65, -2), (0.75, -2), (0.9, 0), (1.0, 0))
PUBLISHERS_GONE: Final = "publishers gone"
REGION_LOST: Final = "region lost"
WITNESSES_LOST: Final = "half the witnesses lost"
LEDGER_RESTORED: Final = "ledger restored"
EVENTS: Final = {PUBLISHERS_GONE: 0.05, REGION_LOST: 0.28, WITNESSES_LOST: 0.47, LEDGER_RESTORED: 0.7}
ROUNDS_MIN: Final = 40  # rounds of asks, puts and samples per run; weekly if that gives more


@dataclass(frozen=True, slots=True)
class Scenario:
    years: float = 10.0
    operators: int = 27
    segments: int = 16  # of the largest size, funded for the whole run: half a site's and a bucket's, half endowed
    node_count: int = 0  # 0: NODES_PER_OPERATOR for each operator
    link_bytes_per_s: int = 0  # a repair takes as long as such links need if the network stores STORED_BYTES; 0: no time
    life_epochs: int = LIFE_EPOCHS
    is_as_modelled: bool = False  # as protocol/deaths.py assumes: no outage or disaster, and a replacement after a week
    disks: tuple[float, ...] = ()  # the nodes' sizes in any unit; without them, the seed draws them

    @property
    def nodes(self) -> int:
        return self.node_count or self.operators * NODES_PER_OPERATOR

    @property
    def is_filled(self) -> bool:
        """Whether the disks are unequal, and the customer fills them. Otherwise they are equal and nearly empty."""
        return not self.is_as_modelled

    @property
    def has_spares(self) -> bool:
        """Whether a repair always finds a node, so that no segment may wait long or come close to its limit."""
        return self.nodes >= STANDARD_NODES_MIN and not self.is_as_modelled

    @property
    def conditions(self) -> Conditions:
        held_bytes = int(STORED_BYTES * self.geometry.expansion / self.nodes)
        wait_days, life_years = waits_of(Params(), self.nodes).wait_days, self.life_epochs / EPOCHS_PER_YEAR
        return Conditions(self.nodes, wait_days, held_bytes, self.link_bytes_per_s, life_years)

    @property
    def geometry(self) -> Geometry:
        found = default_class(self.nodes)
        assert found is not None, "too few nodes"
        return found.geometry

    @property
    def epochs(self) -> int:
        return round(self.years * EPOCHS_PER_YEAR)

    @property
    def round_epochs(self) -> int:
        return max(1, min(WEEK_EPOCHS, self.epochs // ROUNDS_MIN))

    @property
    def term_epochs(self) -> int:
        """The default of `dds put`, unless the run is too short for several renewals."""
        return min(MONTH_EPOCHS, self.epochs // 8)

    def epoch_of(self, event: str) -> int:
        return round(EVENTS[event] * self.epochs)

    def market_level(self, epoch: int) -> float:
        """What operators ask in `epoch`, in base units per MiB-epoch."""
        at = min(1.0, epoch / self.epochs)
        (begin, low), (end, high) = next(pair for pair in pairwise(LEVELS) if at <= pair[1][0])
        return float(Params().price_start * 2 ** (low + (high - low) * (at - begin) / (end - begin)))
