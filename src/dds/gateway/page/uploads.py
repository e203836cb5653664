"""Uploads from a browser: files are collected in the home's spool, quoted, and put once the quote is accepted.

    receiving -> quoted -> storing -> stored
                   ^---------'  the quote no longer holds, or the put failed: the same files can be tried again

Given the name of a site, the files become its newest version. A put continues after its page is closed.
Uploads that are idle for IDLE_S are removed.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import shutil
from collections.abc import AsyncIterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from dds.client.payment.offers import Confirm, Offer
from dds.client.receipts import cost_text
from dds.client.results import Progress, PutOptions, PutResult
from dds.client.session import ClientSession
from dds.client.sites.address_quote import with_address
from dds.client.sites.site_head import find_site
from dds.client.sites.sites import publish
from dds.content.names import name_text
from dds.gateway.errors import Refusal
from dds.gateway.page.actions import publication_lines
from dds.gateway.page.sites import publication_effects
from dds.primitives.amounts import duration_text
from dds.primitives.errors import DDSError, InputError
from dds.primitives.money import about_tokens, short_tokens
from dds.primitives.units import MIB
from dds.runtime.tasks import cancel_all
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.scratch import make_scratch
from dds.storage.trees.named_path import check_local_name

UPLOADS_MAX: Final = 64
IDLE_S: Final = 3600.0
FREE_BYTES_MIN: Final = 256 * MIB  # disk space left free for the put itself


class Upload:
    """One uploaded file or directory. `told`: its status, for the page."""

    def __init__(self, client: ClientSession, directory: Path) -> None:
        self.told: dict[str, object] = {"state": "receiving"}
        self._client, self._directory = client, directory
        self._top = b""
        self._options, self._cost = PutOptions(), 0
        self._warning = ""  # of a weaker put, as the last quote shows it
        self._site, self._effects, self._quotes = "", list[str](), 0
        self._coming: set[Sequence[bytes]] = set()
        self._cut_off: set[Sequence[bytes]] = set()
        self._putting: asyncio.Task[None] | None = None

    @property
    def is_busy(self) -> bool:
        return bool(self._coming) or self.told["state"] == "storing"

    async def receive(self, names: tuple[bytes, ...], size: int, pieces: AsyncIterable[bytes] | None) -> None:
        """Receive a file or, without `pieces`, a directory. All must share one top-level name.

        Raises:
            Refusal: the name is invalid here, or the disk is full. InputError: Windows cannot use the name. StorageError
        """
        self._expect("receiving")
        if not names or b"\0" in b"".join(names) or self._top not in (b"", names[0]) or names in self._coming:
            raise Refusal(400, "all files of an upload must share one top-level name and be sent once")
        for name in names:
            check_local_name(name)
        if size + FREE_BYTES_MIN > shutil.disk_usage(self._directory).free:
            raise Refusal(507, "not enough disk space on the gateway", "use 'dds put', which needs no temporary copy")
        self._top, path = names[0], self._directory.joinpath(*map(os.fsdecode, names))
        self.told["name"] = name_text(self._top)
        self._coming.add(names)
        self._cut_off.add(names)
        try:
            with disk_errors(f"receiving {name_text(b'/'.join(names))}"):
                (path if pieces is None else path.parent).mkdir(parents=True, exist_ok=True)
                if pieces is not None:
                    with path.open("wb") as file:
                        async for piece in pieces:
                            await asyncio.to_thread(file.write, piece)
            self._cut_off.remove(names)
        finally:
            self._coming.remove(names)

    async def quote(self, options: PutOptions, site: str = "") -> None:
        """Quote the upload. Unless the options say otherwise, it is private if an earlier put of that name was.

        Raises:
            Refusal: files are missing. InputError: the files or options are invalid, or the home cannot pay.
        """
        self._expect("receiving", "quoted")
        if self._cut_off or not self._top:
            raise Refusal(409, "some files were not uploaded completely", "choose them again")
        if options.private is None:
            options = replace(options, private=await self._client.was_private(self._source.name))
        if site and options.private:
            raise InputError("a site is public", hint="clear the site name, or let everyone read it")
        effects = await publication_effects(self._client, site) if site else []
        found = await self._client.explain(self._source, options)
        if found.no_offer:
            raise InputError(found.no_offer)
        options = replace(options, allow_degraded=bool(found.offer and found.offer.degrades))  # the notes show that
        note: Confirm = self._note_offer
        if site:
            note = await with_address(self._client, await find_site(self._client, site), options, note)
        address = ["The quote includes the site's address."] if site and found.offer is not None else []
        self._expect("receiving", "quoted")
        self._options, self._site, self._effects, self._quotes = options, site, effects, self._quotes + 1
        self._warning = found.warning
        self.told |= {"state": "quoted", "size": found.content_bytes, "notes": found.notes, "extra": address, "error": None}
        self.told |= {
            "private": options.private,
            "asked_term": options.term,
            "site": site,
            "effects": effects,
            "quote": self._quotes,
        }
        if found.offer is not None:
            note(found.offer)

    def store(self, quote: int | None) -> None:
        """Start the put, for at most the last quote. `quote`: the number of the quote that the user saw."""
        self._expect("quoted")
        if quote != self._quotes:
            raise Refusal(409, "this upload was changed in another tab", "reload the page to see its quote")
        self.told |= {"state": "storing", "done": 0, "error": None}
        self._putting = asyncio.create_task(self._put())

    async def _put(self) -> None:
        try:
            result = await self._store()
        except DDSError as error:
            self.told["error"] = {"message": error.message, "hint": error.hint}
            return
        finally:
            self.told["state"] = "quoted"
        paid = None if result.payment is None else cost_text(result.payment, about_tokens) or about_tokens(0)
        self.told |= {"state": "stored", "link": result.link, "nodes": result.nodes, "paid": paid}
        self.told["losses_survived"] = result.stated_losses
        await asyncio.to_thread(shutil.rmtree, self._directory, ignore_errors=True)

    async def _store(self) -> PutResult:
        if not self._site:
            return await self._client.put(self._source, self._options, self._report_progress, confirm=self._confirm)
        if (effects := await publication_effects(self._client, self._site)) != self._effects:
            self.told["effects"] = self._effects = effects
            raise InputError(f"{self._site} has changed since the quote; nothing was paid", hint="check it, then publish again")
        done = await publish(
            self._client, self._source, self._site, self._options, self._report_progress, confirm=self._confirm
        )
        self.told |= {"address": done.site.path, "lines": publication_lines(done)}
        assert done.stored is not None
        return done.stored

    def _confirm(self, offer: Offer) -> bool:
        if offer.narrowed and offer.narrowed != self._warning:  # as when the put has found nodes offline
            self._warning = offer.narrowed
            self._note_offer(offer)
            self.told["notes"] = [offer.narrowed]
            raise InputError("it would be stored less safely than quoted, so nothing was paid", hint="check the new quote")
        if offer.quote.total > self._cost:
            self._note_offer(offer)
            raise InputError("the price has risen since the quote; nothing was paid")
        return True

    def _note_offer(self, offer: Offer) -> bool:
        self._cost = offer.quote.total
        self.told |= {
            "cost": short_tokens(self._cost, up=True),
            "term": duration_text(offer.quote.term_epochs * offer.epoch_ms),
            "shortens_others": offer.shortens_others,
        }
        return True

    def _report_progress(self, progress: Progress) -> None:
        if progress.phase != "waiting":
            self.told["done"] = progress.done_bytes

    @property
    def _source(self) -> Path:
        return self._directory / os.fsdecode(self._top)

    def _expect(self, *states: str) -> None:
        if self.told["state"] not in states:
            raise Refusal(409, f"this upload is {self.told['state']}, not {' or '.join(states)}")

    async def close(self) -> None:
        await cancel_all([] if self._putting is None else [self._putting])
        await asyncio.to_thread(shutil.rmtree, self._directory, ignore_errors=True)


class Uploads:
    def __init__(self, client: ClientSession, spool: Path, idle_s: float = IDLE_S) -> None:
        self._client, self._spool, self._idle_s = client, spool, idle_s
        self._open: dict[str, Upload] = {}
        self._touched: set[str] = set()

    def begin(self) -> str:
        """Create an upload and return its name."""
        if len(self._open) >= UPLOADS_MAX:
            raise Refusal(429, f"{UPLOADS_MAX} uploads are already in progress", "finish or cancel some")
        name = secrets.token_hex(16)
        with disk_errors(f"writing to {self._spool}"):
            self._open[name] = Upload(self._client, make_scratch(self._spool))
        self._touched.add(name)
        return name

    def named(self, name: str) -> Upload:
        if name not in self._open:
            raise Refusal(404, "this upload has finished or expired", "choose the files again")
        self._touched.add(name)
        return self._open[name]

    def all(self) -> dict[str, object]:
        """Return the status of each upload, for a reopened page."""
        return {name: upload.told for name, upload in self._open.items()}

    async def end(self, name: str) -> None:
        if (upload := self._open.pop(name, None)) is not None:
            await upload.close()

    async def run(self) -> None:
        """Remove idle uploads periodically, and all of them on cancellation."""
        try:
            await Worker(self._end_idle, Wait(self._idle_s))()
        finally:
            for name in list(self._open):
                await self.end(name)

    async def _end_idle(self) -> None:
        touched = self._touched
        self._touched = set()
        for name in [name for name, upload in self._open.items() if name not in touched and not upload.is_busy]:
            await self.end(name)
