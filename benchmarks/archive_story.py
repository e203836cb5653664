"""An archive object's life on 20 real nodes, and the end of a node that drops a tenth.

    python -m benchmarks.archive_story [EPOCH_S]

Everything is done by the commands of a user. Only the ledger differs from a devnet's: it wants scans after two epochs.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from unittest.mock import patch

from msgspec.structs import replace

import dds
from benchmarks.network import random_file
from dds.devnet.devnet import Devnet
from dds.devnet.guard import guard
from dds.devnet.shape import Shape
from dds.ledger.params import devnet_params
from dds.primitives.ids import NodeID, parse_id
from dds.primitives.units import MIB
from dds.storage.home import Home, parse_host_port
from dds.transport.client import PeerClient

COMMAND = (sys.executable, "-m", "dds.apps.cli.main")
WAITED_EPOCHS_MAX = 30
SEALED, OPENED = "dds_sealed_fragments_total", 'dds_scans_total{outcome="taken"}'


class Story:
    def __init__(self, folder: Path, epoch_s: float) -> None:
        self.folder, self.epoch_s, self.home = folder, epoch_s, Home.open(folder / "home")
        self.devnet = Devnet(self.home)

    def dds(self, *argv: object, check: bool = True) -> subprocess.CompletedProcess[str]:
        done = subprocess.run([*COMMAND, "--home", str(self.home.root), *map(str, argv)], capture_output=True, text=True)
        assert not (check and done.returncode), done
        return done

    def until(self, what: str, is_so: Callable[[], object]) -> None:
        for _ in range(WAITED_EPOCHS_MAX):
            if is_so():
                print(what, flush=True)
                return
            time.sleep(self.epoch_s)
        raise SystemExit(f"NOT: {what}")

    def counting(self, metric: str) -> set[str]:
        """The running archive nodes at which it is above zero."""
        running = {node.name for node in self.devnet.status() if node.state == "running"}

        async def ask() -> set[str]:
            found = set()
            async with PeerClient(None, network=self.home.client_config().network) as client:
                for member in self.devnet.members():
                    if "asn" in member.roles and member.name in running:
                        client.learn(node := NodeID(parse_id(member.id)), [parse_host_port(member.address)])
                        page = (await client.get(node, "/metrics", max_bytes=MIB, timeout_s=60)).decode()
                        if any(line.startswith(metric) and float(line.split()[-1]) for line in page.splitlines()):
                            found.add(member.name)
            return found

        return asyncio.run(ask())

    def archive(self) -> None:
        source = random_file(self.folder / "source", 2 * MIB)
        content = self.dds("put", "--class", "archive", source).stdout.strip()
        self.until("12 nodes have sealed it", lambda: len(self.counting(SEALED)) == 12)
        self.until("12 nodes have scanned it, and opened that to witnesses", lambda: len(self.counting(OPENED)) == 12)
        print(self.dds("audit", content).stdout, flush=True)
        first = sorted(self.counting(SEALED))
        self.devnet.kill(first[:1])
        print(self.dds("audit", content, check=False).stdout, flush=True)
        self.until(f"{first[0]} is dead; another has rebuilt and sealed its share", lambda: len(self.counting(SEALED)) == 12)
        self.until("the new holder has opened a scan", lambda: len(self.counting(OPENED)) == 12)
        print(self.dds("audit", content).stdout, flush=True)
        self.devnet.kill(first[1:7])
        self.dds("get", content, "-o", self.folder / "copy")
        assert (self.folder / "copy").read_bytes() == source.read_bytes()
        print("six more are dead: read back from the six sealed shares that are left", flush=True)

    def drop_a_tenth(self) -> str:
        """Of a node's only share: then it does not rebuild it without its operator's word, and stays silent. Its name."""
        self.dds("put", "--class", "custom", "-k", 1, "-m", 1, random_file(self.folder / "ten", 10 * MIB))
        file = min(self.home.root.glob("devnet/nodes/node-*/store/frags/*/*.frag"))
        file.unlink()
        return file.parts[-5]


def main(epoch_s: float) -> None:
    with tempfile.TemporaryDirectory(prefix="dds-bench-") as folder:
        story, evidence, elsewhere = Story(Path(folder), epoch_s), Path(folder) / "evidence", Path(folder) / "elsewhere"
        with guard(story.home.root):
            with patch("dds.devnet.ledger.devnet_params", lambda *given: replace(devnet_params(*given), seal_epochs=2)):
                story.devnet.up(Shape(nodes=6, asn=14, regions=3, operators=6, epoch_ms=int(epoch_s * 1000)))
            try:
                cheat = story.drop_a_tenth()
                story.archive()
                story.until(
                    f"{cheat}, which lacks a tenth, is slashed",
                    lambda: not story.dds("explain", cheat, "--evidence", evidence, check=False).returncode,
                )
                assert json.loads(story.dds("--json", "ledger", "verify").stdout)["holds"]
                host = story.home.client_config().ledger.partition("@")[0]
            finally:
                story.devnet.down(purge=True)
        print(
            f"the network is gone; a copy of the program, without a home, reads {evidence.stat().st_size:,} bytes:", flush=True
        )
        shutil.copytree(Path(dds.__file__).parent, elsewhere / "dds")
        alone = {**os.environ, "PYTHONPATH": str(elsewhere), "DDS_HOME": str(elsewhere / "none")}
        subprocess.run([*COMMAND, "verify-evidence", evidence, "--host", host], env=alone, check=True)


if __name__ == "__main__":
    main(float(sys.argv[1]) if sys.argv[1:] else 10.0)
