"""One conditional update of a head: the two rounds of protocol/heads.py, repeated while another writer outbids them.

Source: docs/spec/heads.md, "Writing".
"""

from __future__ import annotations

import asyncio
import random
import secrets
from collections.abc import Callable
from typing import Final

from dds.client.discovery.network import Network
from dds.client.replicated.heads.holders import Poll, ledger_group
from dds.client.replicated.heads.keys import HeadKey, PublicHead
from dds.primitives.errors import HeadConflict, NotEnoughNodes, NotFoundError, UnavailableError
from dds.protocol.group import Group
from dds.protocol.heads import (
    RANDOM_BITS,
    Answers,
    Outcome,
    Replica,
    accepted,
    merged,
    next_sequence,
    prepared,
    write_quorum,
)
from dds.wire.heads import NOTHING, Numbered, sign_promise
from dds.wire.standing import Query

ATTEMPTS_MAX: Final = 12
BACKOFF_S_MIN: Final = 0.05  # the longest first pause; it doubles
BACKOFF_S_MAX: Final = 4.0
NONCE_BYTES: Final = 16

Judge = Callable[[Group, Answers, Numbered], Outcome]


async def offer(network: Network, head: PublicHead, record: Numbered) -> Numbered:
    """See `Heads.offer`."""
    ledger = network.configured_ledger()
    if ledger is None or (group := await ledger_group(ledger, head.anchor.segment)) is None:
        raise NotFoundError(f"no node holds the anchor of {head.label}", hint="store it first, with `heads.keep`")
    poll = Poll(network, head.anchor.segment, head.public, Replica(record=record))

    def is_stored() -> bool:
        return group.votes(poll.answers, lambda replica: replica.record >= record) >= write_quorum(group.width)

    await poll.ask_group(group, is_stored)
    if not is_stored():
        raise NotEnoughNodes(f"too few holders of {head.label} answer", hint="try again when more nodes are online")
    return poll.newest


class Update:
    """One update; call `run` once. `expected` is the record that the change is based on; `sign` makes the new one."""

    def __init__(self, network: Network, key: HeadKey, expected: Numbered, sign: Callable[[int], bytes]) -> None:
        self._network, self._key, self._expected, self._sign = network, key, expected, sign
        self._ledger = network.configured_ledger()
        self._group: Group | None = None

    async def run(self, highest: int) -> Numbered:
        """Return the acknowledged record, whose sequence exceeds `highest`.

        Raises:
            HeadConflict: the head is no longer `expected`. NotFoundError: it has no anchor.
            UnavailableError, RemoteError: holders or the ledger do not answer; the update may still take effect.
        """
        self._network.require_ledger()
        bases, highest = {self._expected}, max(highest, self._expected.sequence)
        for attempt in range(ATTEMPTS_MAX):
            sequence = next_sequence(highest, self._network.now_ms(), secrets.randbits(RANDOM_BITS))
            promise = sign_promise(self._key.signer, self._network.name, sequence, secrets.token_bytes(NONCE_BYTES))
            is_won, seen = await self._round(Replica(promise, self._expected), prepared, promise)
            if seen.record not in bases:
                raise HeadConflict(
                    f"{self._key.label} was changed by another writer", hint="read it again and repeat the change"
                )
            if is_won:
                record = Numbered(sequence, self._sign(sequence))
                bases.add(record)  # if this round is lost, the next may find it
                is_won, seen = await self._round(Replica(NOTHING, record), accepted, record)
                if is_won:
                    return record
            highest = max(sequence, seen.sequence)
            longest_s = min(self._network.connections.wait_s(BACKOFF_S_MIN) * 2**attempt, BACKOFF_S_MAX)
            await asyncio.sleep(random.SystemRandom().uniform(0, longest_s))
        raise UnavailableError(f"other writers keep changing {self._key.label}", hint="try again")

    async def _round(self, offer: Replica, judge: Judge, own: Numbered) -> tuple[bool, Replica]:
        """Run one round. Returns whether it was won, and the newest state seen in it."""
        anchor = self._key.anchor.segment
        poll = Poll(self._network, anchor, self._key.signer.public, offer, Query(propose=judge is accepted))

        def is_decided() -> bool:
            group = poll.claimed if self._ledger is None else self._group
            outcome = Outcome.TOO_FEW if group is None else judge(group, poll.answers, own)
            is_higher = any(each.sequence > own.sequence for each in poll.answers.values())
            return outcome is Outcome.WON or (outcome is Outcome.OUTBID and is_higher)  # a bare refusal may be a lie

        if self._ledger is None:
            await poll.search(is_decided)
        elif (group := self._group or await ledger_group(self._ledger, anchor)) is not None:
            self._group = group
            await poll.ask_group(group, is_decided)
        if judge is prepared:  # the next round overwrites what this one finds
            await poll.hear()
        answers = dict(poll.answers)  # a later answer may come from a node that was replaced after the next line
        self._group = poll.claimed if self._ledger is None else await ledger_group(self._ledger, anchor)
        if self._group is None:
            raise NotFoundError(f"no node holds the anchor of {self._key.label}", hint="store it first, with `heads.keep`")
        outcome = judge(self._group, answers, own)
        if outcome is Outcome.TOO_FEW and poll.asked >= set(self._group.nodes):
            votes, needed = self._group.votes(answers), write_quorum(self._group.width)
            raise NotEnoughNodes(
                f"{votes} of the {self._group.width} holders of {self._key.label} can take an update, and {needed} are needed",
                hint="try again when more nodes are online",
                needed=needed,
                known=votes,
            )
        return outcome is Outcome.WON, merged(answers.values(), offer)
