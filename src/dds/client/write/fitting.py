"""Gives a put a class that fits the network's nodes and disks, and chooses again if the put finds that it does not.

Source: docs/manual/classes.md, "The default" and "Usable space".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final, Protocol, TypeVar

from dds.client.alerts.notices import leave_notice
from dds.client.discovery.network import Network
from dds.client.discovery.pinging import SURVEY_EVERY_S, Survey
from dds.client.discovery.ways import part_of
from dds.client.payment.headroom import Purpose, purpose
from dds.client.payment.offers import Declined, NoSpace
from dds.client.payment.put_payment import NO_NODES, PutPayment
from dds.client.payment.registry import NodeCounts, supply_of
from dds.client.payment.space import MORE_SPACE_HINT, STREAM_BYTES_MIN, OtherGeometry
from dds.client.results import PutOptions
from dds.client.write.archive_choice import choose_with_archive
from dds.client.write.class_choice import Choice, fit_network, narrow, widen
from dds.erasure.geometry import (
    ARCHIVE_CLASS,
    SMALL_CLASS,
    STANDARD,
    WIDE_CLASS,
    Geometry,
)
from dds.ledger_client.outage import surviving_outages
from dds.placement.policy import FALLBACK_CLASS, Facts
from dds.placement.roles import storage_role
from dds.placement.sizing import (
    class_of,
    last_resort,
    log_geometry,
)
from dds.primitives.errors import DDSError, LedgerRefused, NotEnoughNodes
from dds.primitives.text import counted
from dds.primitives.units import GIB
from dds.protocol.quote import fragment_bytes_max
from dds.protocol.references import Role
from dds.protocol.safety import assess
from dds.protocol.space import Layout
from dds.runtime.tasks import cancel_all
from dds.storage.homes.home import Home
from dds.storage.homes.policy_file import load_policy

OUTAGE_HINT: Final = (
    "repeat the put when the nodes are back; 'dds status' shows which are down. To store it now with less redundancy, pass "
    "--class custom -k K -m M, which needs K + M nodes and survives the loss of M"
)

WIDE_HINT: Final = "repeat the put when more nodes are online, or use fewer of them: --class standard"
NARROWER_HINT: Final = "repeat the put: it then uses only the nodes that answer"

NO_ROOM_HINT: Final = "some nodes are full: repeat the put, which then fits the data into the space that is left"
WEAK_PARITY: Final = "weak-parity"  # the alert's code
CHOICES_MAX: Final = 6
CONTENT_ROLES: Final = (None, Role.PUT, Role.VERSION, Role.UPLOAD, Role.PACK)  # the others must work on a full network
STREAM_BYTES: Final = GIB  # a stream cannot change its geometry, so it takes one with this much room,
STREAM_PART: Final = 10  # or with this part of the free space

T = TypeVar("T")


class Choose(Protocol):
    def __call__(self, *, new_bytes: int = 0) -> Awaitable[Choice]: ...


class _TooWide(Exception):
    """A running put was cancelled, because too few nodes answer for its geometry."""


class Fitting:
    def __init__(self, network: Network, home: Home) -> None:
        self.network = network
        self._home = home
        self._counts = NodeCounts(network.now_ms)

    def _with_relays(self, choice: Choice) -> Choice:
        """Say so if the network's relays fail sooner than the geometry, whichever nodes are selected."""
        nodes, (k, m) = self.network.storing_nodes(), choice.geometry
        if not self.network.is_small:
            return choice
        safety = assess([part_of(self.network, k, len(nodes), nodes)])
        if safety.limit is None or safety.losses_survived >= m:
            return choice
        said = (*choice.said, f"{safety.limit.text}, whatever its parity; {safety.limit.todo}")
        return replace(choice, sized=choice.sized if choice.is_narrowed else "", said=said)

    async def choose(
        self,
        source: Path | BinaryIO | Facts,
        options: PutOptions,
        *,
        counting: bool = True,
        with_rules: bool = True,
        data_bytes: int | None = None,
        is_one_block: bool = False,
        survey: Survey | None = None,
        new_bytes: int | None = 0,
    ) -> Choice:
        """Choose the class. `data_bytes` overrides the source's size in choosing a geometry of class wide.
        `survey`: of a hurried put. `new_bytes`: what must fit; None for all of the source.
        """
        self.network.require_ledger()
        await self.network.keep_current()
        policy = load_policy(self._home)
        policy = policy if with_rules else replace(policy, rules=())
        config = self._home.client_config()
        with surviving_outages(), self._watching_size(options):
            choice = await choose_with_archive(source, options, policy, self.network, config, self._counts)
        data_bytes = choice.facts.size_bytes if data_bytes is None else data_bytes
        if not (config.ledger and counting):  # without a registry, a small network cannot be told from an outage
            known = len(self.network.candidates(FALLBACK_CLASS))
            if choice.is_default:
                choice = widen(choice, known, self._counts.at_most(known - len(choice.options.avoid)), data_bytes)
            return self._with_relays(await self._narrowed(choice, known, [STANDARD], survey))
        ledger = self.network.ledger(config.ledger_access)
        role = storage_role(choice.options.class_name)
        upkeep = is_upkeep(options)
        if new_bytes is None or upkeep:
            new_bytes = data_bytes or 0
        lay_out = partial(
            self._counts.layout, self.network, ledger, role, object_bytes=data_bytes, avoid=options.avoid, is_upkeep=upkeep
        )
        with surviving_outages():
            nodes = await self._counts.count(ledger, role, choice.geometry.n)
            found = await lay_out(new_bytes) if choice.is_default else None
            if found is not None and data_bytes is None:
                room_bytes = max(STREAM_BYTES_MIN, min(STREAM_BYTES, found.free_bytes // STREAM_PART))
                found = await lay_out(room_bytes, share_bytes=fragment_bytes_max(found.geometry, None))
        with self._watching_size(choice.options):
            choice = await fit_network(source, choice, nodes, is_one_block=is_one_block, found=found)
        if choice.layout is None or class_of(choice.geometry).name == WIDE_CLASS:
            return self._with_relays(choice)
        geometries = choice.layout.narrower
        return self._with_relays(await self._narrowed(choice, nodes, geometries[geometries.index(choice.geometry) :], survey))

    async def choose_for_log(self, facts: Facts, options: PutOptions, *, new_bytes: int = 0) -> Choice:
        """As `choose`, for the anchor of a log. The default's contract pays for a `log_geometry` too."""
        choice = await self.choose(facts, options, with_rules=False, data_bytes=0, new_bytes=new_bytes)
        usual, disks = choice.geometry, choice.layout.disks if choice.layout else ()
        k, m = wider = log_geometry(usual, self._counts.at_most(supply_of(disks).available + 1) - 1)
        if wider == usual or await self._counts.pings.count(self.network, wider.n, usual.n) < wider.n:
            return choice
        options = replace(choice.options, k=k, m=m, usual=choice.options.usual or (choice.options.class_name, *usual))
        return replace(choice, options=options, has_narrower=True)

    async def _narrowed(self, choice: Choice, nodes: int, geometries: Sequence[Geometry], survey: Survey | None) -> Choice:
        """Fit a default to the nodes that answer. `geometries`: those that any put may take, from its own down."""
        if not choice.is_default or choice.geometry != geometries[0]:
            return choice
        if survey and (last := last_resort(geometries[-1], survey.live, survey.known)):
            return narrow(choice, nodes, [*geometries, last], survey.live)
        if len(geometries) < 2 or choice.layout is None:
            return choice
        ledger = self.network.ledger(self._home.client_config().ledger_access)
        answering = await self._counts.width_max(self.network, ledger, geometries, survey.live if survey else None)
        return narrow(choice, nodes, geometries, min(answering, choice.layout.geometry.n))

    @contextmanager
    def _watching_size(self, options: PutOptions, payment: PutPayment | None = None) -> Iterator[None]:
        """After a failure for lack of nodes, the next put counts them again."""
        try:
            yield
        except (NotEnoughNodes, LedgerRefused) as error:
            self._counts.forget()
            if (options.by_default or options.class_name == WIDE_CLASS) and payment is not None:
                error.fields["segments_paid"] = payment.spent.segments + payment.spent.sponsored
            if options.class_name == SMALL_CLASS and isinstance(error, NotEnoughNodes):
                error.hint = OUTAGE_HINT
            raise

    async def _fitted(
        self,
        choose: Choose,
        store: Callable[[Choice], Awaitable[T]],
        *,
        is_repeatable: bool = True,
        is_hurried: bool = False,
    ) -> T:
        """Choose a class and store. A default that finds too few nodes or too little space before paying anything is retried
        with another geometry. A server or a backup asks nobody before it takes less parity, so that raises an alert."""

        async def alerting(choice: Choice) -> T:
            stored = await store(choice)
            if choice.weaker and not (choice.options.allow_degraded or is_upkeep(choice.options)):
                found = f"the network lacks space, so new data survives the loss of only {counted(choice.geometry.m, 'node')}"
                await asyncio.to_thread(leave_notice, self._home, WEAK_PARITY, found, MORE_SPACE_HINT, self.network.now_ms())
            return stored

        new_bytes = 0
        for _ in range(CHOICES_MAX):
            choice = await choose()
            if choice.layout is not None and is_repeatable:
                choice = replace(choice, options=replace(choice.options, sized_for=new_bytes))
            is_watched = is_hurried and choice.is_default
            try:
                return await (self._watched(alerting(choice), choice, choose) if is_watched else alerting(choice))
            except _TooWide:
                continue
            except Declined as error:
                error.warn(choice.sized if choice.is_narrowed else "")
                raise
            except OtherGeometry as other:
                if choice.layout is None:
                    raise  # the caller chose it
                new_bytes = other.new_bytes
                choose = partial(choose, new_bytes=new_bytes)
            except (NotEnoughNodes, LedgerRefused) as error:
                if isinstance(error, NoSpace) or (isinstance(error, LedgerRefused) and error.refusal != NO_NODES):
                    raise
                if choice.layout is not None and self._lacked_room(choice.layout, error):
                    if is_repeatable and not error.fields.get("segments_paid"):
                        continue
                    error.hint = NO_ROOM_HINT
                    raise
                if is_watched and (await choose()).geometry.n < choice.geometry.n:
                    continue
                if not may_narrow(choice):
                    raise
                self._counts.note_too_wide(choice.geometry.n)
                if not is_repeatable or error.fields.get("segments_paid"):
                    error.hint = NARROWER_HINT if choice.has_narrower else WIDE_HINT
                    raise
        return await alerting(await choose())

    def _lacked_room(self, found: Layout, error: DDSError) -> bool:
        """Whether a reservation failed because disks were full, or their remainders too small. The next choice knows that."""
        share_bytes = error.fields.get("share_bytes")
        if not isinstance(share_bytes, int):
            return False
        self._counts.note_too_large(share_bytes)
        return sum(each.free_bytes >= share_bytes for each in found.disks) < found.geometry.n

    async def _watched(self, storing: Awaitable[T], choice: Choice, choose: Callable[[], Awaitable[Choice]]) -> T:
        """Await `storing`. Raises _TooWide, without waiting for timeouts, once only a narrower choice has enough nodes."""

        async def until_too_wide() -> None:
            while True:
                await asyncio.sleep(self.network.connections.wait_s(SURVEY_EVERY_S))
                survey = await self._counts.pings.survey(self.network, SURVEY_EVERY_S)
                with suppress(DDSError):  # the put reports its own failures
                    if survey and (survey.live < choice.geometry.n) and (await choose()).geometry.n <= survey.live:
                        return

        put = asyncio.ensure_future(storing)
        watch = asyncio.create_task(until_too_wide())
        try:
            await asyncio.wait([put, watch], return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_all([watch, put])  # waits for the put's refund
        if not watch.cancelled() and (put.cancelled() or put.exception()):
            watch.result()
            raise _TooWide
        return put.result()

    async def in_a_hurry(self, name: str, size: int, options: PutOptions, store: Callable[[PutOptions], Awaitable[T]]) -> T:
        """Choose a class and run `store` for a caller that neither waits for hung nodes nor tries again, such as an S3 client.

        Silent nodes are avoided, and the default narrows down to `last_resort`. `store` may be cancelled and run again.
        """
        choose = partial(self.choose_in_a_hurry, name, size, options)
        return await self._fitted(choose, lambda choice: store(choice.options), is_hurried=True)

    async def choose_in_a_hurry(self, name: str, size: int, options: PutOptions, *, new_bytes: int = 0) -> Choice:
        facts = Facts(name, "file", "application/octet-stream", size)
        await self.network.keep_current()
        if options.class_name == ARCHIVE_CLASS or (survey := await self._counts.pings.survey(self.network)) is None:
            return await self.choose(facts, options, new_bytes=new_bytes)
        choice = await self.choose(facts, replace(options, avoid=survey.silent), survey=survey, new_bytes=new_bytes)
        if choice.geometry.n > survey.live:  # nothing fits, unless the silent nodes are only slow
            return replace(choice, options=replace(choice.options, avoid=options.avoid), lacks_nodes=True)
        return choice


def may_narrow(choice: Choice) -> bool:
    """Whether a failed put may be retried narrower. Not if the daemon uploads it, since the daemon retries by itself."""
    return (
        choice.is_default and (choice.has_narrower or choice.options.class_name == WIDE_CLASS) and choice.options.ack == "all"
    )


def is_upkeep(options: PutOptions) -> bool:
    """Whether the put must work on a full network."""
    return options.role not in CONTENT_ROLES or purpose.get() != Purpose.CONTENT
