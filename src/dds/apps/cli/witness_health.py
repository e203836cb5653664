"""Whether the witnesses reach their quorum. Without it no epoch is judged: nobody is paid and nothing is repaired.

Decides when that is an alarm, for `dds node status`, `dds ledger status` and `dds doctor`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from dds.apps.cli.checks import Check
from dds.apps.cli.ledger_text import span_text

if TYPE_CHECKING:
    from dds.ledger.params import Params
    from dds.runtime.ledger_client import LedgerClient

STALLED_EPOCHS: Final = 3  # closed without a quorum, in a row: a restart of all witnesses costs fewer


@dataclass(frozen=True, slots=True)
class WitnessHealth:
    seats: int  # in the present epoch
    quorum: int
    reports: int  # the most that one of the last epochs got
    is_stalled: bool
    reseats_after_epochs: int = 0  # of silence at this turnout; 0: the committee does not recover by itself

    def alarm(self, params: Params) -> Check | None:
        if not self.is_stalled:
            return None
        found = (
            f"{self.reports} of {self.seats} witnesses report and {self.quorum} are needed: "
            f"for at least {STALLED_EPOCHS} epochs nobody was paid and no failed node was noticed"
        )
        todo = "start the witnesses that are down, or add some: dds node set --role witness"
        if self.reseats_after_epochs:
            todo += f"; silent ones lose their seats after {span_text(self.reseats_after_epochs, params)}"
        return Check("witnesses", "fail", found, todo)


async def read_witness_health(ledger: LedgerClient, params: Params, epoch: int) -> WitnessHealth:
    """As of `epoch`, the present one.

    Raises:
        DDSError: the ledger cannot be asked.
    """
    from dds.ledger.records import EPOCHS, UPGRADE, number_key
    from dds.ledger.rules.seats import EPOCH_STEPS, steps_of
    from dds.ledger.rules.upgrade import UNATTENDED
    from dds.ledger.rules.witnesses import REVEAL_DELAY, quorum

    first = epoch - REVEAL_DELAY - STALLED_EPOCHS + 1  # the two newest epochs are still open for reports
    epochs = range(epoch, max(0, first - 1), -1)
    upgrade, *records = await ledger.find_many([(UPGRADE, b""), *((EPOCHS, number_key(each)) for each in epochs)])
    seats = len(records[0].committee) if records and records[0] is not None else 0
    reported = [record for record in records if record is not None and record.reported]
    is_judged = any(each.reported.bit_count() >= quorum(params, len(each.committee)) for each in reported)
    reports = max((each.reported.bit_count() for each in reported), default=0)
    recovers = reports > 0 and upgrade is not None and upgrade.version >= UNATTENDED
    wait = -(-params.unseat_epochs * EPOCH_STEPS // steps_of(reports, seats)) if recovers else 0
    return WitnessHealth(seats, quorum(params, seats), reports, first > 0 and seats > 0 and not is_judged, wait)
