"""Makes a damaged store writable again: rebuilds the index from the remaining data, and publishes it with one truncation.

Nothing changes before that truncation, and nothing is released here. Source: docs/spec/buckets.md, "Repair".
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, closing
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from dds.client.buckets.bodies import READS_AT_ONCE, Bodies
from dds.client.buckets.finding import Found
from dds.client.buckets.layers import described
from dds.client.buckets.packs import BucketPacks, Health, paying, writer_of
from dds.client.buckets.reader import Index
from dds.client.buckets.store import RANDOM_ID_BYTES, pack_pieces_max
from dds.client.buckets.terms import Terms
from dds.client.discovery.survival import segment_survival
from dds.client.objects.giving_up import object_presence, require_lost
from dds.client.replicated.expired import writing_off
from dds.client.replicated.log.keys import LogKey
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import NotFoundError, RemoteError, UnavailableError
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.continuity import Stretch
from dds.protocol.buckets.salvage import LostObject, reconcile, without_regressions
from dds.protocol.lookup import Presence, after_failure, at_least
from dds.protocol.store_logs import ROOM_BYTES
from dds.runtime.tasks import gather_all
from dds.storage.client_state.bucket_index import BucketIndex
from dds.storage.client_state.catalog import ContentNote
from dds.storage.client_state.term_records import unpack_needs
from dds.storage.homes.home import private_directory
from dds.wire.buckets import LABEL_ENDING, PACK, PIECE, Piece, Progress, Root, encode, seal
from dds.wire.catalog import SALT_BYTES, Changes

NO_LOG: Final = Found(Stretch(Root(), 0, 0), [], ["the log"])


@dataclass(frozen=True, slots=True)
class RepairReport:
    missing: list[str]  # a description of each unreadable part of the store
    lost_objects: list[LostObject]  # indexed, but their data is missing: a repair removes them
    lost_parts: int  # the same for the parts of unfinished uploads
    restored_buckets: list[str]  # private again, and without their settings
    found_layers: int  # in the catalog, but not named by the root
    corrected_rows: int  # of the index
    copied_bytes: int  # out of packs that are partly lost or no longer paid for
    objects: int  # remaining
    size_bytes: int
    is_repaired: bool = False
    checked_layers: int = 0  # of the index
    checked_commits: int = 0  # in the log
    checked_packs: int = 0  # their holders were asked; their data was not read

    @property
    def is_damaged(self) -> bool:
        return bool(self.missing or self.corrected_rows or self.copied_bytes)


async def repair_store(
    client: ClientSession,
    name: str = "default",
    options: PutOptions | None = None,
    *,
    confirm: Callable[[RepairReport], bool] = lambda report: True,
    room_bytes: int = ROOM_BYTES,
    amend: Callable[[Transaction], None] = lambda change: None,
    give_up_unreachable: bool = False,
) -> RepairReport:
    """Check the log, the index and every pack. If they are damaged and `confirm` agrees, give up the missing data.
    What `amend` changes is published together with the repair. Data that may still exist stops the repair, unless
    `give_up_unreachable`; data that its holders have, or pass audits for, always does.

    Raises:
        NotFoundError: there is no such store. OutOfMoney. UnavailableError, RemoteError: nodes or the ledger are unreachable,
        or a server has written meanwhile. Running it again is safe.
    """
    key = client.logs.key(name + LABEL_ENDING, room_bytes=room_bytes)
    await client.refresh_catalog()
    with closing(BucketIndex(private_directory(client.home.spool_dir))) as index:
        repair = _Repair(client, key, index, _WatchedPacks(client, name, options or PutOptions()), give_up_unreachable)
        report = await repair.examine()
        if not report.is_damaged or not confirm(report):
            return report
        await repair.publish(amend)
        return replace(report, is_repaired=True)


class _WatchedPacks(BucketPacks):
    """Remembers the failed reads, which `Layers` skips."""

    def __init__(self, client: ClientSession, name: str, options: PutOptions) -> None:
        super().__init__(client, name, options)
        self.unread: set[bytes] = set()

    async def read(self, content: bytes, start: int, stop: int | None) -> AsyncGenerator[bytes]:
        try:
            async with aclosing(super().read(content, start, stop)) as chunks:
                async for chunk in chunks:
                    yield chunk
        except UnavailableError, RemoteError:
            self.unread.add(content)
            raise


class _Repair:
    def __init__(
        self, client: ClientSession, key: LogKey, index: BucketIndex, packs: _WatchedPacks, give_up_unreachable: bool
    ) -> None:
        self._require_lost = partial(require_lost, give_up_unreachable=give_up_unreachable)
        self._client, self._key, self._index, self._packs = client, key, index, packs
        self._view = Index(client, key, index, packs)
        self._finder = self._view.finder
        self._layers = self._view.layers
        self._bodies = Bodies(key.signer.seed, index, packs, 0)
        self._found, self._has_anchor = NO_LOG, False
        self._missing: list[str] = []
        self._health: dict[bytes, Health] = {}  # by pack
        self._rescued: set[bytes] = set()  # pieces that can still be read from a lost pack

    # -- finding what is left ---------------------------------------------------------------------------------------------

    async def examine(self) -> RepairReport:
        notes = await self._find_log()
        found_layers = await self._rebuild_index(notes)
        for content in sorted(self._packs.unread):
            await self._require_pack_lost(content)
        await self._check_packs()
        fixes = reconcile(self._index, self._is_readable)
        self._index.apply(fixes.changes, {})
        totals, copied_bytes = self._view.totals(), sum(piece.size for _, piece in self._endangered())
        return RepairReport(
            missing=self._missing,
            lost_objects=fixes.lost_objects,
            lost_parts=fixes.lost_parts,
            restored_buckets=fixes.restored_buckets,
            found_layers=found_layers,
            corrected_rows=len(fixes.changes),
            copied_bytes=copied_bytes,
            objects=totals.objects,
            size_bytes=totals.size_bytes,
            checked_layers=len(self._found.stretch.root.layers) + found_layers,
            checked_commits=len(self._found.commits),
            checked_packs=len(self._health),
        )

    async def _find_log(self) -> list[ContentNote]:
        """Find the log and choose the next turn. Returns the store's packs in the catalog, oldest first."""
        finder, notes = self._finder, await self._packs.notes()
        if (found := await finder.look()) is not None:
            self._has_anchor = True
        elif (found := await finder.look(ask_ledger=False)) is not None:
            self._missing.append("the ledger's entry for the log")
        elif not notes and (await self._client.logs.look_up(self._key)).presence is Presence.ABSENT:
            raise NotFoundError("nothing is left of any buckets of this identity", hint="'dds s3 run' creates empty ones")
        self._found = found or NO_LOG
        self._missing += self._found.missing
        if self._found.missing:
            self._require_lost("a part of the log", await self._rest_of_log())
        root, reached = self._found.stretch.root, finder.reached
        store = root.store or reached.store or (writer_of(notes[0]).store if notes else os.urandom(RANDOM_ID_BYTES))
        notes = [note for note in notes if writer_of(note).store == store]
        writers = [root, Root(reached.store, reached.turn), *map(writer_of, notes)]
        turns = [each.turn for each in writers if each.store == store]
        self._packs.writer = Root(store, max(turns, default=0) + 1)
        return sorted(notes, key=lambda note: (writer_of(note).turn, note.put_ms))

    async def _rest_of_log(self) -> Presence:
        """Whether what the log lacks exists. One holder's copy would be enough."""
        if self._has_anchor and (seen := await self._client.logs.salvage(self._key)) is not None:
            if self._finder.examine(seen).missing != self._found.missing:
                raise _overtaken()
            if not seen.silent:
                return Presence.ABSENT
        left = await segment_survival(self._client.network, self._key.anchor.segment)
        if self._found is NO_LOG and left.presence is Presence.PRESENT:
            return Presence.PRESENT
        # With nobody unreachable, a holder has refused, or is still copying the log.
        return Presence.UNKNOWN if self._has_anchor and not left.silent else at_least(1, left.silent)

    async def _require_pack_lost(self, content: bytes) -> None:
        # A new home's catalog may lack the pack, and only its segments lead to the holders' audits.
        layer = next((each for each in self._found.stretch.root.layers if each.content == content), None)
        known = layer or self._view.pack(content)
        needs = None if known is None else unpack_needs(known.entry.needs or b"")
        presence = await object_presence(self._client.network, self._client.catalog, CID(content), needs)
        self._require_lost(f"the pack {cid_text(CID(content))}", presence)

    async def _rebuild_index(self, notes: Sequence[ContentNote]) -> int:
        """Rebuild the index, and return the number of layers used that the root does not name."""
        root, index = self._found.stretch.root, self._index
        self._missing += (unread := described(await self._view.load(self._found)))
        named = [layer.content for layer in root.layers]
        spare = await self._spare_layers(notes, named, are_readable=not unread) if self._missing else []
        top_ms = root.layers[-1].entry.put_ms if root.layers else 0
        older, newer = ([note.cid for note in spare if (note.put_ms > top_ms) == is_newer] for is_newer in (False, True))
        stored_ms: dict[bytes, int] = {note.cid: note.put_ms for note in notes}

        def newest(changes: Changes, *, is_commit: bool = True) -> Changes:
            return without_regressions(index, changes, stored_ms, is_commit=is_commit) if spare else changes

        with index.applying():
            if older:
                index.clear()
            for content in [*older, *named, *newer] if older else newer:
                await self._layers.read(content, lambda changes: index.apply(newest(changes, is_commit=False), {}))
        self._missing += self._view.replay(self._found.commits, newest)
        return len(spare)

    async def _spare_layers(
        self, notes: Sequence[ContentNote], named: Sequence[bytes], *, are_readable: bool
    ) -> list[ContentNote]:
        """Find the layers that a lost truncation named, and those that an unreadable layer replaced."""
        layers, packs = self._found.stretch.root.layers, self._view.packs()
        after_ms = layers[-1].entry.put_ms if layers and are_readable else 0
        notes = [note for note in notes if note.put_ms > after_ms and note.cid not in named]
        notes = [note for note in notes if note.cid not in packs or not packs[note.cid].live]
        found = []
        for at in range(0, len(notes), READS_AT_ONCE):
            some = notes[at : at + READS_AT_ONCE]
            verdicts = await gather_all([self._layers.is_layer(note.cid, note.size_bytes) for note in some])
            found += [note for note, is_layer in zip(some, verdicts, strict=True) if is_layer]
        return found

    async def _check_packs(self) -> None:
        contents = iter({piece.pack for _, piece in self._view.pieces() if piece.pack})

        async def check() -> None:
            for content in contents:
                try:
                    health, pack, problem = await self._packs.check(content)
                except UnavailableError as error:
                    health, pack, problem = Health.LOST, None, error.message
                self._health[content] = health
                if problem:
                    await self._require_pack_lost(content)
                    self._missing.append(f"the pack {cid_text(CID(content))} ({problem})")
                if pack is not None and self._view.pack(content) is None:
                    self._index.apply({PACK + content: encode(pack)}, {})

        await gather_all([check() for _ in range(READS_AT_ONCE)])
        pieces = (each for each in self._view.pieces() if each[1].block and self._health[each[1].pack] is Health.LOST)

        async def rescue() -> None:
            """A small piece needs few of its pack's holders, so it may survive a lost pack."""
            for piece_id, piece in pieces:
                try:
                    body = await self._packs.block(piece)
                except UnavailableError as error:
                    self._require_lost("a small object in a lost pack", after_failure(error))
                    continue
                rescued = Piece(piece.size, piece.uses, secret=piece.secret)
                self._index.apply({PIECE + piece_id: encode(rescued)}, {piece_id: body})
                self._rescued.add(piece_id)

        await gather_all([rescue() for _ in range(READS_AT_ONCE)])

    def _is_readable(self, piece_id: bytes, piece: Piece) -> bool:
        return self._health[piece.pack] is not Health.LOST if piece.pack else bool(self._index.body(piece_id))

    def _endangered(self) -> list[tuple[bytes, Piece]]:
        pieces = self._view.pieces()
        return [each for each in pieces if each[0] in self._rescued or self._health.get(each[1].pack) is Health.UNPAID]

    # -- storing it -------------------------------------------------------------------------------------------------------

    async def publish(self, amend: Callable[[Transaction], None]) -> None:
        """Store the repaired index. New packs are named after the next turn, so a running writer does not release them."""
        before = self._found.stretch.root
        logged = [(each, piece) for each, piece in self._view.pieces() if not piece.pack]
        unpaid = [(each, piece) for each, piece in self._endangered() if piece.pack]
        until_ms = await Terms(self._client, self._key, self._packs.options).log_end_ms()
        for pieces in [*logged, *unpaid], self._removed_from_log():
            async for change in self._bodies.move(pieces, pack_pieces_max(self._key.room_bytes), until_ms):
                self._change(change)
        self._change(amend)
        self._change(lambda change: change.retire_layers(before.layers))
        await self._replace_root(await self._layers.store_whole(until_ms))

    def _removed_from_log(self) -> list[tuple[bytes, Piece]]:
        """The removed pieces that only the log has. A restore needs them after the truncation."""
        removed = [each for each in self._index.logged_pieces(self._index.stamp) if self._view.piece(each) is None]
        return [(each, Piece(len(self._index.body(each)))) for each in removed if self._view.is_logged(each)]

    def _change(self, change: Callable[[Transaction], None]) -> None:
        change(transaction := Transaction(self._index, self._client.network.now_ms()))
        self._index.apply(transaction.changes, {})

    async def _replace_root(self, root: Root) -> None:
        logs, seen = self._client.logs, self._found.stretch
        if (now := await self._finder.look()) is None:
            with paying(), writing_off(self._key.anchor.segment):  # `examine` has read the log, or given it up
                await logs.keep(self._key, self._packs.options, None)
        elif not self._has_anchor or now.stretch != seen:
            raise _overtaken()
        opened = await logs.open(self._key)
        try:
            if self._has_anchor and seen.end and (opened.start, opened.end) != (seen.start, seen.end):
                raise _overtaken()
            await opened.truncate(opened.end, seal(self._key.signer.seed, os.urandom(SALT_BYTES), root))
        finally:
            await opened.close()
        await asyncio.to_thread(self._finder.progress.write, Progress(root.store, root.turn, opened.end))


def _overtaken() -> UnavailableError:
    return UnavailableError("the buckets have changed during the repair", hint="stop 'dds s3 run', and repair them again")
