"""The demonstration's repair steps: six holders are killed, the network repairs itself, and six others are killed.

Fragments are counted by querying the holders that the ledger assigns, as `dds repair explain` does. The nodes do all repairs
themselves (docs/spec/repair.md).
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Sequence
from typing import Final

from dds.client.results import ContentStat
from dds.client.session import ClientSession, open_client
from dds.ledger.records import SEGMENTS, Holding
from dds.ledger_client.client import open_ledger
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID, parse_id
from dds.primitives.units import human_bytes
from dds.runtime.tasks import gather_all
from dds.wire.api import CONTENT_REPLY_BYTES_MAX, ContentReply
from harness.demo.files import compare
from harness.demo.stage import PATIENCE_S, Scene, claim, with_client

KILLED: Final = 6  # of the 16 holders of each segment: any 10 rebuild it
LOOK_EVERY_S: Final = 1.0
ASK_TIMEOUT_S: Final = 10.0
BAR_CELLS: Final = 32


def kill_six(scene: Scene, stat: ContentStat, liar: str) -> list[str]:
    """Kill six holders of the content: the liar, and others at random whatever their roles.

    Returns:
        their names.
    """
    others = [name for name in asyncio.run(holders(scene, stat)) if name != liar]
    chosen = sorted([liar, *random.SystemRandom().sample(others, min(KILLED - 1, len(others)))])
    scene.stage.step(f"Kill {len(chosen)} of its holders (SIGKILL): the liar and any {len(chosen) - 1} others")
    _kill(scene, chosen)
    return chosen


def _kill(scene: Scene, names: Sequence[str]) -> None:
    rows = scene.devnet.kill(names)
    claim(all(row.state == "stopped" for row in rows), "a killed node is still running")
    witnesses = sum("witness" in row.roles for row in rows)
    scene.stage.fact("killed", f"{', '.join(names)}; witnesses among them: {witnesses}")


async def holders(scene: Scene, stat: ContentStat) -> list[str]:
    """Return the names of the nodes that the ledger now pays for the content's segments."""
    config, members = scene.creator.client_config(), scene.devnet.members()  # registered by genesis, in this order
    async with open_ledger(config.ledger_access, network=config.network) as ledger:
        found = await ledger.find_many([(SEGMENTS, segment.segment) for segment in stat.segments])
    numbers = {each.node for entry in found if entry for each in entry.assignments if each.state == Holding.ACTIVE}
    return [members[number].name for number in sorted(numbers)]


def fetch_everything(scene: Scene, content: CID, title: str) -> None:
    """Download into a new folder, and compare byte by byte."""
    scene.stage.step(title)
    target = scene.new_folder()
    got = with_client(scene.reader, lambda client: client.get(content, target))
    scene.stage.fact("time", f"{got.seconds:.1f} s, {human_bytes(got.moved_bytes)} moved")
    scene.stage.fact("rebuilt", f"{got.decoded_stripes} stripes from the remaining fragments")
    scene.stage.good(f"{compare(scene.source, target):,} files compared byte by byte: all identical")


def watch_healing(scene: Scene, stat: ContentStat, lost: Sequence[str], lost_at_s: float) -> None:
    """Show the repairs, and wait until the content could survive further losses. `lost_at_s` is on the monotonic clock."""
    scene.stage.step("The network repairs the content automatically")
    seconds, least, most = asyncio.run(_watch(scene, [segment.segment for segment in stat.segments], lost_at_s))
    scene.stage.good(f"from {least} to {most} of {most} fragments, {seconds:.0f} s after the nodes were killed")
    asyncio.run(_wait_for_manifests(scene, stat, lost))


async def _watch(scene: Scene, segments: Sequence[SegmentID], lost_at_s: float) -> tuple[float, int, int]:
    """Return the seconds until no fragment was missing, the fewest fragments seen, and the full count."""
    least = None
    async with open_client(scene.reader) as client:
        with scene.stage.live() as show:
            while True:
                there, wanted = await fragments(client, segments)
                seconds = time.monotonic() - lost_at_s
                least = there if least is None else min(least, there)
                show(f"{bar(there, wanted)} {there} of {wanted} fragments", f"{seconds:3.0f} s")
                if there == wanted:
                    return seconds, least, wanted
                claim(seconds < PATIENCE_S, f"only {there} of {wanted} fragments are available after {seconds:.0f} s")
                await asyncio.sleep(LOOK_EVERY_S)


async def _wait_for_manifests(scene: Scene, stat: ContentStat, lost: Sequence[str]) -> None:
    """Wait until enough new holders have the manifest, which they get after the repairs, for six more nodes to fail."""
    deadline = time.monotonic() + PATIENCE_S
    async with open_client(scene.reader) as client:
        while True:
            held = [name for name in await holders(scene, stat) if name not in lost]
            nodes = [NodeID(parse_id(member.id)) for member in scene.devnet.members() if member.name in held]
            keepers = sum(await gather_all([_keeps_manifest(client, node, stat.content) for node in nodes]))
            if keepers > min(KILLED, len(held) - 1):
                return
            claim(time.monotonic() < deadline, f"only {keepers} of {len(held)} holders have the manifest")
            await asyncio.sleep(LOOK_EVERY_S)


async def _keeps_manifest(client: ClientSession, node: NodeID, content: CID) -> bool:
    path = f"/v1/content/{cid_text(content)}"
    try:
        reply = await client.network.fetch(node, path, ContentReply, max_bytes=CONTENT_REPLY_BYTES_MAX, timeout_s=ASK_TIMEOUT_S)
    except DDSError:
        return False
    return bool(reply.manifests)


async def fragments(client: ClientSession, segments: Sequence[SegmentID]) -> tuple[int, int]:
    """Count the segments' fragments that their assigned holders have, and the full number."""
    rows = await client.explain_repair([], segments)
    wanted = sum(row.fragments or 0 for row in rows)
    claim(wanted > 0, "; ".join(row.why for row in rows))
    return sum(row.live or 0 for row in rows), wanted


def bar(there: int, wanted: int) -> str:
    full = BAR_CELLS * there // wanted
    return "#" * full + "." * (BAR_CELLS - full)


def kill_six_others(scene: Scene, stat: ContentStat, lost: Sequence[str]) -> None:
    held = [name for name in asyncio.run(holders(scene, stat)) if name not in lost]
    chosen = random.SystemRandom().sample(held, min(KILLED, len(held) - 1))
    scene.stage.step(f"Kill {len(chosen)} others")
    _kill(scene, sorted(chosen))
