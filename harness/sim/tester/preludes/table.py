"""All preludes, each with the network that it needs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from dds.erasure.geometry import ARCHIVE_SMALL
from harness.sim.tester.preludes.holders import DOWN_EPOCHS, GONE_EPOCHS, Holders
from harness.sim.tester.preludes.money import FREE_TRAFFIC_BYTES, Money
from harness.sim.tester.preludes.stage import Stage
from harness.sim.tester.preludes.stores import Stores
from harness.sim.tester.preludes.terms import Terms


@dataclass(frozen=True, slots=True)
class Prelude:
    stage: type[Stage]
    play: Callable[[Any], Awaitable[None]]
    nodes: int = 3
    params: Mapping[str, int] = field(default_factory=dict)  # that differ from production
    archives: int = 0  # further nodes
    excludes: str = ""  # a feature

    @property
    def name(self) -> str:
        return self.play.__name__

    @property
    def allows_faults(self) -> bool:
        """The random faults assume production's periods, and that nothing is damaged yet."""
        return not (self.params or self.archives) and self.stage is not Holders


_IMPATIENT: Final = {"down_epochs": DOWN_EPOCHS}
_ALL: Final = (
    Prelude(Terms, Terms.archived_repack, 4, archives=ARCHIVE_SMALL.n),
    Prelude(Holders, Holders.dead_holder, 4, params=_IMPATIENT),
    Prelude(Terms, Terms.endow_contract),
    Prelude(Stores, Stores.deleted_bucket),
    Prelude(Holders, Holders.false_proofs, 4),
    Prelude(Terms, Terms.shared_contract),
    Prelude(Money, Money.sponsored_reads),
    Prelude(Holders, Holders.one_disk_of_two),
    Prelude(Terms, Terms.poor_daemon),
    Prelude(Stores, Stores.lost_owners),
    Prelude(Holders, Holders.excused_holder, 4, params=_IMPATIENT),
    Prelude(Terms, Terms.drained_renewal),
    Prelude(Money, Money.congestion, params={"traffic_free_bytes": FREE_TRAFFIC_BYTES}),
    Prelude(Holders, Holders.endangered, 7),
    Prelude(Terms, Terms.shorter_notice),
    Prelude(Stores, Stores.lost_log),
    Prelude(Holders, Holders.hidden_loss, 4),
    Prelude(Terms, Terms.funded_upgrade),
    Prelude(Money, Money.vouchers),
    Prelude(Holders, Holders.gone_holder, 4, params=_IMPATIENT | {"gone_epochs": GONE_EPOCHS}),
    Prelude(Terms, Terms.wrong_release),
    Prelude(Stores, Stores.bulk_delete),
    Prelude(Holders, Holders.holder_returns, 4, params=_IMPATIENT),
    Prelude(Money, Money.stake_by_hand),
    Prelude(Holders, Holders.late_successor, 4, params=_IMPATIENT),
    Prelude(Terms, Terms.revive_stripes, excludes="small-segments"),
    Prelude(Holders, Holders.crowded_holders, 5),
    Prelude(Terms, Terms.outlived_copy),
    Prelude(Holders, Holders.provisional_share, 5),
    Prelude(Holders, Holders.accepted_rollback),
    Prelude(Terms, Terms.stray_manifest),
    Prelude(Holders, Holders.false_anchor, 4),
    Prelude(Stores, Stores.contested_checkpoint),
    Prelude(Holders, Holders.unreadable_ledger_copy),
)
PRELUDES: Final = {each.name: each for each in _ALL}
