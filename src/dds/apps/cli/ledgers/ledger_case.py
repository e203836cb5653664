"""Builds the evidence file for a block from what the ledger host keeps.

The host has only its current state, so blocks are replayed from an earlier checkpoint. If the block decides a loss, the replay
starts in the epoch that detected it. ledger/case.py defines the file's content.
"""

from __future__ import annotations

from msgspec.structs import replace

from dds.apps.cli.common.ledger_session import LedgerSession
from dds.apps.cli.ledgers.ledger_blocks import block_progress, blocks_to, copy_before
from dds.ledger.case import cut_case, cut_challenges, loss_votes
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import IntegrityError, NotFoundError
from dds.wire.case import Excerpt, encode_case
from dds.wire.ledger_api import BlockReply
from dds.wire.seal import seal


async def case_of(desk: LedgerSession, height: int) -> bytes:
    """
    Raises:
        NotFoundError: the host has pruned the block, or the state before it.
        IntegrityError: its blocks do not match its roots.
    """
    client = desk.client
    before, after = await client.head_at(height - 1), await client.head_at(height)
    names = (seal(client.network, client.past_head(after).genesis_hash), client.network)
    accused: dict[int, set[int]] = {}  # by epoch
    for _, _, report in loss_votes(_done(await client.block(height)), names):
        accused.setdefault(report.epoch, set()).update(loss.node for loss in report.losses)
    try:
        copy = await copy_before(desk, (await _first_of(client, min(accused), height) if accused else height) - 1)
    except NotFoundError:  # the slash can be shown without what led to it
        copy = await copy_before(desk, height - 1)
    votes: list[bytes] = []
    challenges: dict[int, Excerpt] = {}
    with block_progress(desk.session, height) as progress:
        async for block in blocks_to(desk, height, copy.height + 1):
            if block.height == height:
                case = cut_case(copy.tree, client.network, before, block.txs, after)
            if not copy.apply(block):
                raise IntegrityError(
                    copy.problems[-1], hint="do not trust this ledger host; verify the whole ledger with: dds ledger verify"
                )
            epoch = copy.state.epoch
            if epoch in accused and epoch not in challenges:
                challenges[epoch] = cut_challenges(copy.tree, await client.head_at(block.height), accused[epoch])
            if accused and epoch >= min(accused) and block.height < height:
                votes += [raw for raw, _, report in loss_votes(_done(block), names) if report.epoch in accused]
            progress(block.height)
    return encode_case(replace(case, votes=tuple(votes), challenges=tuple(challenges.values())))


def _done(block: BlockReply) -> list[bytes]:
    return [raw for raw, code in zip(block.txs, block.codes, strict=False) if not code]


async def _first_of(client: LedgerClient, epoch: int, last: int) -> int:
    """Return the height of the first retained block of `epoch` or later. `last` is known to be such a block."""
    first = (await client.kept()).first_height
    while first < last:
        middle = (first + last) // 2
        if client.past_head(await client.head_at(middle)).epoch < epoch:
            first = middle + 1
        else:
            last = middle
    return last
