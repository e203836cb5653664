"""What several stories do and check on a host."""

from __future__ import annotations

import json
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from lab.namespace import LabError
from lab.network import Host


@dataclass(frozen=True, slots=True)
class Stored:
    content: str
    data: bytes


def expect(condition: object, what: str) -> None:
    if not condition:
        raise LabError(f"expected {what}")


def store(host: Host, *options: object, size_bytes: int = 300_000) -> Stored:
    """Put random bytes."""
    data = os.urandom(size_bytes)
    (host.directory / "file").write_bytes(data)
    return Stored(host.dds("put", "file", "--yes", *options), data)


def read_back(host: Host, *objects: Stored) -> None:
    copy = host.directory / "copy"
    for each in objects:
        host.dds("get", each.content, "-o", copy)
        expect(copy.read_bytes() == each.data, f"{host.name} to read the bytes of {each.content}")
        copy.unlink()


def health(host: Host) -> dict[str, Any]:
    """The health of the host's node; empty while it is not running."""
    return dict(json.loads(host.run("dds", "node", "status", "--json", check=False).stdout).get("health", {}))


def problems(host: Host) -> set[str]:
    return {problem["code"] for problem in health(host)["problems"]}


def doctor_failures(host: Host) -> dict[str, str]:
    checks = json.loads(host.run("dds", "doctor", "--json", check=False).stdout)["checks"]
    return {check["name"]: check["found"] for check in checks if check["grade"] == "fail"}


def faketime() -> dict[str, str]:
    """The variables that let libfaketime shift a host's clock."""
    if (library := next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)) is None:
        raise LabError("this story needs libfaketime; on Debian: apt-get install libfaketime")
    return {"LD_PRELOAD": str(library), "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
