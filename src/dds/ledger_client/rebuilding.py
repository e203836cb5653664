"""Rebuilds a ledger's database from the newest copy that a node keeps.

No node is trusted: the replay must reach a head that the ledger's hosts have signed. Source: docs/spec/hosts.md, "Copies".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from dds.engines.checkpoints import begin_with, remove_store
from dds.engines.replica import Replica
from dds.ledger.genesis import Genesis
from dds.ledger.host_records import Hosting
from dds.ledger.records import HOSTING
from dds.ledger.rules.upgrade import Unconverted
from dds.ledger_client.checkpoints import fetch
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.copies import NodeCopy, find_copies
from dds.ledger_client.following import HostFollower
from dds.ledger_client.reader import BULK_TIMEOUT_S
from dds.primitives.errors import FormatError, IntegrityError, NotFoundError, RemoteError, UnavailableError
from dds.primitives.ids import short_id
from dds.protocol.host_chain import Signers
from dds.runtime.logs import TOLD
from dds.runtime.tasks import finished
from dds.storage.ledger_state.checkpoint_file import CheckpointFile
from dds.transport.client import PeerClient
from dds.wire.codec import decode
from dds.wire.ledger_api import head_signers
from dds.wire.ledger_hosts import LOG_BYTES_MAX, LOG_PATH, LogReply

Report = Callable[[int], None]  # receives the height reached

_told: Final = logging.getLogger(TOLD)


async def rebuild(
    follower: HostFollower, path: Path, report: Report, copies: Sequence[NodeCopy] | None = None
) -> tuple[Genesis, bytes]:
    """Write the database to `path`, from the first usable of `copies` or else of all. Returns the genesis and the
    signed head of its state.

    Raises:
        UnavailableError: no node has a usable copy.
    """
    async with PeerClient(None, network=follower.trust.network) as peers:
        for copy in await find_copies(follower, peers) if copies is None else copies:
            try:
                peers.learn(copy.node, list(copy.addresses))
                return await _replay(follower, peers, copy, path, report), copy.signed
            except (RemoteError, FormatError, NotFoundError) as error:
                _told.warning("the copy of node %s cannot be used: %s", short_id(copy.node), error.message)
    remove_store(path)
    raise UnavailableError(
        "no node that answers has a usable copy of the ledger",
        hint="start more nodes, or see docs/guides/recover.md",
    )


async def _replay(follower: HostFollower, peers: PeerClient, copy: NodeCopy, path: Path, report: Report) -> Genesis:
    source = LedgerClient(peers, copy.node, network=copy.head.network, genesis=copy.head.genesis_hash)
    source.trust_former(follower.all_keys)
    genesis = await source.genesis()
    remove_store(path)
    if copy.base:
        fetched = path.with_suffix(".checkpoint")
        head = await fetch(source, fetched, height=copy.base)
        with closing(CheckpointFile(fetched)) as file:
            fetched.unlink()
            await finished(asyncio.to_thread(begin_with, path, genesis, head, file))
    with closing(await asyncio.to_thread(Replica.open, path, genesis)) as replica:
        if replica.needs_conversion:
            raise Unconverted("it is from before the ledger's conversion, so only the previous release of dds can rebuild it")
        while replica.height < copy.head.height:
            raw = await peers.get(copy.node, f"{LOG_PATH}/{replica.height}", max_bytes=LOG_BYTES_MAX, timeout_s=BULK_TIMEOUT_S)
            await finished(asyncio.to_thread(_apply, replica, decode(raw, LogReply, max_bytes=LOG_BYTES_MAX), copy.head.height))
            report(replica.height)
        if (replica.height, replica.time_ms, replica.root) != (copy.head.height, copy.head.time_ms, copy.head.root):
            raise IntegrityError("its blocks do not lead to the signed head")
        present = (replica.find(HOSTING) or Hosting()).present
        if present is not None and not Signers.of(present).accept(head_signers(copy.signed, genesis.network)[1]):
            raise IntegrityError("it ends with a change of hosts that the new ones have not confirmed")
    return genesis


def _apply(replica: Replica, log: LogReply, last_height: int) -> None:
    if not log.blocks:
        raise FormatError("its blocks end early")
    for block in log.blocks[: last_height - replica.height]:
        replica.apply(replica.height + 1, block.time_ms, block.txs)
        replica.commit()
