"""The CPU time that replaying the ledger costs an idle node among 20: `python -m benchmarks.ledger_replay`.

A child process runs the real programs in virtual time, with production parameters and one stored file. This one replays the
blocks of its idle epochs as a node does, with real signature checks and disk writes, and each block in a reply of its own.
The child also prints what the host sends in the last epoch, which passes without leaps.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections import Counter
from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from time import process_time
from typing import Any, Final

from dds.engines.replay import ReplayedState, create_state
from dds.engines.replica import Replica
from dds.storage.ledger_state.ledger_home import LedgerHome
from dds.wire.ledger_hosts import LoggedBlock, LogReply

NODES: Final = 20
FIRST_IDLE_EPOCH: Final = 2
EPOCHS: Final = 4


def record(root: Path, nodes: int) -> None:
    """Takes over the process."""
    from dds.transport.open_files import need_open_files
    from harness.sim.tester import run, world
    from harness.sim.tester.users import Users, require
    from harness.sim.virtual.network import Connection
    from harness.sim.virtual.system import load_product, patch

    async def story(played: run.Run) -> None:
        network = played._world
        await network.found(nodes)
        users = Users(network)
        network.connect(home := network.new_host("owner"))
        owner = await users.add("owner", home)
        await asyncio.sleep(1)
        require(await network.pay(owner.account))
        require(await network.dds(home, "put", users.write({"": Random(1).randbytes(1_200_000)}, "photo"), "--yes"))
        await network.pass_epochs(FIRST_IDLE_EPOCH + EPOCHS - 1)
        sent.clear()
        await asyncio.sleep(world.HOUR_S)
        os.write(1, f"the idle host sends {24 * sent['ledger'] / 1e6:.0f} MB a day\n".encode())

    sent, send = Counter[str](), Connection._send

    def counted(connection: Connection, size: int, deliver: Any) -> None:
        sent[connection._process.machine.name] += size
        send(connection, size, deliver)

    load_product()
    need_open_files(0, 16_384)
    patch(world, WITNESSES=nodes)
    patch(Connection, _send=counted)
    patch(run.Run, play=story)
    violation = run.play(1, root, run.Options()).violation
    os.write(2, violation.encode())
    os._exit(bool(violation))


def measure(root: Path) -> None:
    files = LedgerHome(root / "ledger")
    genesis = files.genesis()
    create_state(root / "state.sqlite", genesis, None)
    spent_s = []
    with closing(Replica.open(files.store_file, genesis)) as host, closing(ReplayedState(root / "state.sqlite")) as state:
        for height, block in host.blocks():
            began_s = process_time()
            state.replay(LogReply(height - 1, b"", (LoggedBlock(block.time_ms, block.txs),), block.root, b""))
            if height == host.height:
                state.save()
            if genesis.params.epoch_of(block.time_ms) >= FIRST_IDLE_EPOCH:
                spent_s.append(process_time() - began_s)
    percent = 100 * sum(spent_s) / (EPOCHS * genesis.params.epoch_ms / 1000)
    print(f"{len(spent_s)} blocks in {EPOCHS} epochs: {sum(spent_s):.3f} CPU s, {percent:.4f} % of a core")


if __name__ == "__main__":
    count = int(sys.argv[1]) if sys.argv[1:] else NODES
    if sys.argv[2:]:
        record(Path(sys.argv[2]), count)
    with TemporaryDirectory() as scratch:
        command = [sys.executable, "-m", "benchmarks.ledger_replay", str(count), scratch]
        subprocess.run(command, env=os.environ | {"PYTHONHASHSEED": "0"}, check=True)
        measure(Path(scratch))
