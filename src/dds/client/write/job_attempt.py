"""What one put does for its job (job.py), because it may run for weeks while its source changes.

It records the job, pays for what it reuses, and makes room for a source that has grown.
Source: docs/spec/transfers.md, "Put jobs".
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final

from dds.client.write.job import Job
from dds.client.write.put_segments import KEPT_BYTES_MIN, NewSegments
from dds.client.write.reuse_paid import pay_for_rows
from dds.client.write.survey import Survey

GROWTH_PART: Final = 100  # a source that has outgrown its quote reserves this part more at first, and then doubles that


@dataclass(slots=True)
class JobAttempt:
    job: Job
    segments: NewSegments
    survey: Survey | None
    total_bytes: int
    is_recorded: bool = False
    _grown_bytes: int = 0

    @property
    def is_worth_recording(self) -> bool:
        return not self.is_recorded and (self.job.note is not None or self.segments.queued_bytes >= KEPT_BYTES_MIN)

    async def record(self, reused_bytes: int) -> None:
        """Also pays for the reused segments that were quoted, whose terms may end before the upload does."""
        if self.is_recorded:
            return
        self.is_recorded = True
        segments = self.segments
        payment = segments.desk
        await self.job.record(
            self.total_bytes, max(reused_bytes, self.total_bytes - (segments.block_bytes or self.total_bytes))
        )
        if payment is None:
            return
        self.job.end_epoch = payment.fix_end()
        if (missing := payment.missing) is not None and missing.reuse_cost and (survey := self.survey) is not None:
            shared = ((at, survey.known[at] & ~sum(1 << row for row in copied)) for at, copied in missing.copies.items())
            await pay_for_rows(payment, segments.catalog, segments.network.name, (each for each in shared if each[1]))

    def grow(self, needed_bytes: int) -> int:
        """Call between segments. Returns how much more may be stored; the spending limits still bound the cost."""
        more_bytes = max(needed_bytes, self._grown_bytes, (self.segments.block_bytes or 0) // GROWTH_PART)
        self._grown_bytes += more_bytes
        self.segments.expect(more_bytes)
        return more_bytes

    async def drain(self) -> None:
        """Let the closed segments finish, so that the next attempt need not send them again."""
        await asyncio.gather(*self.segments.finishing.values(), return_exceptions=True)
