"""Modes and dates give Kubo's ContentIDs. To record them: `python -m tests.vectors.test_metadata_vectors PATH_OF_IPFS`."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from random import Random

import pytest

from dds.primitives.cid import cid_text
from dds.primitives.units import MIB
from dds.storage.trees.source import build_dag, measure_dag
from dds.storage.trees.source_types import SourceOptions

VECTORS = Path(__file__).with_name("unixfs_metadata.json")
FLAGS = ("--preserve-mode", "--preserve-mtime", "--preserve-mode --preserve-mtime")
DATE_NS = 1_600_000_000_123_456_789
FILES = {  # size, mode and date
    "empty": (0, 0o600, DATE_NS),
    "set-id": (200, 0o6755, 1_500_000_000 * 10**9),
    "of 1970": (3, 0o644, 0),
    "of 1969": (3, 0o444, -1_500_000_000),
    "one chunk": (MIB, 0o640, DATE_NS),
    "two chunks": (MIB + 1, 0o755, DATE_NS),
}
CASES = (*(f"tree/{name}" for name in FILES), "tree/sticky", "tree", "large", "sharded", "basic without metadata")


def stamp(path, mode, mtime_ns=DATE_NS):
    path.chmod(mode)
    os.utime(path, ns=(mtime_ns, mtime_ns))


def make_tree(tree):
    (tree / "sticky").mkdir(parents=True)
    stamp(tree / "sticky", 0o1777)
    for name, (size, mode, mtime_ns) in FILES.items():
        (tree / name).write_bytes(Random(size).randbytes(size))
        stamp(tree / name, mode, mtime_ns)
    (tree / "link").symlink_to("empty")
    os.utime(tree / "link", ns=(DATE_NS, DATE_NS + 1), follow_symlinks=False)
    stamp(tree, 0o750)
    return tree


def make_cases(root):
    make_tree(root / "tree")
    (root / "large").write_bytes(bytes(32 * MIB + 5))
    stamp(root / "large", 0o644)
    for name, lengths in ("sharded", [210] * 1100), ("basic without metadata", [210] * 1023 + [206]):  # 262,144 bytes
        (root / name).mkdir()
        for number, length in enumerate(lengths):
            (file := root / name / f"{number:0{length}}").touch()
            stamp(file, 0o644)
        stamp(root / name, 0o755)
    return root


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    return make_cases(tmp_path_factory.mktemp("cases"))


@pytest.mark.parametrize("flags", FLAGS)
@pytest.mark.parametrize("case", CASES)
def test_the_content_id_is_that_of_kubo_and_the_measured_size_is_exact(root, case, flags):
    options = SourceOptions(preserve_mode="mode" in flags, preserve_mtime="mtime" in flags)
    built = build_dag(root / case, options, lambda block, position: None).root
    assert cid_text(built.cid) == json.loads(VECTORS.read_text())[flags][case]
    assert measure_dag(root / case, options).root.tsize == built.tsize


def record(ipfs, root):
    def run(*words):
        env = os.environ | {"IPFS_PATH": str(root / "repository"), "IPFS_TELEMETRY": "off"}
        return subprocess.check_output([ipfs, "--offline", *words], env=env, text=True).strip()

    run("init", "--empty-repo", "--profile", "test,unixfs-v1-2025")
    add = "add", "-rQ", "--raw-leaves=false"
    found = {flags: {case: run(*add, *flags.split(), root / case) for case in CASES} for flags in FLAGS}
    VECTORS.write_text(json.dumps(found, indent=1) + "\n")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        record(sys.argv[1], make_cases(Path(scratch)))
