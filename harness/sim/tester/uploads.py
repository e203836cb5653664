"""Users of the owner's `dds gateway run --uploads`: blobs with several owners, IPNS records, deletions and takeovers."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

from dds.client.session import ClientSession, open_client
from dds.client.uploads import store
from dds.gateway.blobs import Blobs
from dds.gateway.errors import Refusal
from dds.gateway.hosting import Hosted
from dds.gateway.interfaces import nothing_refused
from dds.primitives.errors import DDSError
from dds.primitives.hashing import sha256
from dds.primitives.ipns_names import ed25519_key, key_text
from dds.primitives.keys import SigningKey
from dds.protocol.terms import MONTH_MS
from dds.protocol.uploads import Owners, charged_bytes
from dds.wire.ipns import open_record, sign_record
from dds.wire.log import POST_BYTES_MAX
from harness.sim.tester.history import Violation
from harness.sim.tester.oracle import Register, Write, instant
from harness.sim.tester.users import LARGE_BYTES, SMALL_BYTES, User, Users
from harness.sim.tester.world import COMMAND_S_MAX, Host, Program

KEYS: Final = ("a" * 64, "b" * 64)
SIGNERS: Final = (SigningKey(b"a" * 32), SigningKey(b"b" * 32))
FOREVER_MS: Final = 1200 * MONTH_MS
NO_RECORDS: Final = "cannot reach its records"


@dataclass(frozen=True, slots=True)
class _Gateway:
    program: Program
    hosted: Hosted
    home: Host


class Uploads:
    """`is_renewed`: nothing in this run takes the money or the renewal budget away, so the promises have no end."""

    def __init__(self, users: Users, user: User) -> None:
        self._users, self._world, self._random, self._user = users, users.world, users.random, user
        self._promised, self.is_renewed = user.promises.uploads, False
        self._gateway: _Gateway | None = None
        self._starting = asyncio.Lock()
        self._hosted: dict[object, asyncio.Future[Hosted]] = {}  # by process
        self._sequence = 0
        supervise = Hosted.supervise

        async def announced(hosted: Hosted) -> NoReturn:
            self._hosted[asyncio.get_running_loop()].set_result(hosted)
            await supervise(hosted)

        setattr(Hosted, "supervise", announced)  # noqa: B010 - mypy refuses the assignment

    async def _start(self, home: Host) -> _Gateway | None:
        """Start a gateway that users use from now on. An earlier one must notice this by itself."""
        async with self._starting:
            lasts_ms = FOREVER_MS if self.is_renewed else MONTH_MS
            self._promised.until_ms = self._promised.until_ms or self._world.now_ms() + lasts_ms
            started = await self.run_gateway(home, "--uploads", "anyone")
            self._gateway = started or self._gateway
            return started

    async def run_gateway(self, home: Host, *options: str) -> _Gateway | None:
        program = self._world.launch(home, "gateway run", *options)
        hosted = self._hosted[program.process] = self._world.kernel.create_future()
        await asyncio.wait([hosted, program.exited], timeout=COMMAND_S_MAX, return_when=asyncio.FIRST_COMPLETED)
        if not hosted.done():
            program.process.end()
            self._world.history.note(f"  {program.process.name} fails: {self._world.answer_of(program).error}")
            return None
        return _Gateway(program, hosted.result(), home)

    async def stop(self) -> None:
        if self._gateway is not None:
            await self._gateway.program.stop()

    async def restart(self) -> None:
        """Restart in any home. The current gateway is killed or left running."""
        if self._gateway is not None and self._random.random() < 2 / 3:
            self._world.history.note(f"{self._gateway.program.process.name} gets a kill")
            self._gateway.program.process.end()
        await self._start(self._random.choice(self._user.homes))

    async def maintain(self) -> None:
        await self._request("checkpoint", lambda uploads: uploads.store.maintain())

    async def start_unread(self) -> None:
        """Change a row on a new gateway that has not read it."""
        await self.upload()
        await self.maintain()
        await self.restart()
        await self._random.choice((self.upload, self.delete, self.sweep))()

    async def _request(self, what: str, work: Callable[[store.Uploads], Awaitable[object]]) -> bool:
        async def handle(hosted: Hosted) -> None:
            assert hosted.keeper is not None
            await work(await hosted.keeper.writer())

        async with self._starting:
            gateway = self._gateway if self._gateway is not None and self._gateway.program.is_alive else None
        if (gateway := gateway or await self._start(self._random.choice(self._user.homes))) is None:
            return False
        operation, calm = f"gateway {what.split()[0]}", self._users.calm()
        self._world.history.counts[operation] += 1
        try:
            await gateway.program.call(handle(gateway.hosted))
        except DDSError as error:
            self._world.history.note(f"  gateway: {what} fails: {error.message}")
            has_expired = NO_RECORDS in error.message and not self._promised.is_promised(self._world.now_ms())
            self._users.request_failed(self._user, operation, error.message, None if has_expired else calm)
            return False
        self._world.history.note(f"  gateway: {what} ok")
        self._world.history.counts["acknowledged gateway requests"] += 1
        return True

    # -- writing ------------------------------------------------------------------------------------------------------------

    async def _write(self, what: str, work: Callable[[store.Uploads], Awaitable[object]], write: Write[bool]) -> bool:
        if is_done := await self._request(what, work):
            write.acknowledge()
        return is_done

    async def upload(self) -> None:
        """Upload a new blob, or one that a key has or had."""
        blobs, key = self._promised.blobs, self._random.choice(KEYS)
        if blobs and self._random.random() < 1 / 3:
            data = self._random.choice(list(blobs.values()))
        else:
            data = self._users.data(SMALL_BYTES * 2 + LARGE_BYTES)
        await self.upload_blob(key, data)

    async def upload_blob(self, key: str, data: bytes) -> None:
        self._promised.blobs[digest := sha256(data).hex()] = data

        async def upload(uploads: store.Uploads) -> None:
            await uploads.find(key, digest)
            with uploads.admit(key, len(data), digest), tempfile.TemporaryDirectory(dir=self._world.root) as directory:
                (path := Path(directory, "body")).write_bytes(data)
                await uploads.add(key, store.Received(digest, len(data), "a/b", path if len(data) > POST_BYTES_MAX else data))

        owns = self._promised.owners.setdefault((key, digest), Register(False))
        await self._write(f"upload of {digest[:8]} by {key[0]} ({len(data)} bytes)", upload, owns.begin(True))

    async def delete(self) -> None:
        if self._promised.owners:
            await self.delete_blob(*self._random.choice(list(self._promised.owners)))

    async def delete_blob(self, key: str, digest: str) -> bool:
        write = self._promised.owners[key, digest].begin(False)
        return await self._write(f"deletion of {digest[:8]} by {key[0]}", lambda uploads: uploads.delete(key, digest), write)

    async def publish(self) -> None:
        self._sequence += 1
        signer, sequence = self._random.choice(SIGNERS), self._sequence
        key, raw = (
            ed25519_key(signer.public),
            sign_record(signer, f"/ipfs/{sequence}", sequence, ends_ms=self._world.now_ms() + FOREVER_MS, ttl_s=1),
        )
        if await self._request(f"record {sequence}", lambda uploads: uploads.publish(key, open_record(key, raw))):
            self._promised.sequences[key_text(key)] = max(sequence, self._promised.sequences.get(key_text(key), 0))

    async def sweep(self) -> None:
        await self._request("sweep", lambda uploads: uploads.sweep())

    async def take_down(self, digest: str) -> bool:
        """Returns whether the gateway has applied it."""
        if (gateway := self._gateway) is None or not (await self._users.dds(gateway.home, "gateway refuse", digest)).ok:
            return False
        return await self._request("takedown", lambda uploads: asyncio.sleep(0)) and self._gateway is gateway

    async def sweep_fully(self) -> bool:
        """Returns whether the gateway reports no problem; as does `purge_fully`."""
        return await self._without_problems("sweep", lambda uploads: uploads.sweep())

    async def purge_fully(self) -> bool:
        return self._gateway is None or (
            await self.sweep_fully() and await self._without_problems("purge", store.Uploads.purge)
        )

    async def _without_problems(self, what: str, work: Callable[[store.Uploads], Awaitable[object]]) -> bool:
        problems = list[str]()

        async def run(uploads: store.Uploads) -> None:
            await work(uploads)
            problems.extend(uploads.problems)

        is_done = await self._request(what, run)
        for problem in problems:
            self._world.history.note(f"    {problem}")
        return is_done and not problems

    async def repair(self) -> None:
        """Run a repair. Nothing is missing, so it must not drop anything."""
        async with self._starting:
            if self._gateway is not None:
                await self._gateway.program.stop()
                is_valid = self._promised.is_promised(self._world.now_ms())
                await self._users.dds(self._random.choice(self._user.homes), "gateway repair", "--yes", is_valid=is_valid)

    async def block_stranger(self) -> None:
        """The gateway's own home passes a decision on, between the users' writes."""
        home = self._random.choice(self._user.homes)
        await self._users.dds(home, "gateway block", "c" * 64, "--delete")
        await self._users.dds(home, "gateway admit", "c" * 64)

    # -- reading ------------------------------------------------------------------------------------------------------------

    async def check(self, home: Host) -> str:
        """Read as a stranger's gateway does, and the owners in `home`. Returns why something could not be read, if so."""
        began, promised = instant(), self._promised
        due = {digest for (_, digest), owns in promised.owners.items() if all(owns.allowed())}
        if not (promised.is_promised(self._world.now_ms()) and (due or promised.sequences)):
            return ""
        self._world.connect(outsider := self._world.new_host(f"reader-{began}"))
        reader, operator = self._world.embed(outsider, outsider.name), self._world.embed(home, f"{home.name}: owners")
        try:
            await reader.call(self._read(outsider, sorted(due), dict(promised.sequences)))
            await operator.call(self._read_owners(home, began))
        except (DDSError, Refusal) as error:
            return f"the uploads cannot be read: {error.message}"
        finally:
            reader.process.end()
            operator.process.end()
        return ""

    async def _read(self, host: Host, digests: list[str], sequences: dict[str, int]) -> None:
        async with open_client(host.home) as client, aclosing(Blobs(client.network, client, nothing_refused)) as blobs:
            for digest in digests:
                answer = await blobs.answer(digest, "", {}, is_head=False)
                assert not isinstance(answer.body, bytes)
                if b"".join([piece async for piece in answer.body]) != self._promised.blobs[digest]:
                    raise Violation(f"the blob {digest[:8]} reads back with other bytes")
                self._world.history.counts["blobs read back"] += 1
            for name, sequence in sequences.items():
                await _check_name(client, name, sequence)
                self._world.history.counts["names read back"] += 1

    async def _read_owners(self, home: Host, began: float) -> None:
        async with open_client(home.home) as client, store.read_owners(client, or_without_ledger=True) as owners:
            self._check_owners(owners, began)

    def _check_owners(self, owners: Owners, began: float) -> None:
        for (key, digest), owns in self._promised.owners.items():
            if (has := owners.upload(key, digest) is not None) not in owns.allowed(began):
                raise Violation(f"{key[0]} {'still has' if has else 'has lost'} the blob {digest[:8]}")
        for key in KEYS:
            if owners.user(key).used_bytes != sum(charged_bytes(each.blob.size) for each in owners.listing(key, 1000)):
                raise Violation(f"the quota of {key[0]} does not match its blobs")


async def _check_name(client: ClientSession, name: str, sequence: int) -> None:
    record = await client.heads.names.record(name)
    if record is None or record.sequence < sequence:
        raise Refusal(404, f"a name has record {record and record.sequence}, and {sequence} was acknowledged")
