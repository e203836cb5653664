"""No copy is given up for one that lacks a block, and an owner without a daemon is protected too. The bugs are planted."""

import asyncio
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import patch

import pytest

from dds.client.maintenance.compaction import other_homes, repack
from dds.client.read.dag_check import DagCheck
from dds.client.undo import watch
from dds.client.undo.served import ServedCopies
from dds.client.write import pack_publishing, publishing
from dds.ledger.records import Course
from dds.primitives.cid import parse_cid
from dds.primitives.errors import UnavailableError
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import TermRecords
from dds.wire.manifest import Body
from harness.sim.tester.world import DAY_S
from tests.sim.test_daily_check import Owner
from tests.support.virtual_time import play


class Photographer(Owner):
    """Keeps versions of a folder, and runs no daemon."""

    async def begin(self, world, *, is_backed_up=False):
        self.files = {}
        self.told = []  # the standard error of each command
        return await super().begin(world, is_backed_up=is_backed_up)

    async def typed(self, *words, home=None):
        done = await self.world.dds(home or self.home, *words)
        self.told.append(done.stderr)
        return done

    async def add(self, *options, home=None, **sizes):
        self.files |= {name: self.random.randbytes(size) for name, size in sizes.items()}
        self.source = self.users.write(self.files, "photos")
        return (await self.dds("put", self.source, "--term", "2y", *options, "--yes", home=home))["content"]

    async def versions(self):
        """Returns the last two. Removing the older one repacks the second of the newer one's segments."""
        first = await self.add(a=1_500_000)
        older = await self.add(b=300_000, c=2_000_000)
        await self.dds("rm", first, "--yes")
        del self.files["c"]
        return older, await self.add()

    async def reads(self, content, files=None):
        self.world.connect(stranger := self.world.new_host(f"stranger-{self.random.random()}"))
        done = await self.world.dds(stranger, "get", content, "-o", out := self.users.write({}, "out"))
        return done.ok and {each.name: each.read_bytes() for each in out.iterdir()} == (files or self.files)

    async def reads_later(self, content, files=None):
        for days in 16, 60:
            await self.world.leap(days * DAY_S)
        return await self.reads(content, files)


def without_first_segment(body):
    rest = [replace(run, segment=run.segment - 1) for run in body.runs if run.segment]
    return Body(body.segments[1:], tuple(rest)) if rest else body


def buggy_repack():
    right = repack.moved_body
    return patch.object(repack, "moved_body", lambda bodies, *rest: right([*map(without_first_segment, bodies)], *rest))


def buggy_put():
    right = publishing.body_of
    return patch.object(publishing, "body_of", lambda *args: without_first_segment(right(*args)))


@contextmanager
def unchecked():
    """As in an older release."""

    async def nothing(*_):
        return
        yield

    with patch.object(DagCheck, "missing", nothing):
        yield


def buggy_record():
    right = TermRecords.set_needs
    return patch.object(TermRecords, "set_needs", lambda self, cid, needs: right(self, cid, dict([*needs.items()][-1:])))


async def an_incomplete_repack_is_refused(world):
    it = await Photographer().begin(world)
    older, content = await it.versions()
    segments = await it.segments(content)
    with buggy_repack():
        assert "lacks block" in (await it.dds("rm", older, "--yes"))["compaction"]["problems"][0]
    assert await it.segments() == segments and await it.courses(segments) == {Course.PAID}
    assert (await it.dds("compact", "--yes"))["segments_before"]
    assert await it.reads_later(content)


async def an_incomplete_put_fails_and_replaces_nothing(world):
    it = await Photographer().begin(world)
    await it.add(a=400_000)
    content = await it.add(b=400_000)
    segments = await it.segments(content)
    with buggy_put():
        assert "lacks block" in str((await it.typed("put", it.source, "--yes")).error)
    assert await it.segments(content) == segments
    await world.leap(DAY_S)
    await it.typed("list")
    assert await it.reads_later(content)


async def an_incomplete_pack_leaves_the_posts_in_their_log(world):
    it = await Photographer().begin(world)
    posts = [
        await it.dds("put", it.users.write({"a": b"a%d" % at, "b": b"b%d" % at}, "post"), "--append-log", "--yes")
        for at in (0, 1)
    ]
    right = pack_publishing._manifest_in

    def without_first_block(*args):
        manifest = right(*args)
        (run, *rest) = manifest.body.runs
        return replace(
            manifest, body=Body(manifest.body.segments, (replace(run, first=run.first + 1, count=run.count - 1), *rest))
        )

    with patch.object(pack_publishing, "_manifest_in", without_first_block):
        assert "lacks block" in str((await it.typed("compact", "--yes")).error)
    assert (await it.dds("compact", "--yes"))["packed"] == len(posts)


async def the_audit_finds_an_incomplete_manifest_and_the_next_day_corrects_it(world):
    it = await Photographer().begin(world, is_backed_up=True)
    older, content = await it.versions()
    with buggy_repack(), unchecked():
        await it.dds("rm", older, "--yes")
    audit = await it.typed("audit", content)
    assert audit.status == 4 and [each["found"] for each in audit.results[0]["problems"]] == ["incomplete"]
    await world.leap(2 * DAY_S)
    assert (await it.typed("audit", content)).status == 4, "the check comes after the command, and keeps its status"
    assert "was replaced by the daily check" in it.told[-1]
    assert (await it.typed("audit", content)).ok and (await it.typed("catalog check")).ok
    other = await it.users.restore(it.user)
    await it.dds("compact", "--purge", "--yes", home=other)
    assert await it.reads_later(content)


async def blocks_that_are_gone_are_reported(world):
    it = await Photographer().begin(world)
    older, content = await it.versions()
    with buggy_repack(), unchecked():
        await it.dds("rm", older, "--yes")
    for days in 16, 60, 60:
        await world.leap(days * DAY_S)
    assert (await it.typed("list")).ok
    assert content in it.told[-1] and "put it again" in it.told[-1]
    assert (await it.doctor())["grade"] == "warn"
    await it.add("--dedup", "off")
    assert (await it.doctor())["grade"] == "ok" and await it.reads(content)


async def a_nightly_put_cancels_a_wrong_release_and_corrects_its_record(world):
    it = await Photographer().begin(world)
    older = await it.add(a=400_000)
    with buggy_record():
        content = await it.add(b=400_000)
    await it.dds("rm", older, "--yes")
    for _ in range(7):
        await world.leap(DAY_S)
        done = await it.typed("put", it.source / "b", "--yes")
        assert done.ok and len(done.results) == 1
    assert ["warning: data of" in each for each in it.told] == [False] * 6 + [True]
    assert len(segments := await it.segments(content)) == 2
    await it.dds("renew", content, "--term", "5y", "--yes")
    assert len({each.end_epoch for each in await it.sponsors(segments)}) == 1
    assert await it.reads_later(content)


async def a_version_that_was_taken_off_the_list_is_listed_again(world):
    it = await Photographer().begin(world)
    segments = await it.segments(version := await it.publish())

    async def bug(client):
        client.catalog.forget_content(parse_cid(version))

    await it.script(bug)
    await it.release(segments)
    await world.leap(DAY_S)
    await it.typed("list")
    assert await it.segments(version) == segments and await it.courses(segments) == {Course.PAID}


async def each_command_goes_on_where_the_last_has_stopped(world):
    it = await Photographer().begin(world)
    photos = [await it.put() for _ in range(3)]
    await it.release(segments := await it.segments(photos[0]))
    await world.leap(DAY_S)
    read = []
    first = ServedCopies.first

    async def slowly(self, live):
        read.append(live.content)
        await asyncio.sleep(watch.COMMAND_READING_S + 1)
        return await first(self, live)

    with patch.object(ServedCopies, "first", slowly), patch.object(other_homes, "MANIFESTS_AT_ONCE", 1):
        with patch.object(Catalog, "refusal", "it is read-only"):
            assert (await it.typed("stat", photos[1])).ok and not read
        for count in 1, 2, 3, 3:
            assert (await it.typed("stat", photos[1])).ok
            assert len(read) == len({*read}) == count
    assert await it.courses(segments) == {Course.PAID}


async def a_check_that_fails_changes_no_result(world):
    it = await Photographer().begin(world)
    await it.put()
    await world.leap(DAY_S)
    with patch.object(watch.Watch, "catch_up", side_effect=RuntimeError) as check:
        done = await it.typed("list")
    assert check.called and done.ok and len(done.results) == 1 and not done.stderr
    with patch.object(ServedCopies, "first", side_effect=UnavailableError("no holder answers")):
        for days in 4, 0:
            assert (await it.typed("list")).ok
            await world.leap(days * DAY_S)
    assert ["has not covered everything" in each for each in it.told[-2:]] == [False, True]


@pytest.mark.parametrize(
    "story",
    [
        an_incomplete_repack_is_refused,
        an_incomplete_put_fails_and_replaces_nothing,
        an_incomplete_pack_leaves_the_posts_in_their_log,
        the_audit_finds_an_incomplete_manifest_and_the_next_day_corrects_it,
        blocks_that_are_gone_are_reported,
        a_nightly_put_cancels_a_wrong_release_and_corrects_its_record,
        a_version_that_was_taken_off_the_list_is_listed_again,
        each_command_goes_on_where_the_last_has_stopped,
        a_check_that_fails_changes_no_result,
    ],
)
def test_story(story, tmp_path):
    play(story, tmp_path)
