"""The asyncio client. It shares the home, configuration, account and limits of the `dds` command.

    async with Client() as client:
        stored = await client.put("hello-folder")
        async with client.open(f"{stored.content}/index.html") as file:
            print(await file.read())

A `content` argument is a ContentID, CONTENTID/PATH (the path is exact), or a URL; to read, the address of a site, a domain
or an upload's SHA-256 may replace the ContentID (client/link_lookup.py). So may a name of this home's, if `at` selects its
version (names.py).
`Client` builds on connection.py, reading.py, storing.py and editing.py, and adds what keeps, removes and pays for content.
All are a thin layer over client/session.py; sync.py wraps them for programs without asyncio.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

from dds.api import names, patrons
from dds.api.arguments import checked_term
from dds.api.checking import checking
from dds.api.connection import silent
from dds.api.costs import read_consent
from dds.api.editing import Editing
from dds.api.names import span_of
from dds.api.results import (
    Audited,
    Compacted,
    Endowed,
    Erased,
    Moved,
    Renewed,
    Repaired,
    Sponsorship,
    audited_of,
    moment,
    moved_of,
    renewed_of,
    repaired_of,
)
from dds.api.undo import Removed, RemovedContent, Restored, removed_of, restored_of
from dds.client.name_uses import ONE_OBJECT, REMOVE, RESTORE
from dds.client.results import Progress
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.money import AMOUNT_MAX
from dds.primitives.text import valid_name
from dds.primitives.time_span import When
from dds.runtime.logs import TOLD
from dds.storage.client_state.selection import Selection


@checking
class Client(Editing):
    """A session with the network: `async with Client() as client`. Its methods may run concurrently."""

    # -- terms and removal -------------------------------------------------------------------------------------------------

    async def renew(self, *contents: str, term: str = "", max_cost: str | int | None = None) -> list[Renewed]:
        """Extend each object's paid term by `term` ("90d", "5y"; default 30 days). Content that others published is added to
        this home. `max_cost` limits the total, as in `put`. A failure of one object is reported in `Renewed.problem`.

        Raises:
            InputError: the network is unpaid, or the price is not accepted.
        """
        client, _ = self._opened()
        async with self._paying(max_cost, "renewing") as confirm:
            targets = [each for text in contents for each in await names.payable(client, text)]
            result = await patrons.renew(client, [*dict.fromkeys(targets)], checked_term(term), confirm)
        if result.shortens_others:
            logging.getLogger(TOLD).warning("%s", result.shortens_others)
        return [renewed_of(row) for row in result.contents]

    async def remove(
        self,
        *contents: str,
        force: bool = False,
        max_cost: str | int | None = None,
        erase: bool = False,
        name: str | None = None,
        at: When | None = None,
        all_versions: bool = False,
    ) -> Erased | Removed:
        """Take content offline, stop paying for it and remove it from this home's list. Local files are not touched.
        `restore` undoes that during the notice period, usually two weeks. Content that is also a version of a site or a
        user's upload stays stored for them, unless `force` is set. The result says if others keep it online. What it shared is
        repacked if that saves more than it costs, and costs at most `max_cost`. `erase` also purges it, even if it was removed
        earlier: usually an hour later, within unattended_limit. The result says by when its bytes leave the disks. Content that
        was put under several names loses all, or only `name`.
        An erasure also takes names, sites and links, and covers their removed versions. A history's name takes `at` for one
        version, or `all_versions`; only the erasure of a sole version needs neither.

        Raises:
            InputError: this home did not store it; or it is kept for a site, a bucket or an upload, and `force` is not set.
            UnavailableError: it is not offline or not purged yet. The daemon or a later client goes on with it.
        """
        from dds.client.own_names import Which
        from dds.client.removing import remove
        from dds.client.takedowns import Targets
        from dds.protocol.references import Role

        client, _ = self._opened()
        which = Which(names.span_of(client, at), all_versions)
        if erase or all_versions or at is not None:  # otherwise it takes only ContentIDs
            contents = tuple([await names.typed(client, each, REMOVE, at) for each in contents])
        try:
            found = await (Targets(client).to_erase(contents, which) if erase else names.removable(client, contents, which))
        except InputError:
            await Targets(client).refuse_paths(text for text in contents if not erase and "/" in text.rstrip("/"))
            raise
        async with self._paying(AMOUNT_MAX if max_cost is None else max_cost, "repacking") as confirm:
            plan = await remove(
                client,
                found.contents,
                how_to_force="pass force=True",
                force=list(Role) if force else (),
                confirm_repack=confirm,
                erase=erase,
                sites=found.sites,
                names=found.names if name is None else {each: {valid_name(name)} for each in found.contents},
                earlier=found.earlier,
                repeats=found.repeats,
            )
        if plan.erasure is not None and plan.erasure.problems:
            raise UnavailableError(
                f"the erasure is not finished: {'; '.join(plan.erasure.problems)}", hint="remove the cause, and try again"
            )
        if plan.erasure is not None:
            cost = 0 if plan.compaction is None else plan.compaction.cost
            return Erased(moment(plan.erasure.gone_by_ms), plan.erasure.staying, cost, moment(plan.erasure.purge_by_ms))
        readable = {cid_text(cid): why for cid, why in (plan.readable.readable if plan.readable else {}).items()}
        for content, why in readable.items():
            logging.getLogger(TOLD).warning("%s: %s", content, why)
        return Removed(readable)

    async def removed(
        self, name: str | None = None, *, pattern: str | None = None, limit: int | None = None
    ) -> list[RemovedContent]:
        """List what `restore` can bring back, the latest removal first. The arguments select as in `list`."""
        from dds.client.undo.removed import find_removed

        found = await find_removed(client := self._opened()[0])
        name = name and await names.typed(client, name, RESTORE)
        for note in found.notes:
            logging.getLogger(TOLD).warning("%s", note)
        return [*map(removed_of, found.select(Selection(name, pattern, limit)))]

    async def restore(
        self,
        *names: str,
        at: When | None = None,
        erased: bool = False,
        term: str = "",
        dry_run: bool = False,
        max_cost: str | int | None = None,
    ) -> Restored:
        """Undo the last removal of each name, site, ContentID or pattern. With `at` ("2 hours ago"), undo all their removals
        since, or the whole home's, and publish the sites' versions of that time. `erased` includes erased objects. Each gets
        its former date back, or else `term`. What fails is reported in `Restored.problems`; repeating the call is safe.
        A file or folder is not rolled back: `Restored.earlier_versions` names its version of that time.

        Raises:
            InputError: a name is unknown or erased, or the price is not accepted. NotFoundError: it is too late for a name.
        """
        from dds.client.undo.restoring import restore

        client, _ = self._opened()
        at_ms = span_of(client, at)
        async with self._paying(max_cost, "restoring") as confirm:
            done = await restore(
                client,
                names,
                at_ms=at_ms,
                erased=erased,
                term=checked_term(term),
                dry_run=dry_run,
                confirm=lambda plan: not plan.total or confirm(plan),
            )
        return restored_of(done)

    async def restore_bucket(
        self,
        path: str,
        *,
        at: When | None = None,
        public: bool = False,
        dry_run: bool = False,
        max_cost: str | int | None = None,
    ) -> Restored:
        """Bring back the deleted keys of `path` ("BUCKET" or "BUCKET/PREFIX"), or with `at` every key's version of that time.
        Newer keys stay. `public` also restores ACLs and policies. An S3 server on another machine stops.

        Raises:
            InputError: the bucket is unknown, this home's S3 server is running, or the price is not accepted.
        """
        from dds.client.buckets.restoring import planning, select

        client, _ = self._opened()
        async with planning(client, select(path, names.span_of(client, at), public=public)) as restore:
            done = restore.planned
            async with self._paying(max_cost, "restoring") as confirm:
                if not dry_run and (not done.cost or confirm(done)):
                    done = await restore.run()
        return Restored([], {}, done.cost, done.notes, done.problems, done.buckets)

    async def compact(
        self, *, purge: bool = False, max_cost: str | int | None = None, progress: Callable[[Progress], None] = silent
    ) -> Compacted:
        """Pack the append log, and repack segments where that saves rent. With `purge`, also repack every segment that holds
        removed data, so that nodes delete it. ContentIDs do not change. `max_cost` limits the repacking, as in `put`.

        Raises:
            InputError: the network is unpaid, or the price is not accepted.
            UnavailableError: the home is busy, or another home may rely on its segments. Repeating the call is safe.
        """
        client, _ = self._opened()
        async with self._paying(max_cost, "compacting") as confirm:
            done = await client.compact(purge=purge, confirm=confirm, progress=progress)
        return Compacted(
            done.segments_before,
            done.released,
            done.cost,
            done.saving,
            done.unpurged,
            done.notes,
            done.problems,
            done.packing_cost,
        )

    # -- paying for anybody's content -------------------------------------------------------------------------------------

    async def _content(self, text: str) -> CID:
        return await names.one_content(self._opened()[0], self._links, text)

    async def sponsor(
        self,
        content: str,
        amount: str | int,
        *,
        over: str = "",
        max_price: int | None = None,
        edges: Sequence[str] = (),
        edge_share: int = 50,
    ) -> Sponsorship:
        """Pay for everybody's reads of an object, up to `amount`: tokens as a string, or base units. A second call adds more.

        Args:
            over: the term in which the amount is released evenly; default "30d".
            max_price: base units per KiB; default: the network's usual price.
            edges: NodeIDs of edge caches, which share `edge_share` percent of the amount.

        Raises:
            InputError: the network is unpaid, or an argument is invalid. LedgerRefused: the account cannot pay.
        """
        return await patrons.sponsor(
            self._opened()[0], await self._content(content), amount, checked_term(over), max_price, edges, edge_share
        )

    async def sponsorship(self, content: str) -> Sponsorship:
        """Return the state of this account's sponsorship. Raises NotFoundError if there is none."""
        return await patrons.sponsorship(self._opened()[0], await self._content(content))

    async def stop_sponsoring(self, content: str) -> Sponsorship:
        """Stop paying for reads. Call it again from `refund_epoch` on to refund the rest; the state is then "closed"."""
        return await patrons.stop_sponsoring(self._opened()[0], await self._content(content))

    async def endow(self, content: str, amount: str | int) -> Endowed:
        """Give non-refundable money for the rent of an object or a site, and of its dependencies. Raises as `sponsor`."""
        client, _ = self._opened()
        return await patrons.endow(client, (await names.payable(client, content, ONE_OBJECT))[0], amount)

    # -- maintenance ------------------------------------------------------------------------------------------------------

    async def audit(
        self,
        content: str,
        *,
        read: bool = False,
        at: When | None = None,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = silent,
    ) -> Audited:
        """Ask every node that holds the content to prove that it has every byte. With `read`, download and verify all
        fragments instead. Missing or damaged data is reported in the result. `max_cost` is as in `get`.

        Raises:
            UnavailableError: the content cannot be found.
            RemoteError: the ledger is unreachable.
        """
        client, _ = self._opened()
        cid = await self._version(content, at)
        return audited_of(await client.audit(cid, read=read, progress=progress, consent=read_consent(max_cost)))

    async def repair(
        self, *contents: str, max_cost: str | int | None = None, progress: Callable[[Progress], None] = silent
    ) -> list[Repaired]:
        """Rebuild lost fragments on other nodes. Anyone may repair any content. Each result says what is still wrong.
        `max_cost` is as in `get`.

        Raises:
            RemoteError: the ledger is unreachable.
        """
        client, _ = self._opened()
        result = await client.repair(
            await names.all_contents(client, self._links, contents), progress, consent=read_consent(max_cost)
        )
        return [repaired_of(row) for row in result.contents]

    async def move(
        self,
        content: str,
        class_name: str,
        *,
        k: int | None = None,
        m: int | None = None,
        term: str = "",
        allow_degraded: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = silent,
    ) -> Moved:
        """Move content to the storage class "standard", "hot", "archive" or "custom" (with `k` and `m`). It keeps its
        ContentID and stays readable. `term`, `allow_degraded` and `max_cost` are as in `put`.

        Raises:
            InputError: this home did not store it, others also pay for it, or the price is not accepted.
            UnavailableError: nodes or the ledger failed. The content is intact; repeat the move to resume it.
        """
        client, _ = self._opened()
        term = checked_term(term)
        cid, *older = await names.all_contents(client, self._links, [content])
        if older:
            raise InputError(f"{content} has several versions", hint="move each one's `content` from client.versions(name)")
        reading = client.read_quoter([cid], read_consent(max_cost, is_open_ended=True), all_shares=True)
        async with self._paying(max_cost, "moving") as confirm, reading.paying():
            return moved_of(
                await client.move(
                    cid, class_name, k=k, m=m, term=term, allow_degraded=allow_degraded, confirm=confirm, progress=progress
                )
            )
