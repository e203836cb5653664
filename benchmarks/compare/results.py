"""A run's results, as stored in its JSON. Seconds and bytes are per operation."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

TITLES: Final = {
    "dds": "DDS",
    "dds-40": "DDS, 40 nodes",
    "minio": "MinIO",
    "minio-tls": "MinIO, TLS",
    "tahoe": "Tahoe-LAFS",
    "kubo": "Kubo",
}


class Failed(Exception):
    """An operation failed. That is a result, and the run continues."""


class Invalid(Exception):
    """The figures would be meaningless: the run ends."""


class Figures(msgspec.Struct, kw_only=True):
    count: int = 0  # operations that were measured together
    payload_bytes: int = 0  # when idle: the stored bytes
    wall_s: float = 0.0
    cpu_s: dict[str, float] = {}  # by role: client, nodes, ledger
    peak_bytes: dict[str, int] = {}  # by role
    wire_bytes: float = 0.0
    disk_bytes: float | None = None  # of puts by command
    rounds_cpu_s: list[float] = []  # of all processes in each round, if there were several
    problem: str = ""  # why there are no figures

    @property
    def all_cpu_s(self) -> float:
        return sum(self.cpu_s.values())

    @property
    def cores(self) -> float:
        return self.all_cpu_s / self.wall_s


def median_round(rounds: Sequence[Figures]) -> Figures:
    """The median by CPU time; for an even count, the slower of the middle two. If a round failed, that one."""
    if len(rounds) == 1 or any(one.problem for one in rounds):
        return next((one for one in rounds if one.problem), rounds[0])
    middle = sorted(rounds, key=lambda one: one.all_cpu_s)[len(rounds) // 2]
    return msgspec.structs.replace(middle, rounds_cpu_s=[one.all_cpu_s for one in rounds])


class Run(msgspec.Struct, kw_only=True):
    date: str
    hardware: str
    command: str
    seconds: float = 0.0
    sha256_s_per_byte: float = 0.0
    versions: dict[str, str] = {}
    figures: dict[str, dict[str, Figures]] = {}  # by workload, such as "put 100MB", then by system

    def of(self, work: str, system: str) -> Figures | None:
        """None if it was not measured, or failed."""
        found = self.figures.get(work, {}).get(system)
        return None if found is None or found.problem else found

    def times_sha256(self, figures: Figures) -> float:
        return figures.all_cpu_s / (figures.payload_bytes * self.sha256_s_per_byte)
