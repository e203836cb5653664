"""Retention keeps what the real `restic forget --dry-run` keeps, for generated dates and options.

`restic backup --time` takes most of a second, so only a few snapshots come from it. The others are copies with another time,
host and path, encrypted with the repository's key.
"""

import base64
import hashlib
import json
import os
import re
import shutil
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from zoneinfo import ZoneInfo

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from dds.primitives.cid import cid_of
from dds.protocol.histories import DEFAULT_RETENTION, Machine, Version, histories_of
from dds.protocol.retention import COUNTS, DURATIONS, parse_policy, policy_text, thinned
from dds.wire.histories import Retention, Run, VersionNote
from tests.support.pages import REPOSITORY

RESTIC_MIN = (0, 18)  # older ones do not keep the oldest snapshot
ZONES = ["UTC", "Europe/Berlin", "America/Los_Angeles", "Asia/Kathmandu", "Australia/Lord_Howe", "Pacific/Kiritimati"]
# The ends of months and of ISO years, a leap day, and the changes of daylight saving time.
ENDS = ["2021-01-04", "2020-03-01", "2021-03-31", "2020-12-31", "2021-10-31", "2021-11-07", "2021-03-28", "2020-02-29"]
STEPS_S = [600, 3_600, 5 * 3_600, 86_400, 3 * 86_400, 20 * 86_400]
NOW_MS = 1_700_000_000_000


def run_at(time: datetime) -> Run:
    return Run(round(time.timestamp() * 1000), int(time.utcoffset().total_seconds()))


@pytest.fixture
def program() -> str:
    for each in filter(None, (shutil.which(REPOSITORY / ".tools/restic/bin/restic"), shutil.which("restic"))):
        said = subprocess.run([each, "version"], check=True, capture_output=True, text=True).stdout
        if tuple(map(int, re.findall(r"\d+", said)[:2])) >= RESTIC_MIN:
            return str(each)
    pytest.skip("restic 0.18 or newer is not installed: run `make restic`")


class Repository:
    def __init__(self, root: Path, program: str) -> None:
        self.program = program
        self.root = root / "repository"
        self.restic("init")
        (root / "file").write_text("data")
        self.restic("backup", "--host", "real", "--time", "2020-02-29 23:59:59", root / "file")
        (self.real,) = json.loads(self.restic("snapshots", "--json"))
        self.key = json.loads(self.restic("cat", "masterkey"))

    def restic(self, *words: object) -> str:
        variables = {"PATH": os.environ["PATH"], "RESTIC_PASSWORD": "password", "TZ": "UTC"}
        command = [self.program, "--no-cache", "--repo", self.root, *words]
        return subprocess.run([*map(str, command)], env=variables, check=True, capture_output=True, text=True).stdout

    def add(self, host: str, path: str, time: datetime) -> None:
        """In the format of restic's design document: AES-256-CTR, then Poly1305-AES."""
        plain = json.dumps({"time": time.isoformat(), "hostname": host, "tree": self.real["tree"], "paths": [path]}).encode()
        secret, k, r = map(base64.b64decode, (self.key["encrypt"], self.key["mac"]["k"], self.key["mac"]["r"]))
        nonce = os.urandom(16)
        body = Cipher(algorithms.AES(secret), modes.CTR(nonce)).encryptor().update(plain)
        pad = Cipher(algorithms.AES(k), modes.CTR(nonce)).encryptor().update(bytes(16))
        sealed = nonce + body + Poly1305.generate_tag(r + pad, body)
        (self.root / "snapshots" / hashlib.sha256(sealed).hexdigest()).write_bytes(sealed)


def times(random: Random) -> list[datetime]:
    zones = [*map(ZoneInfo, random.sample(ZONES, random.choice([1, 1, 2])))]  # two: a traveller
    steps_s, is_regular = random.sample(STEPS_S, 2), random.random() < 0.5  # regular runs fall exactly on a duration's end
    time, found = datetime.fromisoformat(random.choice(ENDS)).replace(tzinfo=UTC) + timedelta(hours=random.randrange(24)), []
    for _ in range(random.randrange(1, 90)):
        found.append(time.astimezone(random.choice(zones)))
        time -= timedelta(seconds=random.choice(steps_s) if is_regular else random.randrange(1, 2 * random.choice(steps_s)))
    return found


def policies(random: Random, count: int) -> list[dict[str, int | str]]:
    def value(name: str) -> int | str:
        return random.choice([1, 2, 3, 7, 12]) if name in COUNTS else random.choice(["1m", "1y", "3d", "5h", "1m2d3h", "1y1m"])

    names = [[name] for name in random.sample(COUNTS + DURATIONS, min(12, count // 2))]
    names += [random.sample(COUNTS + DURATIONS, random.randrange(2, 7)) for _ in range(count - len(names))]
    return [{name: value(name) for name in each} for each in names]


def staying(groups: dict[tuple[str, str], list[datetime]], policy: Retention) -> dict[tuple[str, str], list[Run]]:
    """All groups are sources of one history, in which every run has found a change."""
    versions = []
    for (host, path), each in groups.items():
        source = Machine(host.encode().ljust(8), host, b"home").source(path.encode(), path.encode(), "folder")
        for run in (run_at(time)._replace(source=source.id) for time in each):
            note = VersionNote(b"history", "folder", run.at_ms, (run,), retention=policy, is_retained=True, sources=(source,))
            versions.append(Version(cid_of(repr(run).encode()), note))
    (history,) = histories_of(versions)
    going = {each.content for each in thinned(history, policy, NOW_MS).going}
    return {
        (source.machine, source.path.decode()): [Run(*note.runs[0][:2]) for cid, note in own.versions if cid not in going]
        for source, own in history.by_source.items()
    }


@pytest.mark.parametrize("count", [6, pytest.param(100, marks=pytest.mark.full)])
def test_retention_keeps_what_restic_keeps(tmp_path: Path, program: str, count: int) -> None:
    random, repository = Random(count), Repository(tmp_path, program)
    groups = {(f"host-{number % 10}", f"/{number // 10}/folder"): times(random) for number in range(40)}
    for (host, path), each in groups.items():
        for time in each:
            repository.add(host, path, time)
    groups["real", *repository.real["paths"]] = [datetime.fromisoformat(repository.real["time"])]
    every_rule = [dict.fromkeys(COUNTS, 3), {name: f"{3**power}d" for power, name in enumerate(DURATIONS)}]
    oldest = [{"yearly": "unlimited"}, {"within_yearly": "9y"}]
    for policy in (DEFAULT_RETENTION, *map(parse_policy, every_rule + oldest + policies(random, count))):
        said = json.loads(repository.restic("forget", "--dry-run", "--no-lock", "--json", *policy_text(policy).split()))
        theirs = {
            (each["host"], *each["paths"]): [run_at(datetime.fromisoformat(one["time"])) for one in each["keep"]]
            for each in said
        }
        assert staying(groups, policy) == theirs, policy
