"""The life of an archived object on 20 real nodes, and the slashing of a node that drops a tenth of its data.

    python -m benchmarks.archive_story [EPOCH_S]

Everything is done with a user's commands. Only the ledger differs from a devnet's: it requires scans after two epochs.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from unittest.mock import patch

from msgspec.structs import replace

from benchmarks.network import random_file
from dds.devnet.devnet import Devnet
from dds.devnet.guard import guard
from dds.devnet.shape import Shape
from dds.ledger.params import devnet_params
from dds.primitives.ids import NodeID, parse_id
from dds.primitives.units import MIB
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import Home
from dds.transport.client import PeerClient

COMMAND = (sys.executable, "-m", "dds.apps.cli.main")
WAITED_EPOCHS_MAX = 30
SEALED, OPENED = "dds_sealed_fragments_total", 'dds_scans_total{outcome="taken"}'
FOLDED, LOST = 'dds_folded_shares_total{what="folded"}', 'dds_folded_shares_total{what="lost"}'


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

    def counting(self, metric: str, role: str = "asn") -> set[str]:
        """The running nodes of that role on which the metric is above zero."""
        running = {node.name for node in self.devnet.status() if node.state == "running"}

        async def ask() -> set[str]:
            found = set()
            async with PeerClient(None, network=self.home.client_config().network) as client:
                for member in self.devnet.members():
                    if role in member.roles and member.name in running:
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

    def on_request(self) -> None:
        self.dds("put", "--sealed", "--class", "custom", "-k", 2, "-m", 1, random_file(self.folder / "sealed", MIB))
        self.until("3 storage nodes have sealed what was put with --sealed", lambda: len(self.counting(SEALED, "ssn")) == 3)
        self.until("witnesses have taken a scan of that", lambda: self.counting(OPENED, "ssn"))
        self.until("witnesses have had segments folded", lambda: self.counting(FOLDED, "witness"))
        assert not self.counting(LOST, "witness")

    def drop_a_tenth(self) -> str:
        """Delete a tenth of a node's only share and return the node's name.

        The other copy is deleted too, or the node would repair the loss before the witnesses notice.
        """
        self.dds("put", "--class", "custom", "-k", 1, "-m", 1, random_file(self.folder / "ten", 10 * MIB))
        file, *others = sorted(self.home.root.glob("devnet/nodes/node-*/store/frags/*/*.frag"))
        (copy,) = (each for each in others if each.read_bytes() == file.read_bytes())
        file.unlink()
        copy.unlink()
        return file.parts[-5]


def verify_elsewhere(folder: Path, evidence: Path, host: str) -> None:
    """Verify the evidence with a wheel of this source in a new venv; dependencies come from the package index."""
    alone = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "DDS_", "VIRTUAL_ENV"))}
    run = partial(subprocess.run, env=alone | {"DDS_HOME": str(folder / "none")}, cwd=folder.parent, check=True)
    run([sys.executable, "-m", "venv", folder])
    run([folder / "bin/pip", "-q", "wheel", "--no-deps", "-w", folder, Path(__file__).resolve().parents[1]])
    run([folder / "bin/pip", "-q", "install", "--no-compile", *folder.glob("*.whl")])
    run([folder / "bin/dds", "verify-evidence", evidence, "--host", host])


def main(epoch_s: float) -> None:
    with tempfile.TemporaryDirectory(prefix="dds-bench-") as folder:
        story, evidence, elsewhere = Story(Path(folder), epoch_s), Path(folder) / "evidence", Path(folder) / "elsewhere"
        with guard(story.home.root):
            with patch("dds.devnet.parameters.devnet_params", lambda *given: replace(devnet_params(*given), seal_epochs=2)):
                story.devnet.up(Shape(nodes=6, asn=14, regions=3, operators=6, epoch_ms=int(epoch_s * 1000)))
            try:
                cheat = story.drop_a_tenth()
                story.archive()
                story.until(
                    f"{cheat}, which lacks a tenth, is slashed",
                    lambda: not story.dds("explain", cheat, "--evidence", evidence, check=False).returncode,
                )
                story.on_request()
                assert json.loads(story.dds("--json", "ledger", "verify").stdout)["holds"]
                host = story.home.client_config().ledger.partition("@")[0]
            finally:
                story.devnet.down(purge=True)
        print(
            f"the network is gone; another installation, without a home, reads {evidence.stat().st_size:,} bytes:", flush=True
        )
        verify_elsewhere(elsewhere, evidence, host)


if __name__ == "__main__":
    main(float(sys.argv[1]) if sys.argv[1:] else 10.0)
