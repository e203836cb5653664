"""Four processes on two homes of one working key edit their authors' sites, while a node and one of them are killed."""

import asyncio
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from dds import Client
from tests.e2e import blog_worker
from tests.e2e.blog_worker import WORKERS, author_of, files_of, read_journal
from tests.e2e.devnet_cli import Program, running_devnet
from tests.e2e.test_way_out import written
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

LOOK_S = 0.1


class Workers:
    def __init__(self, directory: Path, homes: list[Path], edits: int, cleanup: ExitStack) -> None:
        self.homes, self.edits, self.cleanup = homes, edits, cleanup
        self.node_dies = directory / "node-dies"
        self.journals = [directory / f"journal-{worker}" for worker in range(WORKERS)]
        self.processes = [self.start(worker) for worker in range(WORKERS)]

    def start(self, worker: int) -> subprocess.Popen[bytes]:
        self.journals[worker].touch()
        arguments = self.homes[worker % 2], self.journals[worker], self.node_dies, worker, self.edits
        process = self.cleanup.enter_context(subprocess.Popen([sys.executable, blog_worker.__file__, *map(str, arguments)]))
        self.cleanup.callback(process.kill)
        return process

    def kill_and_restart(self, worker: int) -> None:
        self.processes[worker].kill()
        assert self.processes[worker].wait() == -signal.SIGKILL
        self.processes[worker] = self.start(worker)

    def acknowledged(self) -> dict[int, str]:
        """The address that each edit has returned."""
        assert {each.poll() for each in self.processes} <= {None, 0}, "a worker has failed"
        return {row["number"]: row["address"] for journal in self.journals for row in read_journal(journal)}


async def follow(client: Client, address: str, seen: dict[str, bytes]) -> None:
    async for update in client.watch(address):
        assert {each.change for each in update.changes} <= {"added"}, "no post leaves or changes"
        assert not update.is_full or seen.keys() <= {each.path for each in update.changes}
        for change in update.changes:
            seen[change.path] = await client.read(f"{update.content}/{change.path}")


async def edit_and_follow(network: Program, workers: Workers, reader: Path) -> dict[str, dict[str, bytes]]:
    """Returns what the follower has seen, by address."""
    seen, following = {}, []

    async def until(holds) -> None:
        """It fails if nothing new is acknowledged for too long."""
        count = 0
        async with asyncio.timeout(HANG_S) as patience:
            while True:
                done = workers.acknowledged()
                for address in set(done.values()) - seen.keys():
                    following.append(group.create_task(follow(client, address, seen.setdefault(address, {}))))
                if holds(done):
                    return
                if count < (count := len(done)):
                    patience.reschedule(asyncio.get_running_loop().time() + HANG_S)
                await asyncio.sleep(LOOK_S)

    async with Client(reader) as client, asyncio.TaskGroup() as group:
        await until(lambda done: len(done) >= workers.edits // 4)
        workers.node_dies.touch()
        await asyncio.to_thread(network.run, "devnet", "kill", "node-03")
        await until(lambda done: len(done) >= workers.edits // 2)
        workers.kill_and_restart(min(range(WORKERS), key=lambda worker: len(read_journal(workers.journals[worker]))))
        await until(lambda done: all(each.returncode == 0 for each in workers.processes))
        await until(lambda done: all(files_of(number).keys() <= seen[address].keys() for number, address in done.items()))
        for task in following:
            task.cancel()
    return seen


@pytest.mark.parametrize("edits", [100, pytest.param(1000, marks=pytest.mark.full)])
async def test_no_acknowledged_edit_is_lost_and_a_follower_and_a_new_machine_get_each(tmp_path: Path, edits: int) -> None:
    second, reader, new = (Program(tmp_path / name) for name in ("second", "reader", "new"))
    backup, words = tmp_path / "keys.age", ("--passphrase-file", tmp_path / "words")
    words[1].write_text("correct horse battery")
    wanted = {}
    for number in range(edits):
        wanted.setdefault(author_of(number, edits), {}).update(files_of(number))

    with running_devnet(tmp_path / "first", "--nodes", "7") as first, ExitStack() as cleanup:
        first.run("key", "backup", backup, *words)
        first.run("key", "protect", "--backup", backup, *words, "--yes")
        second.run("key", "restore", backup, *words)
        reader.home.mkdir(mode=0o700)
        shutil.copy(first.home / "config.toml", reader.home)

        workers = Workers(tmp_path, [first.home, second.home], edits, cleanup)
        seen = await edit_and_follow(first, workers, reader.home)
        done = workers.acknowledged()
        assert done.keys() == {*range(edits)} and len(seen) == len(wanted)
        assert all(seen[address] == wanted[author_of(number, edits)] for number, address in done.items())

        new.run("get", "--all", tmp_path / "all", "--backup", backup, *words, "--yes")
        live = (tmp_path / "all/sites").glob("*/[0-9]*")  # the others are attempts that the killed worker has left
        assert {each.parent.name: written(each) for each in live} == wanted
        uploads = {f"upload-{number}": data for number in range(edits) for data in [*files_of(number).values()][1:]}
        assert written(tmp_path / "all/objects") == uploads
