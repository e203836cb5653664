"""Makes skipped epochs count, so that a leap uses up rent, ends terms and lets nodes delete data.

The product charges only audited epochs, and a node counts only the epochs that it has seen towards a grace period. Auditing a
year would take hours. So the tester advances these two counters; renewal, grace, expiry and deletion are the product's own.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger import machine, queues
from dds.ledger.notice import expired_epochs
from dds.ledger.params import Params
from dds.ledger.records import RENT, EpochRecord
from dds.ledger.rules import witnesses
from dds.ledger.rules.holding import end_due
from dds.ledger.rules.rates import rent_of, tick
from dds.ledger.state import State
from dds.node.keep import manifest_sync
from dds.protocol import garbage_collection
from dds.storage.fragments import storetime
from dds.storage.node_state.unassigned import UnassignedLog
from harness.sim.tester.world import DELETION_STOP_S, World
from harness.sim.virtual.system import patch

SLICES_JOINED: Final = 64
CLOCK_QUEUES: Final = (b"u", b"E")  # the prefixes of the queues that `end_due` empties


def count_skipped_epochs(world: World) -> None:
    _on_the_ledger()
    _on_nodes()
    _without_misses(world)
    _in_fewer_slices()


def delete_expired_in_leaps(world: World, leap_s_min: float = 2 * DELETION_STOP_S) -> None:
    """In a long leap, nodes give up expired shares after the grace period, as they may if uploads need the space.

    Nodes see only the last two weeks of a leap. Content that has expired by mistake would otherwise still be read back.
    """

    def kept_epochs(params: Params) -> int:
        return params.grace_ms // params.epoch_ms if world.leap_s > leap_s_min else expired_epochs(params)

    patch(garbage_collection, expired_epochs=kept_epochs)


def _in_fewer_slices() -> None:
    """After a leap each node compares all slices of its manifests, nearly all of them empty. A round still takes five days."""
    step_now = manifest_sync.ManifestSync._step_now
    patch(manifest_sync, SLICES=manifest_sync.SLICES // SLICES_JOINED, SLICE_IDS=manifest_sync.SLICE_IDS * SLICES_JOINED)
    patch(manifest_sync.ManifestSync, _step_now=lambda sync: step_now(sync) // SLICES_JOINED)


def _without_misses(world: World) -> None:
    """Witnesses report on the epoch before a leap's end, in which no node could prove anything. That would suspend them all.

    The epoch in which a leap ends is excused too: the next leap may skip the retry of a node that woke before its witnesses.
    """
    disputed = witnesses._disputed

    def excused(state: State, record: EpochRecord, numbers: list[int], needed: int) -> set[int]:
        is_skipped = any(each.start <= state.epoch - 1 <= each.stop for each in world.skipped_epochs)
        return set(numbers) if is_skipped else disputed(state, record, numbers, needed)

    patch(witnesses, _disputed=excused)


def _on_the_ledger() -> None:
    append, dates = queues.append, set[int]()  # every value of the rent clock for which something was ever queued

    def noting(state: State, key: bytes, item: bytes) -> int:
        if key[:1] in CLOCK_QUEUES:
            dates.add(int.from_bytes(key[1:], "big"))
        return append(state, key, item)

    def close_epoch(state: State, ending: int, beginning: int) -> None:
        behind = ending - rent_of(state).clock
        witnesses.close_epoch(state, ending, beginning)
        if beginning == ending + 1:
            return
        last, calm = beginning - behind - 1, None
        while (rent := rent_of(state)).clock < last:
            if rent.calm == calm:  # until the next date, a tick would change only the clock
                state.put(RENT, b"", replace(rent, clock=min([last, *(each for each in dates if each > rent.clock)]) - 1))
            calm, clock = rent.calm, tick(state)
            if clock in dates:
                state.set_chain(epoch=clock + behind)  # a budget's limit is for 30 days
                end_due(state, clock)
        state.set_chain(epoch=ending)

    patch(queues, append=noting)
    patch(machine, EPOCH_STEPS=tuple(close_epoch if each is witnesses.close_epoch else each for each in machine.EPOCH_STEPS))


def _on_nodes() -> None:
    meet = UnassignedLog.meet

    def counting(log: UnassignedLog, identity: bytes, epoch: int) -> tuple[bytes, int]:
        known, before = meet(log, identity, epoch)
        if known == identity and epoch > before + 1:
            with log._db.using("counting skipped epochs"):
                log._db.execute("UPDATE seen SET epochs = epochs + ?", (epoch - before - 1,))
        return known, before

    patch(UnassignedLog, meet=counting)
    patch(storetime, STEP_MS_MAX=int(1000 * DELETION_STOP_S))  # a store takes a longer step for a wrong clock
