"""`make lowest`: the installed wheel stores and reads on a small paid network, with the oldest libraries that it allows.

Not collected by pytest: it runs in an environment of its own, without the source tree on its path.
"""

import json
import pickle
import random
import subprocess
import sys
import tempfile
import urllib.request
from importlib import metadata
from pathlib import Path

import fsspec

from dds import SyncClient
from dds.devnet.guard import guard
from dds.primitives import lanes

SMALL_CLASS = ("--class", "custom", "-k", "2", "-m", "1", "--yes")
DATA = random.Random(1).randbytes(1_500_000) + b"compressible " * 100_000


def check_wheel() -> None:
    tags = [line for line in (metadata.distribution("echonet-dds").read_text("WHEEL") or "").splitlines() if "Tag:" in line]
    assert len(tags) == 1 and "cp311-abi3-" in tags[0], tags
    assert Path(lanes.__file__).is_relative_to(sys.prefix)


def put_and_get(directory: Path) -> None:
    home, source = directory / "home", directory / "source"
    program = [str(Path(sys.executable).with_name("dds")), "--home", str(home)]

    def dds(*arguments: object) -> str:
        return subprocess.run([*program, *map(str, arguments)], stdout=subprocess.PIPE, text=True, check=True).stdout

    source.write_bytes(DATA)
    with guard(home):
        dds("devnet", "up", "--nodes", 3, "--ledger", "nats")
        content = json.loads(dds("--json", "put", *SMALL_CLASS, "--chunker", "fastcdc", source))["content"]
        dds("get", content, "-o", directory / "copy")
        assert (directory / "copy").read_bytes() == DATA
        with SyncClient(home) as client:
            private = client.put(b"a secret", private=True, class_name="custom", k=2, m=1, max_cost="1")
            assert client.read(client.link(private.content)) == b"a secret"
        with fsspec.open(f"dds://{content}", home=str(home)) as file:
            assert pickle.loads(pickle.dumps(file)).read() == DATA
        with subprocess.Popen([*program, "--json", "gateway", "run", "--port", "0"], stdout=subprocess.PIPE) as gateway:
            try:
                url = f"http://127.0.0.1:{json.loads(gateway.stdout.readline())['port']}"
                with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{url}/ipfs/{content}") as answer:
                    assert answer.read() == DATA
            finally:
                gateway.terminate()


if __name__ == "__main__":
    check_wheel()
    with tempfile.TemporaryDirectory(prefix="dds-") as name:
        put_and_get(Path(name))
    print("put and get work at the lowest declared versions")
