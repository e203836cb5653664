"""The part of a quote that is about space: whether the put fits, and whether it takes the room for repair.

Source: docs/manual/classes.md, "Usable space".
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from dds.client.discovery.network import Network
from dds.client.payment.offers import NoSpace
from dds.client.payment.registry import NodeCounts
from dds.client.results import PutOptions
from dds.erasure.geometry import Geometry, class_geometry
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import SSN, role_word, storage_role
from dds.placement.sizing import width_of
from dds.primitives.errors import DDSError
from dds.primitives.units import MIB, human_bytes
from dds.protocol.quote import fragment_bytes_max
from dds.protocol.space import Layout, holds, reachable_space, safe_space

STREAM_BYTES_MIN: Final = MIB  # a stream does not start with less space than this
REPAIR_ROOM_NOTE: Final = (
    "this put uses the space that is kept for repairs: if a node is lost, the others cannot rebuild all that it held until "
    "somebody adds a disk or removes content. 'dds top' shows whose disk is the limit"
)
MORE_SPACE_HINT: Final = "store less, remove content, or add space: 'dds top' shows whose disk is the limit"

EXCLUDE_HINT: Final = "leave large files out with --exclude (a sparse one counts with its full size)"


class OtherGeometry(Exception):
    """A put has paid nothing yet, and its new bytes need another geometry than the one that it was given."""

    def __init__(self, new_bytes: int) -> None:
        self.new_bytes = new_bytes


@dataclass(slots=True)
class SpaceCheck:
    """For one put. Only its quote knows how much of its source is new, so the class is chosen before that is known."""

    network: Network
    ledger: LedgerClient
    counts: NodeCounts
    options: PutOptions
    warning: str = ""  # for the result

    async def is_ample(self, new_bytes: int) -> bool:
        """Whether so much passes `check` without a warning."""
        try:
            return not await self._warning(new_bytes)
        except NoSpace, OtherGeometry:
            return False

    async def refusal(self, new_bytes_min: int) -> NoSpace | None:
        """The error for a source of which at least so much is new, if `check` would refuse that at any geometry."""
        try:
            await self._warning(new_bytes_min, is_minimum=True)
        except NoSpace as error:
            return error
        except OtherGeometry:
            pass
        return None

    async def check(self, new_bytes: int | None) -> str:
        """Return a warning for the quote, or an empty string. `new_bytes` is None for a stream.

        Raises:
            NoSpace, OtherGeometry
        """
        self.warning = await self._warning(new_bytes)
        self.counts.claim((new_bytes or 0) * self._geometry.n // self._geometry.k)
        return self.warning

    async def check_stream(self, stored_bytes: int) -> None:
        """A stream's quote cannot know whether it will take the room for repair, so its result says that it has."""
        if stored_bytes > self._geometry.stripe_bytes:
            self.counts.forget()
            with suppress(DDSError):  # the put has succeeded
                found = await self.counts.layout(self.network, self.ledger, self._role, 0, 0)
                self.warning = REPAIR_ROOM_NOTE if found is not None and found.safe_bytes == 0 else ""

    @property
    def _geometry(self) -> Geometry:
        return class_geometry(self.options.class_name, self.options.k, self.options.m)

    @property
    def _role(self) -> str:
        return storage_role(self.options.class_name)

    async def _warning(self, known_bytes: int | None, *, is_minimum: bool = False) -> str:
        new_bytes = STREAM_BYTES_MIN if known_bytes is None else known_bytes
        # The reservation of a single stripe fails before anything is paid, so it is not worth another request.
        if not new_bytes or (new_bytes <= self._geometry.stripe_bytes and not self.counts.knows(self._role)):
            return ""
        share_bytes = fragment_bytes_max(self._geometry, known_bytes)
        layout = partial(
            self.counts.layout, self.network, self.ledger, self._role, object_bytes=new_bytes, share_bytes_max=share_bytes
        )
        if (found := await layout(new_bytes)) is None:
            return ""
        if self.options.sized_for is not None and (known_bytes or 0) > self.options.sized_for and found.fits:
            before = await layout(self.options.sized_for)
            if before is not None and (before.fitting, before.geometry) != (found.fitting, found.geometry):
                raise OtherGeometry(new_bytes)
        m = self._geometry.m
        geometry = Geometry(width_of(self._geometry, new_bytes) - m, m)
        online = [each for each in found.disks if each.is_online]
        if holds(geometry, online, new_bytes):
            safe_bytes = found.safe_bytes if geometry == found.geometry else safe_space(geometry, found.disks)
            return REPAIR_ROOM_NOTE if safe_bytes is not None and new_bytes > safe_bytes else ""
        if len(found.disks) < geometry.n or (len(online) < geometry.n and holds(geometry, found.disks, new_bytes)):
            return ""  # nodes are lacking, not space: the reservation says which, before anything is paid
        raise self._refusal(found, known_bytes, reachable_space(geometry, online), is_minimum=is_minimum)

    def _refusal(self, found: Layout, new_bytes: int | None, free_bytes: int, *, is_minimum: bool) -> NoSpace:
        where = f"in class {self.options.class_name} ({self._geometry})"
        hint = MORE_SPACE_HINT
        if self.options.by_default:
            free_bytes = free_bytes if found.fits else found.free_bytes
            where = "on the network"
        elif found.fits and self._role == SSN:
            hint = f"omit the class to store it at {found.geometry}; or {hint}"
        offline = sum(not each.is_online for each in found.disks)
        absent = f", while {offline} of its {role_word(self._role)} nodes take no data" * bool(offline)
        fitting = f"only {human_bytes(free_bytes)} would fit" if free_bytes else "nothing more fits"
        needs = "" if new_bytes is None else f"this put needs up to {human_bytes(new_bytes)}, but "
        if new_bytes is not None and is_minimum:
            needs = f"the source has at least {human_bytes(new_bytes)} that is not stored yet, but with parity "
            hint = f"{EXCLUDE_HINT}; or {hint}"
        return NoSpace(
            f"not enough space: {needs}{fitting} {where}{absent}",
            hint=hint,
            needed_bytes=new_bytes or 0,
            free_bytes=free_bytes,
        )
