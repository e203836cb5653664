"""Looks for the files that backups have promised, as their owner would on a new machine. Any version may have them."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path

from harness.sim.tester.oracle import Object
from harness.sim.tester.users import Users
from harness.sim.tester.world import Host


class FileSearch:
    def __init__(self, users: Users, home: Host, runs: Sequence[Object]) -> None:
        self._users = users
        self._world = users.world
        self._home = home
        self._missing = {run: dict(run.files) for run in runs}
        self._error = ""

    async def problem(self) -> str:
        """Get everything, and then earlier versions for as long as files are missing."""
        await self._get("--all")
        for label in await self._histories() if self._missing else ():
            answer = await self._world.dds(self._home, "versions", label)
            versions = [row for result in answer.results for row in result["versions"]]
            likely = {run.content for run in self._missing}
            for row in sorted(versions, key=lambda row: row["content"] not in likely):
                if self._missing:
                    await self._get(label, "--at", row["time"])
        lost = (
            f"no version has {', '.join(files)} of {run.backup}, which is {run.reason}{self._error}"
            for run, files in reversed(self._missing.items())
        )
        return next(lost, "")

    async def _histories(self) -> list[str]:
        """Those that seem to have a missing file come first."""
        answer = await self._world.dds(self._home, "list", "--no-health")
        likely = {run.content for run in self._missing}
        histories = [each for result in answer.results for each in result["histories"]]
        histories.sort(key=lambda each: likely.isdisjoint(row["content"] for row in each["versions"]))
        return [each["label"] for each in histories]

    async def _get(self, *words: object) -> None:
        out = self._users.write({}, "found")
        answer = await self._world.dds(self._home, "get", *words, "--out", out, "--yes")
        if not answer.ok:
            self._error = f"; a get has failed: {answer.error or answer.status}"
        found = [each for each in out.rglob("*") if each.is_file()]
        for run, files in [*self._missing.items()]:
            for name in [name for name, data in files.items() if _has(found, name, data)]:
                del files[name]
                self._world.history.counts["files of backups read back"] += 1
            if not files:
                del self._missing[run]
        shutil.rmtree(out, ignore_errors=True)


def _has(found: Sequence[Path], name: str, data: bytes) -> bool:
    return any(each.as_posix().endswith(f"/{name}") and each.read_bytes() == data for each in found)
