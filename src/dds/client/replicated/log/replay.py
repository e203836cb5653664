"""Reads a log's records from its holders. Source: docs/spec/log.md, "Reading"."""

from __future__ import annotations

from typing import Final, NamedTuple

from dds.client.replicated.log.holders import Answers, Holders
from dds.primitives.errors import LogIncomplete
from dds.protocol.log import Tail, marks_of, outvoted, partial_chain, tail_of
from dds.wire.log import BatchID, Mark, Point, Post, Report, VerifiedBatch

ATTEMPTS_MAX: Final = 3  # a truncation may overtake a reader, and a holder may fail during a read

Fetched = dict[BatchID, VerifiedBatch]


class Logged(NamedTuple):
    position: int
    data: bytes
    post: Post | None = None  # also None if every holder that answers withholds it


class Replay(NamedTuple):
    start: int
    end: int
    note: bytes
    records: list[Logged]


class Salvage(NamedTuple):
    """The readable part of a log."""

    start: int
    end: int
    note: bytes
    records: list[Logged]  # one just before a gap may never have been acknowledged
    gaps: list[range]  # the positions that no holder returned, in order
    silent: int  # holders that did not answer; unless this is 0, missing records may come back


class Chain(NamedTuple):
    tail: Tail
    mark: Mark  # the truncation
    batches: list[VerifiedBatch]
    gaps: list[range]
    silent: int

    @property
    def salvage(self) -> Salvage:
        start = self.mark.start
        return Salvage(
            start.position, self.tail.end.position, self.mark.note, records_of(self.batches, start), self.gaps, self.silent
        )

    def whole(self) -> Chain:
        """Return the chain. Raises LogIncomplete if it has gaps."""
        if self.gaps:
            raise LogIncomplete("no holder that answers has a part of the log", hint="try again when more nodes are online")
        return self


async def read_log(holders: Holders, fetched: Fetched | None = None) -> Replay:
    """Return every acknowledged record, and perhaps a last batch that was not acknowledged.

    Raises:
        NotEnoughNodes: too few holders answer. LogIncomplete: none of them returns one of the batches.
    """
    return Replay(*(await read_chain(holders, fetched=fetched)).whole().salvage[:4])


async def read_unconfirmed(holders: Holders) -> list[Logged]:
    """Return the records of any holders that answer, without a quorum. Records may be missing, or long truncated."""
    return (await salvage_from(holders, await holders.survey(Report.LISTING, is_enough=bool))).records


async def salvage_from(holders: Holders, answers: Answers) -> Salvage:
    """The newest state that these holders list, whether or not they are a quorum."""
    return (await _chain(holders, answers, tail_of(answers.values()), marks_of(answers.values()).truncation.value)).salvage


async def read_chain(
    holders: Holders, known: tuple[Tail, Mark] | None = None, *, thorough: bool = False, fetched: Fetched | None = None
) -> Chain:
    """Read the chain of batches. `known` is a writer's tail and truncation. A batch counts as missing only after every holder
    has had time to answer. `fetched` keeps the chain for the next call, which then fetches only the new batches.

    Raises:
        NotEnoughNodes
    """
    if known is not None and known[1].start.position >= known[0].end.position:
        return Chain(*known, [], [], 0)
    for attempt in range(ATTEMPTS_MAX):
        if attempt == 1:
            holders.forget_lateness()
        answers = await listings(holders, thorough=thorough or known is not None or attempt > 0)
        tail, mark = known or (tail_of(answers.values()), marks_of(answers.values()).truncation.value)
        if not (found := await _chain(holders, answers, tail, mark, fetched)).gaps:
            break
    if fetched is not None:
        fetched.clear()
        fetched.update((each.header.id, each) for each in found.batches)
    return found


def records_of(batches: list[VerifiedBatch], start: Point) -> list[Logged]:
    numbered = (each for batch in batches for each in enumerate(batch.records, batch.header.begin.position))
    return [
        Logged(position, record.data, record.post if isinstance(record.post, Post) else None)
        for position, record in numbered
        if position >= start.position
    ]


async def listings(holders: Holders, *, thorough: bool = False) -> Answers:
    answers = await holders.survey(Report.LISTING, thorough=thorough)
    if not holders.has_quorum(answers) and await holders.find(thorough=True):
        answers = await holders.survey(Report.LISTING, thorough=thorough)
    if not holders.has_quorum(answers):
        raise holders.too_few(answers)
    return answers


async def _chain(holders: Holders, answers: Answers, tail: Tail, mark: Mark, fetched: Fetched | None = None) -> Chain:
    losers = outvoted(answers)
    listed = {
        node: [each for each in replica.listing - losers.get(node, set()) if each.first < tail.end.position]
        for node, replica in answers.items()
    }
    had = {at: fetched[at] for some in listed.values() for at in some if at in fetched} if fetched else {}
    wanted = {node: [at for at in some if at not in had] for node, some in listed.items()}
    batches = {each.header: each for each in had.values()}
    batches |= {each.header: each async for page in holders.fetch(wanted, losers) for each in page}
    headers, gaps = partial_chain(batches, tail, mark.start)
    heard = {node: replica for node, replica in answers.items() if node not in holders.unfetched}
    silent = len(holders.group.holders) - len(holders.group.voters(heard))
    return Chain(tail, mark, [batches[each] for each in headers], gaps, silent)
