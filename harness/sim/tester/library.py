"""Does through the Python `Client` what a command would do, and answers in its JSON, so that one oracle judges both."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from dds.api.client import Client
from dds.api.editing import EditSource, Linked
from dds.api.incoming import Source
from dds.api.results import Erased, Stored
from dds.apps.cli.common import exits
from dds.primitives.errors import DDSError
from harness.sim.tester.oracle import OWN_NAMES
from harness.sim.tester.world import Host, Program, World

ANY_COST: Final = "100"  # tokens; for calls that have no quote of their own
FLAGS: Final[dict[str, dict[str, bool]]] = {
    "--yes": {},
    "--append-log": {"segment": False},
    "--allow-empty": {"allow_empty": True},
    **{f"--{name}": {name: True} for name in ("private", "sealed", "purge", "erase")},
}
VALUES: Final = ("--term", "--dedup", "--chunker", "--name", "--keep")


class Library:
    def __init__(self, world: World) -> None:
        self._world = world
        self.on_quote: Callable[[int], None] = lambda cost: None

    def start(self, home: Host, command: str, words: Sequence[object]) -> Program | None:
        """Returns None if Python has no such call."""
        calls: dict[str, Callable[..., Awaitable[object]]] = {
            "put": self._put, "publish": _publish, "renew": _renew, "rm": _remove, "compact": _compact,
        }  # fmt: skip
        if command == "edit" and "--max-price" not in words:
            return self.edit_together(home, [words])
        if command not in calls or (parsed := _parse(words)) is None:
            return None
        if command == "rm" and any(str(each).startswith(OWN_NAMES) for each in words):
            return None

        async def work(client: Client) -> None:
            print(json.dumps(await calls[command](client, *parsed[0], **parsed[1])))

        return self._begin(home, command, words, work)

    def edit_together(self, home: Host, edits: Sequence[Sequence[object]]) -> Program:
        """Each edit prints its result as soon as it has one, with its position in `at`. It fails as the first that fails."""

        async def one(client: Client, at: int) -> None:
            print(json.dumps({"at": at, **await _edit(client, *map(str, edits[at]))}))

        async def work(client: Client) -> None:
            for error in await asyncio.gather(*(one(client, at) for at in range(len(edits))), return_exceptions=True):
                if error is not None:
                    raise error

        return self._begin(home, "edit", [word for each in edits for word in each], work)

    def _begin(self, home: Host, command: str, words: Sequence[object], work: Callable[[Client], Awaitable[None]]) -> Program:
        async def call() -> None:
            async with Client(home.home.root) as client:
                await work(client)

        def main(ready: Callable[[], None]) -> int:
            try:
                with asyncio.Runner() as runner:
                    runner.run(call())
            except DDSError as error:
                return exits.tell_error(error, as_json=True)
            return exits.OK

        return self._world.begin(home, f"Client {command}", words, main)

    async def _put(self, client: Client, path: Path, **options: Any) -> object:
        source = path.read_bytes() if path.is_file() else path
        quoted = {name: value for name, value in options.items() if name != "allow_empty"}
        self.on_quote(cost := (await client.quote(source, **quoted)).cost)
        return _stored(await client.put(source, name=path.name if path.is_file() else "", max_cost=cost, **options))


def _parse(words: Sequence[object]) -> tuple[list[object], dict[str, object]] | None:
    arguments, options, rest = list[object](), dict[str, object](), iter(words)
    for word in rest:
        if word in FLAGS:
            options |= FLAGS[str(word)]
        elif word in VALUES:
            options[str(word).removeprefix("--")] = next(rest)
        elif arguments or str(word).startswith("-"):
            return None
        else:
            arguments.append(word)
    return arguments, options


async def _publish(client: Client, path: Path, **options: Any) -> object:
    done = await client.publish(_in_memory(path), max_cost=ANY_COST, **options)
    return {"address": done.address, "content": done.stored.content, "stored": _stored(done.stored)}


def _in_memory(path: Path) -> Source:
    """The same site as bytes or as a dict of files, if those can express it."""
    if path.is_file():
        return path.read_bytes()
    entries = sorted(path.rglob("*"))
    if not entries or any(
        each.is_symlink() or each.name[0] == "." or (each.is_dir() and not any(each.iterdir())) for each in entries
    ):
        return path
    return {each.relative_to(path).as_posix(): each.read_bytes() for each in entries if each.is_file()}


async def _edit(client: Client, name: str, *words: str) -> dict[str, object]:
    """Files of even size are given as bytes."""
    put, remove, options = dict[str, EditSource](), list[str](), dict[str, Any]()
    for option, value in pairwise(words):
        path, _, source = value.partition("=")
        if option == "--put":
            file = Path(source)
            put[path] = file.read_bytes() if file.is_file() and file.stat().st_size % 2 == 0 else file
        elif option == "--link":
            put[path] = Linked(source)
        elif option == "--remove":
            remove.append(value)
        elif option in ("--term", "--expected"):
            options[option.removeprefix("--")] = value
    private = "--private" in words or (False if "--public" in words else None)
    done = await client.edit(
        name, put=put, remove=remove, erase="--erase" in words, private=private, max_cost=ANY_COST, **options
    )
    return {"content": done.content, "link": done.link, "address": done.address, "erasure": _erased(done.erased)}


async def _renew(client: Client, content: str, term: str) -> object:
    rows = await client.renew(content, term=term, max_cost=ANY_COST)
    return {"contents": [{"content": row.content, "after_ms": _ms(row.paid_until), "problem": row.problem} for row in rows]}


async def _remove(client: Client, content: str, *, erase: bool = False) -> object:
    return _erased(await client.remove(content, erase=erase))


def _erased(erased: object) -> object:
    return {"gone_by_ms": _ms(erased.gone_by), "purge_by_ms": _ms(erased.purge_by)} if isinstance(erased, Erased) else None


async def _compact(client: Client, *, purge: bool = False) -> None:
    await client.compact(purge=purge, max_cost=ANY_COST)


def _stored(done: Stored) -> object:
    return {"content": done.content, "link": done.link, "losses_survived": None, "payment": {"until_ms": _ms(done.paid_until)}}


def _ms(date: datetime | None) -> int | None:
    return None if date is None else round(date.timestamp() * 1000)
