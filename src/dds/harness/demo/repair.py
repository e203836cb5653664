"""The demonstration's part about loss: six holders are killed, the network heals itself, and six others are killed.

What is there is counted by asking the holders that the ledger counts on, as `dds repair explain` does; nobody repairs anything
by hand. Decides who is lost and what is shown meanwhile; nothing about how nodes repair (docs/spec/repair.md).
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Sequence
from typing import Final

from dds.client.results import ContentStat
from dds.client.session import ClientSession, open_client
from dds.harness.demo.files import compare
from dds.harness.demo.stage import PATIENCE_S, Scene, claim, with_client
from dds.ledger.records import SEGMENTS, Holding
from dds.ledger_client.client import open_ledger
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID, parse_id
from dds.primitives.units import human_bytes
from dds.runtime.tasks import gather_all
from dds.wire.api import CONTENT_REPLY_BYTES_MAX, ContentReply

KILLED: Final = 6  # of the 16 holders of each segment: any 10 rebuild it
LOOK_EVERY_S: Final = 1.0
ASK_TIMEOUT_S: Final = 10.0
BAR_CELLS: Final = 32


def kill_six(scene: Scene, stat: ContentStat, liar: str) -> list[str]:
    """Six of those that hold the content, chosen at random whatever their roles, and the liar is one of them.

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
    """The names of those that the ledger pays for holding the content's segments now."""
    config, members = scene.creator.client_config(), scene.devnet.members()  # registered by genesis, in this order
    async with open_ledger(config.ledger_access, network=config.network) as ledger:
        found = await ledger.find_many([(SEGMENTS, segment.segment) for segment in stat.segments])
    numbers = {each.node for entry in found if entry for each in entry.assignments if each.state == Holding.ACTIVE}
    return [members[number].name for number in sorted(numbers)]


def fetch_everything(scene: Scene, content: CID, title: str) -> None:
    """Into a new folder, compared byte by byte."""
    scene.stage.step(title)
    target = scene.new_folder()
    got = with_client(scene.reader, lambda client: client.get(content, target))
    scene.stage.fact("time", f"{got.seconds:.1f} s, {human_bytes(got.moved_bytes)} moved")
    scene.stage.fact("rebuilt", f"{got.decoded_stripes} stripes from the remaining fragments")
    scene.stage.good(f"{compare(scene.source, target):,} files compared byte by byte: all identical")


def watch_healing(scene: Scene, stat: ContentStat, lost: Sequence[str], lost_at_s: float) -> None:
    """Show the fragments come back, and wait until others than those `lost` could go. `lost_at_s`: on the monotonic clock."""
    scene.stage.step("The network repairs the content automatically")
    seconds, least, most = asyncio.run(_watch(scene, [segment.segment for segment in stat.segments], lost_at_s))
    scene.stage.good(f"from {least} to {most} of {most} fragments, {seconds:.0f} s after the nodes were killed")
    asyncio.run(_wait_for_manifests(scene, stat, lost))


async def _watch(scene: Scene, segments: Sequence[SegmentID], lost_at_s: float) -> tuple[float, int, int]:
    """Seconds until nothing was missing, the fewest fragments seen, and how many there are to be."""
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
    """New holders get the content's manifest after the repairs: until enough have it, six more may not go."""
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
    """How many of the segments' fragments are with holders that are counted on for them, of how many."""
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
