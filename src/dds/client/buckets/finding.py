"""Finds a store's log without fencing its writer, and tells a new store from one that cannot be found.

Source: docs/spec/buckets.md, "Starting".
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass

from dds.client.buckets.packs import BucketPacks, paying
from dds.client.objects.expiry import RECOVER
from dds.client.replicated.heads.holders import Poll
from dds.client.replicated.log.holders import SHORT_HINT, Holders
from dds.client.replicated.log.keys import LogKey
from dds.client.replicated.log.replay import Fetched, Logged, Salvage, read_chain, salvage_from
from dds.client.session import ClientSession
from dds.ledger.records import CHAIN, ROLLBACKS, is_recovery_open
from dds.placement.sizing import NODES_MIN
from dds.primitives.cid import cid_text
from dds.primitives.errors import (
    FormatError,
    InputError,
    LedgerRefused,
    NotEnoughNodes,
    NotFoundError,
    UnavailableError,
    UnsupportedVersion,
)
from dds.primitives.text import counted
from dds.protocol.buckets.continuity import Stretch, records_lost
from dds.protocol.log import marks_of, tail_of
from dds.protocol.lookup import Presence, after_poll
from dds.storage.client_state.bucket_progress import ProgressFile
from dds.wire.buckets import Commit, Progress, Root, commit_of, from_records, root_of
from dds.wire.log import Report


@dataclass(frozen=True, slots=True)
class Found:
    """The readable part of a log. `missing` describes each unreadable part."""

    stretch: Stretch
    commits: list[Commit]
    missing: list[str]
    silent: int = 0  # holders that did not answer; unless this is 0, what is missing may come back


class Finder:
    def __init__(self, client: ClientSession, key: LogKey, packs: BucketPacks) -> None:
        self._client, self._key, self._packs = client, key, packs
        self.progress = ProgressFile(client.home.buckets_dir, key.signer.public)
        self.reached, self._has_packs = Progress(), False
        self.distrusts = False  # a thief may have written the log, so an unknown format is only damage

    async def look(self, *, ask_ledger: bool = True, fetched: Fetched | None = None) -> Found | None:
        """Read the log. Returns None if it has no anchor. `fetched`: see `read_chain`.

        Raises:
            NotEnoughNodes, UnsupportedVersion. RemoteError: the ledger is unreachable.
        """
        # Read this first, because a server in this home may be writing.
        self.reached, self._has_packs = await asyncio.to_thread(self.progress.read), bool(await self._packs.notes())
        if ask_ledger:
            seen = await self._client.logs.read_what_is_left(self._key, fetched)
        else:
            seen = None if (holders := await self._claimants()) is None else (await read_chain(holders)).salvage
        return None if seen is None else self.examine(seen)

    async def glimpse(self) -> Found | None:
        """After `look` has failed: the newest state that any holder has, without the ledger or a quorum. Raises as `look`."""
        if (holders := await self._claimants()) is None or not (answers := await holders.survey(Report.LISTING, thorough=True)):
            return None
        return self.examine(await salvage_from(holders, answers))

    def examine(self, seen: Salvage) -> Found:
        """Compare the log with what the home knew at the last `look`."""
        root, missing = Root(), []
        try:
            root = root_of(self._key.signer.seed, seen.note)
        except FormatError as error:
            if isinstance(error, UnsupportedVersion) and not self.distrusts:
                raise
        if not root.store and (seen.note or seen.records or self.reached.store or self._has_packs):
            missing.append("the root of the index")
        commits, unreadable = read_commits(self._key.signer.seed, seen.records, distrusts=self.distrusts)
        stretch = Stretch(root, seen.start, seen.end)
        if seen.gaps:
            silent = f" (no answer from {counted(seen.silent, 'holder')})" if seen.silent else ""
            missing.append(f"{counted(sum(map(len, seen.gaps)), 'record')} of the log{silent}")
        if unreadable:
            missing.append(f"{counted(unreadable, 'commit')} of the log")
        if lost := records_lost(self.reached, stretch):
            missing.append(f"the last {counted(lost, 'record')} that this home wrote to the log")
        return Found(stretch, commits, missing, seen.silent)

    async def revive(self) -> bool:
        """Revive an expired log, after `look` has found none. Returns False if there is no such log.

        Raises:
            UnavailableError: nodes still hold it, but it cannot be revived now. RemoteError: the ledger is unreachable.
        """
        logs, problem = self._client.logs, "the payment for the buckets has ended, and they cannot be revived yet"
        if not await logs.has_lapsed(self._key):
            return False
        try:
            if await logs.revive(self._key, self._packs.options.term):
                return True
        except (InputError, LedgerRefused) as error:
            hint = "add tokens to the account soon ('dds wallet show' prints its ID): nodes keep the data for 60 days at most"
            raise UnavailableError(f"{problem}: {error.message}", hint=hint) from None
        if await self._is_still_held() and not await logs.was_removed(self._key):
            raise UnavailableError(f"{problem}: too few of their holders agree", hint="if that lasts, run 'dds s3 repair'")
        return False

    async def create(self) -> None:
        """Store the anchor of a new store, after `look` has found none.

        Raises:
            NotFoundError: a store exists, but its log was not found. NotEnoughNodes: one may exist.
            OutOfMoney. As `ClientSession.put`.
        """
        await self._client.refresh_catalog()  # another home may have listed it
        if await asyncio.to_thread(self._client.catalog.content, anchor := self._key.anchor.content) is not None:
            hint = (
                f"{RECOVER}; if its term ended over 60 days ago, 'dds s3 repair' saves what is left, "
                f"and 'dds rm --force {cid_text(anchor)}' starts with empty buckets"
            )
            raise NotFoundError("the log of the buckets, which the catalog lists, cannot be found", hint=hint)
        if await self._is_still_held():
            hint = f"in the home of the last server: {RECOVER}; otherwise run 'dds s3 repair'"
            raise NotFoundError("nodes hold the log of the buckets, but the ledger does not list it", hint=hint)
        await self._require_answers_after_rollback()
        self.reached, self._has_packs = Progress(), False
        await asyncio.to_thread(self.progress.write, self.reached)
        with paying():
            await self._client.logs.keep(self._key, self._packs.options, None)

    async def _require_answers_after_rollback(self) -> None:
        """A restored ledger proves no absence, so only the nodes can."""
        if (ledger := self._client.network.configured_ledger()) is None:
            return
        chain, until = await ledger.find_many([(CHAIN, b""), (ROLLBACKS, b"")])
        if not is_recovery_open(until, chain.epoch):
            return
        poll = Poll(self._client.network, self._key.anchor.segment, b"")
        await poll.search(lambda: poll.claimed is not None)
        if poll.claimed is None:
            options = self._packs.options
            width = min(NODES_MIN, options.k + options.m) if options.k and options.m else NODES_MIN
            if after_poll(len(poll.asked), poll.silent, width) is Presence.ABSENT:
                return
        elif (holders := await self._claimants()) is not None:
            answers = await holders.survey(Report.TAIL, thorough=True)
            if holders.has_quorum(answers) and not marks_of(answers.values()).truncation.value.note:
                return
        message = "the ledger was restored and may have forgotten the buckets, and nodes that may hold them do not answer"
        raise NotEnoughNodes(message, hint=SHORT_HINT)

    async def _is_still_held(self) -> bool:
        return self._client.network.configured_ledger() is not None and bool((await tip_of(self._client, self._key))[0])

    async def _claimants(self) -> Holders | None:
        return await _claimants(self._client, self._key)


async def _claimants(client: ClientSession, key: LogKey) -> Holders | None:
    holders = Holders(client.network, None, key.anchor.segment, key.signer.public, key.room_bytes)
    return holders if await holders.find() else None


async def tip_of(client: ClientSession, key: LogKey) -> tuple[bytes, int]:
    """The newest note and end that any holder shows, without the ledger or a quorum. Writers have signed both, so they prove
    that the log has got this far, but not that it ends there. Raises NotEnoughNodes if most nodes do not answer.
    """
    if (holders := await _claimants(client, key)) is None:
        return b"", 0
    replicas = (await holders.survey(Report.TAIL)).values()
    return marks_of(replicas).truncation.value.note, tail_of(replicas).end.position


def read_commits(secret: bytes, records: Iterable[Logged], *, distrusts: bool = False) -> tuple[list[Commit], int]:
    """Return the readable commits and the number of unreadable ones. Raises UnsupportedVersion for a newer format."""
    commits, unreadable = [], 0
    for sealed in from_records(each.data for each in records):
        try:
            commits.append(commit_of(secret, sealed))
        except FormatError as error:
            if isinstance(error, UnsupportedVersion) and not distrusts:
                raise
            unreadable += 1
    return commits, unreadable
