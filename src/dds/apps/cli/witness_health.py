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
    from dds.ledger.records import Standing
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


async def dispute_alarm(
    ledger: LedgerClient, number: int, standing: Standing | None, params: Params, epoch: int
) -> Check | None:
    """Of a node that was audited in the last closed epochs, all of them judged, and neither passed nor missed one.

    Raises:
        DDSError: the ledger cannot be asked.
    """
    from dds.ledger.facts import was_audited
    from dds.ledger.records import EPOCHS, Standing, number_key
    from dds.ledger.rules.standing import passes_in
    from dds.ledger.rules.witnesses import quorum

    closed, found = _last_closed(epoch), standing or Standing()
    if closed.start <= 0 or found.missed_in_row or passes_in(found, closed.start, closed.stop)[0]:
        return None
    for record in await ledger.find_many([(EPOCHS, number_key(each)) for each in closed]):
        if (
            record is None
            or not was_audited(record, number)
            or record.reported.bit_count() < quorum(params, len(record.committee))
        ):
            return None
    text = f"the witnesses disagreed on its last {STALLED_EPOCHS} audits, so it was not paid for them"
    return Check("witnesses", "fail", text, "see in node.log which witnesses do not take its answers")


def _last_closed(epoch: int) -> range:
    """The present epoch and the one before are still open for reports."""
    return range(epoch - 1 - STALLED_EPOCHS, epoch - 1)


async def read_witness_health(ledger: LedgerClient, params: Params, epoch: int) -> WitnessHealth:
    """As of `epoch`, the present one.

    Raises:
        DDSError: the ledger cannot be asked.
    """
    from dds.ledger.records import EPOCHS, UPGRADE, number_key
    from dds.ledger.rules.seats import EPOCH_STEPS, steps_of
    from dds.ledger.rules.upgrade import UNATTENDED
    from dds.ledger.rules.witnesses import quorum

    first = _last_closed(epoch).start
    epochs = range(epoch, max(0, first - 1), -1)
    upgrade, *records = await ledger.find_many([(UPGRADE, b""), *((EPOCHS, number_key(each)) for each in epochs)])
    seats = len(records[0].committee) if records and records[0] is not None else 0
    reported = [record for record in records if record is not None and record.reported]
    is_judged = any(each.reported.bit_count() >= quorum(params, len(each.committee)) for each in reported)
    reports = max((each.reported.bit_count() for each in reported), default=0)
    recovers = reports > 0 and upgrade is not None and upgrade.version >= UNATTENDED
    wait = -(-params.unseat_epochs * EPOCH_STEPS // steps_of(reports, seats)) if recovers else 0
    return WitnessHealth(seats, quorum(params, seats), reports, first > 0 and seats > 0 and not is_judged, wait)
