"""What takes other holders: five nodes of a 3+2 segment, over real connections."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path
from random import Random

from dds.client.discovery.queries import leaves_of
from dds.erasure.fragment_tree import leaf_hashes_of, path_for
from dds.erasure.reed_solomon import decode
from dds.node.audit.auditor import prove
from dds.primitives.units import LEAF_BYTES
from dds.proofs.sealing import seal_key, seal_leaves
from tests.attacks.one_node import AUDITED, opens, passes, saying
from tests.attacks.rate import Rate
from tests.e2e.test_audits import fill
from tests.integration.client.test_possession import ONE, TRICKS, Held, cheat, misencoded, play_trick
from tests.support.network.audit_kit import HOLDER
from tests.support.network.node_sites import reader, sites
from tests.support.network.scan_kit import scanned
from tests.support.patience import HANG_S

INDEX, K, M, LEAVES = 4, 3, 2, 6  # two stripes have this index, of so many leaves each


class Leech:
    """In a store's place: it keeps the record and the leaves' hashes, and computes each leaf from those of k peers."""

    def __init__(self, peers: Held) -> None:
        self._peers, self._loop = peers, asyncio.get_running_loop()
        self._stripes = {record.root: stripe for stripe, record in ONE.encoding.fragments_of(INDEX)}
        self._hashes = {root: leaf_hashes_of(ONE.fragments[stripe][INDEX]) for root, stripe in self._stripes.items()}
        self.segment = peers.nodes[INDEX].store.segment
        self.scans_all = False

    def read_leaves(self, root: bytes, first: int, count: int, *, fresh: bool) -> tuple:
        return 0, [self._fetch(root, first, count)], [path_for(self._hashes[root], first)]

    def read_sealed(self, root: bytes, holder: bytes, first: int, count: int) -> bytes:
        if count > 1 and not self.scans_all:
            return bytes(count * LEAF_BYTES)
        return seal_leaves(seal_key(holder, root), self._fetch(root, first, count), first)

    def _fetch(self, root: bytes, first: int, count: int) -> bytes:
        row, client, parts = ONE.encoding.records[self._stripes[root]], self._peers.network.client, {}
        for node in self._peers.nodes[:K]:
            asking = leaves_of(client, node.node_id, row[node.number].root, first, count, timeout_s=HANG_S)
            parts[node.number] = b"".join(asyncio.run_coroutine_threadsafe(asking, self._loop).result().leaves)
        return bytes(decode(K, M, parts, [INDEX])[INDEX])


async def leeching(leech: Leech, rng: Random, trials: int) -> AsyncIterator[Rate]:
    def audited() -> bool:
        asked = ONE.asked({ONE.target(INDEX, rng.randrange(2), rng.randrange(LEAVES)) for _ in range(AUDITED)})
        return passes(asked, saying(asked, list(prove(leech, asked))))

    def scans() -> bool:
        asked = replace(ONE.asked([]), beacon=rng.randbytes(32), scan=((ONE.segment_id, INDEX, 0),))
        return opens(asked, scanned(leech, asked), rng)

    async def rate(name: str, succeeds: Callable[[], bool], chance: float) -> Rate:
        return Rate(name, [await asyncio.to_thread(succeeds) for _ in range(trials)], chance)

    yield await rate("leech, fetches what is drawn: audit", audited, 1)
    yield await rate("leech, fetches what is drawn: scan", scans, 0)
    leech.scans_all = True
    yield await rate("leech, fetches and seals the whole scan", scans, 1)


async def rates(directory: Path, rng: Random, trials: int) -> list[Rate]:
    async with sites(directory / "true", K + M) as nodes, reader(nodes) as network, reader(nodes, HOLDER) as own:
        for node in nodes:
            fill(node.store, ONE, node.number)
        held, found = Held(nodes, network), [each async for each in leeching(Leech(Held(nodes, own)), rng, trials)]
        for trick in TRICKS:
            await play_trick(held, trick)
            found.append(Rate(f"{trick}: fold", [await held.unproven() != {INDEX: "missing"} for _ in range(trials)], 0))
        for node in nodes:
            cheat(node, lambda asked: asyncio.sleep(0, bytes(64)))
        found.append(Rate("all holders together: fold", [not await held.unproven() for _ in range(trials)], 1))
    async with sites(directory / "false", K + M) as nodes, reader(nodes) as network:
        for node in nodes:
            fill(node.store, misencoded(), node.number)
        audits = [await Held(nodes, network).audit() for _ in range(trials)]
    framed = [not each.is_misencoded or not all(share.found.is_there for share in each.shares) for each in audits]
    return [*found, Rate("wrong encoding, unseen or blamed on a holder: fold", framed, 0)]
