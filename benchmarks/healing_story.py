"""An object of geometry 2+2 outlives all its holders, on 12 real nodes, while strangers read it.

    python -m benchmarks.healing_story [EPOCH_S]

An operator starts a graceful exit during an outage, and is killed in every phase that it reaches before a repairer
finishes the handover. Then every holder is killed permanently, one after another, and the repairer of the first loss is killed
in every phase. No home repairs. Only the ledger differs from a devnet's: it waits fewer epochs. Exits with status 1 at the
first failed check.
"""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Collection
from io import BytesIO
from pathlib import Path
from unittest.mock import patch

from msgspec.structs import replace

from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.devnet import crash_points
from dds.devnet.devnet import Devnet
from dds.devnet.guard import guard
from dds.devnet.shape import Shape
from dds.ledger.params import devnet_params
from dds.ledger.records import NODES, SEGMENTS, Holding, number_key
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID, id_text
from dds.primitives.units import MIB
from dds.runtime.tasks import gather_all
from dds.storage.homes.home import Home, write_client_config
from dds.storage.node_state.exit_state import ExitFiles
from harness.soak.__main__ import keep_logs

WITNESSES, STORING, WIDTH = 4, 8, 4  # witnesses store nothing, so that every holder may die
WAITED_EPOCHS_MAX = 80
LOOK_S, READER_REST_S = 0.5, 1.0


class Story:
    content: CID
    segment: SegmentID

    def __init__(self, devnet: Devnet, client: ClientSession, stranger: Home, epoch_s: float) -> None:
        self.devnet, self.client, self.stranger, self.epoch_s = devnet, client, stranger, epoch_s
        self.members, self.dooms = devnet.members(), devnet.home.devnet_dir  # in the order of their numbers on the ledger
        self.ledger = client.network.ledger(devnet.home.client_config().ledger)
        self.data, self.off = os.urandom(4 * MIB), set[str]()
        self.unreached: list[str] = []  # phases of the exit
        self.reads, self.deaths, self.is_over, self.began = 0, 0, False, time.monotonic()

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - self.began:4.0f} s  {text}", flush=True)

    async def run(self) -> None:
        self.content = (await self.client.put(BytesIO(self.data), PutOptions(class_name="custom", k=2, m=2))).content
        (self.segment,) = (each.segment for each in (await self.client.stat(self.content)).segments)
        await gather_all([self.read_on(), self.happen()])
        await self.kill((await self.holders())[:2])
        await self.read()
        assert self.deaths == 2 * len(crash_points.PHASES) - len(self.unreached), f"{self.deaths} nodes ended by themselves"
        self.say(f"two more are dead, and it reads: {self.reads} reads, none failed, each byte for byte")

    async def read(self) -> None:
        async with open_client(self.stranger) as client:
            await client.get(self.content, out := BytesIO())
        assert out.getvalue() == self.data
        self.reads += 1

    async def read_on(self) -> None:
        while not self.is_over:
            await self.read()
            await asyncio.sleep(READER_REST_S)

    async def happen(self) -> None:
        unmoved = await self.leave_in_an_outage()
        crash_points.doom(self.dooms)
        # A former holder may be drawn again for a share that it still has. That repair reads and stages nothing, so the
        # first loss, which must reach every phase, is of a share that has never moved.
        for name in sorted(await self.holders(), key=lambda name: name != unmoved):
            await self.kill([name])
            await self.until(f"{name} is dead and replaced", lambda: self.is_whole_without(self.off))
        await self.until("the index names every new holder, for its fragment and for the manifest", self.is_announced)
        self.is_over = True

    async def leave_in_an_outage(self) -> str:
        """Return a holder that has neither left nor been off."""
        first, *others = await self.holders()
        operators = {each.name: each.operator for each in self.members[WITNESSES:]}
        leaving = [name for name in operators if operators[name] == operators[first]]
        staying = [name for name in others if name not in leaving]
        out = staying[:1]
        crash_points.doom(self.dooms, first)
        await self.kill(out)
        for name in leaving:
            ExitFiles(self.devnet.node_home(name).root).wish()

        async def has_left() -> bool:
            keys = [(NODES, number_key(number)) for number, each in enumerate(self.members) if each.name in leaving]
            return not any(node.pool_locked for node in await self.ledger.find_many(keys))

        # The repairer of the share that is off also fills every other pending place, so it may finish this handover.
        what = f"{operators[first]} has left while {out[0]} is off, and its collateral is free"
        await self.until(what, has_left, needs_every_phase=False)
        await asyncio.to_thread(self.devnet.start, out, module=crash_points.MODULE)
        self.off.clear()
        what = "the outage is over, and all is whole without that operator"
        await self.until(what, lambda: self.is_whole_without(leaving), needs_every_phase=False)
        self.unreached = crash_points.phases_left(self.dooms)
        assert len(self.unreached) < len(crash_points.PHASES), f"{first} has never begun its handover"
        if self.unreached:
            self.say(f"  a repairer finished the handover before these phases: {', '.join(self.unreached)}")
        for name in leaving:  # the rest of the story needs their space
            ExitFiles(self.devnet.node_home(name).root).cancel()
        return staying[1]

    async def kill(self, names: list[str]) -> None:
        self.off.update(names)
        await asyncio.to_thread(self.devnet.kill, names)

    async def holders(self) -> list[str]:
        entry = await self.ledger.find(SEGMENTS, self.segment)
        return [self.members[each.node].name for each in entry.assignments if each.state == Holding.ACTIVE]

    async def is_whole_without(self, names: Collection[str]) -> bool:
        """Check both the ledger and the holders' own answers."""
        if len(set(await self.holders()).difference(names)) < WIDTH:
            return False
        (told,) = await self.client.explain_repair([], [self.segment])
        return told.live == WIDTH

    async def is_announced(self) -> bool:
        names, held, network = {each.id: each.name for each in self.members}, await self.holders(), self.client.network
        fragments = {(index, names[id_text(node)]) for index, node in await network.segment_holders(self.segment)}
        manifests = {names[id_text(node)] for node in (await network.content_providers(self.content)).holders}
        return fragments >= set(enumerate(held)) and manifests >= set(held)

    async def until(self, what: str, is_so: Callable[[], Awaitable[bool]], *, needs_every_phase: bool = True) -> None:
        """Wait until the condition holds and a node has been killed in every phase. Killed nodes are restarted."""
        end = time.monotonic() + WAITED_EPOCHS_MAX * self.epoch_s
        while time.monotonic() < end:
            is_done = not (needs_every_phase and crash_points.phases_left(self.dooms)) and await is_so()
            if dead := [row.name for row in await asyncio.to_thread(self.devnet.out) if row.name not in self.off]:
                self.deaths += len(dead)
                self.say(
                    f"  kill -9 of {', '.join(dead)}; phases left: {', '.join(crash_points.phases_left(self.dooms)) or 'none'}"
                )
                await asyncio.to_thread(self.devnet.start, dead, module=crash_points.MODULE)
            elif is_done:
                self.say(what)
                return
            await asyncio.sleep(LOOK_S)
        raise AssertionError(f"NOT: {what}")


async def tell(devnet: Devnet, stranger: Home, epoch_s: float) -> None:
    write_client_config(stranger.config_file, devnet.home.client_config())
    async with open_client(devnet.home) as client:
        await Story(devnet, client, stranger, epoch_s).run()


def main(epoch_s: float) -> None:
    roles = tuple((f"node-{number:02}", ("witness",)) for number in range(WITNESSES))
    shape = Shape(nodes=WITNESSES + STORING, regions=12, operators=WITNESSES, epoch_ms=int(epoch_s * 1000), roles=roles)
    sooner = {"down_epochs": 4, "reservation_epochs": 15}
    with tempfile.TemporaryDirectory(prefix="dds-bench-") as folder, guard(Path(folder) / "home"):
        devnet = Devnet(Home.open(Path(folder) / "home"))
        try:
            with patch("dds.devnet.parameters.devnet_params", lambda *given: replace(devnet_params(*given), **sooner)):
                storing = [row.name for row in devnet.up(shape)[WITNESSES:]]
            devnet.stop(storing)
            devnet.start(storing, module=crash_points.MODULE)
            asyncio.run(tell(devnet, Home.open(Path(folder) / "stranger"), epoch_s))
        except Exception:
            print(keep_logs(devnet, None), file=sys.stderr)
            raise
        finally:
            devnet.down(purge=True)


if __name__ == "__main__":
    main(float(sys.argv[1]) if sys.argv[1:] else 3.0)
