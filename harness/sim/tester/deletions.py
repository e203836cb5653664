"""Checks each share that a node deletes against the host's ledger and the users' promises.

Parity hides a wrong deletion from readers, and a repair hides it for good. The node's own reasons are not consulted.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from dds.storage.fragments.index import Index
from dds.storage.fragments.journal import Purge
from dds.storage.fragments.writer import Draft, GroupWriter
from dds.storage.homes.keyfile import load_key
from harness.sim.tester.oracle import instant
from harness.sim.tester.payments import Books, Payments
from harness.sim.tester.users import Users
from harness.sim.tester.world import Host
from harness.sim.virtual.system import patch


class Deletions:
    def __init__(self, users: Users, payments: Payments) -> None:
        self._users = users
        self._world = users.world
        self._payments = payments
        self._waiting: list[tuple[Host, Purge]] = []
        submit = GroupWriter.submit

        def submitting(writer: GroupWriter, prepare: Callable[[Index], Draft[Any]]) -> Any:
            return submit(writer, lambda index: self._note(prepare(index)))

        patch(GroupWriter, submit=submitting)

    def _note(self, draft: Draft[Any]) -> Draft[Any]:
        world = self._world
        for each in draft.operations:
            if isinstance(each, Purge):
                self._waiting += [(host, each) for host in world.nodes if host.machine is world.scheduler.current.machine]
                world.kernel.call_soon(self.check)  # in the same instant, but outside the store's lock
        return draft

    def check(self) -> None:
        """While the ledger's host is down, deletions wait for a later call."""
        if not (self._waiting and self._world.ledger.is_up):
            return
        history = self._world.history
        books = self._payments.books()
        for host, share in self._waiting:
            history.counts["deletions checked"] += 1
            if books.pays_for(load_key(host.home.node.key_file).public, share.segment, share.segment_root, share.index):
                history.fail(f"{host.name} deletes a share that the ledger assigns to it and pays for")
            elif share.segment not in books.segments and (name := self._needing(share.segment, books)):
                history.fail(f"{host.name} deletes a share that {name} needs")
        self._waiting.clear()

    def _needing(self, segment: bytes, books: Books) -> str:
        """Name something promised that has this ended segment in one copy, and no copy without an ended one."""
        for user in self._users.all:
            promises = user.promises
            now_ms = self._world.now_ms() + promises.clock_error_ms
            objects = promises.due(now_ms, instant())  # a backup's files may be in another version: see payments.py
            due = {each.content: each.name for each in objects if not (each.may_be_in_log or each.backup)}
            for site in promises.sites.values():
                shown = [content for content, files in site.versions.items() if site.shows.allowed() == [files]]
                if len(shown) == 1 and site.is_promised(now_ms):
                    due[shown[0]] = f"the site {site.name}"
            due |= {content: tree.name for tree in promises.due_trees(now_ms) for content in tree.kept()}
            for content, name in due.items():
                copies = self._payments.copies(content)
                if any(segment in copy for copy in copies) and not any(copy <= books.segments.keys() for copy in copies):
                    return name
        return ""
