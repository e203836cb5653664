"""Detects when the witnesses miss their quorum, which stops payments and repairs.

The alarm is shown by `dds node status`, `dds ledger status` and `dds doctor`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from dds.primitives.node_names import with_name
from dds.protocol.ledger_words import period_text
from dds.protocol.verdict import Check

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from dds.ledger.params import Params
    from dds.ledger.records import Standing
    from dds.ledger_client.client import LedgerClient

STALLED_EPOCHS: Final = 3  # consecutive epochs closed without a quorum; a restart of all witnesses costs fewer
WAY_OUT: Final = "dds ledger appoint --self --advertise HOST:PORT --without-majority --force"


@dataclass(frozen=True, slots=True)
class WitnessHealth:
    seats: int  # in the present epoch
    quorum: int
    reports: int  # the most in any of the last epochs
    is_stalled: bool
    reseats_after_epochs: int = 0  # missed epochs until seats are reassigned at this turnout; 0: never
    last_reports: int | None = None  # in the last closed epoch; None: it had no committee
    votes_percent: int | None = None  # of the earned votes, in the best of the last epochs; None: none had a report
    lacks_votes: bool = False  # so waiting does not help
    missing: tuple[int, ...] = ()  # the present witnesses that reported on none of the last epochs
    abstaining: int = 0  # the most in any of the last epochs
    names: tuple[tuple[int, str], ...] = ()  # of missing witnesses, by number

    def text(self) -> str:
        if not self.seats:
            return "none in this epoch"
        seats = f"{self.seats} in this epoch, {self.quorum} needed"
        return seats if self.last_reports is None else f"{seats}; {self.last_reports} reported in the last closed epoch"

    def alarm(self, params: Params, roles: Collection[str] | None = None) -> Check | None:
        """`roles` are those of the asking operator's node."""
        if not self.is_stalled:
            return None
        found = f"{self.reports} of {self.seats} witnesses report"
        if self.reports < self.quorum:
            found += f", but {self.quorum} are needed"
        if self.abstaining:
            found += f"; {self.abstaining} of them abstain, because the nodes cannot reach them"
        if self.lacks_votes and self.reports:
            found += f"; they have {self.votes_percent} % of the earned votes, and need over half"
        found += f": for at least {period_text(STALLED_EPOCHS, params)} no node was paid and no failure was detected"
        if self.lacks_votes:
            found += ". Meanwhile no term ends, and nodes repair provisionally"
        down = ", ".join(with_name(f"node {each}", dict(self.names).get(each)) for each in self.missing)
        named = f" ({down})" if self.lacks_votes and down else ""
        todo = f"start the witnesses that are down{named}, or "
        if roles is None or "witness" in roles:
            todo += "make other nodes witnesses ('dds doctor' on such a node prints the command)"
        else:
            todo += f"make this node one: dds node set {roles_words([*roles, 'witness'])}"
        if self.reseats_after_epochs:
            todo += f"; offline witnesses lose their seats after {period_text(self.reseats_after_epochs, params)}"
        if self.lacks_votes:
            todo += f". If they are running, the ledger's host does not hear them. If they are gone for good: {WAY_OUT}"
        return Check("witnesses", "fail", found, todo)


def roles_words(roles: Iterable[str]) -> str:
    """The options of `dds node set`, which replaces all roles."""
    return " ".join(f"--role {role}" for role in sorted(roles))


async def dispute_alarm(
    ledger: LedgerClient, number: int, standing: Standing | None, params: Params, epoch: int
) -> Check | None:
    """Report a node that was audited in the last closed epochs, all of them judged, but neither passed nor missed an audit.

    Raises:
        DDSError: the ledger cannot be asked.
    """
    from dds.ledger.facts import was_audited
    from dds.ledger.quorums import is_judged
    from dds.ledger.records import EPOCHS, Standing, number_key
    from dds.ledger.rules.standing import passes_in

    closed, found = _last_closed(epoch), standing or Standing()
    if closed.start <= 0 or found.missed_in_row or passes_in(found, closed.start, closed.stop)[0]:
        return None
    for record in await ledger.find_many([(EPOCHS, number_key(each)) for each in closed]):
        if record is None or not was_audited(record, number) or not is_judged(record, params):
            return None
    text = f"the witnesses disagreed on the node's last {STALLED_EPOCHS} audits, so it was not paid for them"
    return Check("witnesses", "fail", text, "check node.log for witnesses that reject its responses")


def _last_closed(epoch: int) -> range:
    """The present epoch and the one before are still open for reports."""
    return range(epoch - 1 - STALLED_EPOCHS, epoch - 1)


async def read_witness_health(ledger: LedgerClient, params: Params, epoch: int) -> WitnessHealth:
    """Read the witnesses' health as of the current `epoch`.

    Raises:
        DDSError: the ledger cannot be asked.
    """
    from dds.ledger.quorums import has_most_votes, is_judged, quorum, weight_of
    from dds.ledger.records import EPOCHS, number_key
    from dds.ledger.rules.seats import EPOCH_STEPS, reporters_of, steps_in
    from dds.ledger_client.names import names_by_number

    first = _last_closed(epoch).start
    epochs = range(epoch, max(0, first - 1), -1)
    records = await ledger.find_many([(EPOCHS, number_key(each)) for each in epochs])
    committee = records[0].committee if records and records[0] is not None else ()
    seats = len(committee)
    reported = [record for record in records if record is not None and record.reported]
    has_verdict = any(is_judged(each, params) for each in reported)
    has_panel = any(each is not None and each.panel_weight for each in records)
    unseating = [each for each in reported if has_most_votes(each, each.reported)]
    percents = [100 * weight_of(each, each.reported) // each.panel_weight for each in reported if each.panel_weight]
    reports = max((each.reported.bit_count() for each in reported), default=0)
    wait = -(-params.unseat_epochs * EPOCH_STEPS // max(map(steps_in, unseating))) if unseating else 0
    closed = dict(zip(epochs, records, strict=True)).get(_last_closed(epoch)[-1])
    last = closed.reported.bit_count() if closed is not None and closed.committee else None
    is_stalled = first > 0 and seats > 0 and not has_verdict and await _any_joined_before(ledger, committee, first)
    missing = tuple(sorted(set(committee).difference(*map(reporters_of, reported))))
    return WitnessHealth(
        seats,
        quorum(params, seats),
        reports,
        is_stalled,
        wait,
        last,
        votes_percent=max(percents, default=0) if has_panel else None,
        lacks_votes=has_panel and not unseating,
        missing=missing,
        abstaining=max((each.abstained.bit_count() for each in reported), default=0),
        names=tuple((await names_by_number(ledger, missing)).items()) if is_stalled else (),
    )


async def _any_joined_before(ledger: LedgerClient, numbers: Iterable[int], epoch: int) -> bool:
    """Witnesses that all joined later, such as a network's first, could not have reported on that epoch."""
    from dds.ledger.records import NODES, number_key

    nodes = await ledger.find_many([(NODES, number_key(number)) for number in numbers])
    return any(node is not None and node.registered_epoch < epoch for node in nodes)
