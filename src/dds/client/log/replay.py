"""Reading a log's records from its holders. Source: docs/spec/log.md, "Reading"."""

from __future__ import annotations

from typing import Final, NamedTuple

from dds.client.log.holders import Answers, Holders
from dds.primitives.errors import LogIncomplete
from dds.protocol.log import Tail, chain, marks_of, tail_of
from dds.wire.log import Point, Post, Report, VerifiedBatch

ATTEMPTS_MAX: Final = 3  # a truncation may overtake a reader, and a holder may fail during a read


class Logged(NamedTuple):
    position: int
    data: bytes
    post: Post | None = None  # also None if every holder that answers withholds it


class Replay(NamedTuple):
    start: int
    end: int
    note: bytes
    records: list[Logged]


async def read_log(holders: Holders) -> Replay:
    """Every acknowledged record, and perhaps a last batch that was not. Raises as `read_batches`."""
    for _ in range(ATTEMPTS_MAX):
        answers = await listings(holders)
        mark, tail = marks_of(answers.values()).truncation.value, tail_of(answers.values())
        if (batches := await _chain(holders, answers, tail, mark.start)) is not None:
            return Replay(mark.start.position, tail.end.position, mark.note, records_of(batches, mark.start))
    raise _gap()


async def read_batches(holders: Holders, tail: Tail, start: Point) -> list[VerifiedBatch]:
    """
    Raises:
        NotEnoughNodes: too few holders answer. LogIncomplete: none of them gives one of the batches.
    """
    if start.position >= tail.end.position:
        return []
    for _ in range(ATTEMPTS_MAX):
        if (batches := await _chain(holders, await listings(holders), tail, start)) is not None:
            return batches
    raise _gap()


def records_of(batches: list[VerifiedBatch], start: Point) -> list[Logged]:
    numbered = (each for batch in batches for each in enumerate(batch.records, batch.header.begin.position))
    return [
        Logged(position, record.data, record.post if isinstance(record.post, Post) else None)
        for position, record in numbered
        if position >= start.position
    ]


async def listings(holders: Holders) -> Answers:
    answers = await holders.survey(Report.LISTING)
    if not holders.has_quorum(answers) and await holders.find(thorough=True):
        answers = await holders.survey(Report.LISTING)
    if not holders.has_quorum(answers):
        raise holders.too_few(answers)
    return answers


async def _chain(holders: Holders, answers: Answers, tail: Tail, start: Point) -> list[VerifiedBatch] | None:
    listed = {node: [each for each in replica.listing if each.first < tail.end.position] for node, replica in answers.items()}
    batches = {each.header: each async for page in holders.fetch(listed) for each in page}
    headers = chain(batches, tail, start)
    return None if headers is None else [batches[each] for each in headers]


def _gap() -> LogIncomplete:
    return LogIncomplete("no holder that answers has a part of the log", hint="try again when more nodes are online")
