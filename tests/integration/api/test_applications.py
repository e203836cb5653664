"""What a web application needs of the clients: media types, responses with ranges, watches, one error for unknown names."""

import asyncio
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

import dds
from dds import Client, InputError, NotFoundError, SyncClient
from dds.primitives.units import MIB

SMALL = {"class_name": "custom", "k": 1, "m": 2}
PNG = b"\x89PNG\r\n\x1a\n" + random.Random(1).randbytes(3 * MIB)


async def ask(client, content, method="GET", *, leaves=False, **headers):
    sent, has_begun = [], asyncio.Event()

    async def receive():
        await (has_begun if leaves else asyncio.Event()).wait()
        return {"type": "http.disconnect"}

    async def send(message):
        sent.append(message)
        has_begun.set()

    listed = [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]
    await dds.asgi.FileResponse(client, content)({"type": "http", "method": method, "headers": listed}, receive, send)
    assert bool(sent[-1].get("more_body")) == leaves
    made = {name.decode(): value.decode() for name, value in sent[0]["headers"]}
    assert made["x-content-type-options"] == "nosniff" and made["content-security-policy"].startswith("sandbox;")
    return sent[0]["status"], made, b"".join(each.get("body", b"") for each in sent[1:])


async def test_a_file_has_its_media_type_and_is_served_with_ranges(world):
    folder = world.put({"photo": PNG, "page.html": "<p>é", "empty": b""})
    secret = world.put(b"a {}", name="style.css", private=True)
    with world.owner.open(f"{folder}/photo") as file:
        assert file.media_type == "image/png"
    async with Client(world.reader) as client:
        assert len((await ask(client, f"{folder}/photo", leaves=True))[2]) < len(PNG)
        for link, type_ in (f"{folder}/page.html", "text/html; charset=utf-8"), (secret, "text/css; charset=utf-8"):
            assert (await client.open(link)).media_type == (await ask(client, link))[1]["content-type"] == type_
        status, made, body = await ask(client, photo := f"{folder}/photo")
        assert (status, made["content-type"], made["content-length"], body) == (200, "image/png", str(len(PNG)), PNG)
        assert await ask(client, photo, "HEAD") == (200, made, b"")
        assert (await ask(client, photo, if_none_match=made["etag"]))[::2] == (304, b"")
        status, part, body = await ask(client, photo, range=f"bytes=5-{MIB}", if_range=made["etag"])
        assert (status, part["content-range"], body) == (206, f"bytes 5-{MIB}/{len(PNG)}", PNG[5 : MIB + 1])
        status, part, _ = await ask(client, photo, range=f"bytes={len(PNG)}-")
        assert (status, part["content-range"]) == (416, f"bytes */{len(PNG)}")
        assert (await ask(client, f"{folder}/empty", range="bytes=0-"))[::2] == (200, b"")
        for link in folder, f"{folder}/none", f"{folder}/../photo", "style.css", "", secret.partition("#")[0]:
            assert (await ask(client, link))[::2] == (404, b""), link


def test_a_blocking_watch_ends_when_it_or_its_client_is_closed(world):
    site = world.owner.publish({"a": "1"}, "watched", ttl="1h", **SMALL)
    with ThreadPoolExecutor() as threads, SyncClient(world.reader) as reader:
        first, second = reader.watch(site), reader.watch(site.address, since=site.content)
        assert next(first).content == site.content
        world.owner.publish({"a": "1", "b": "2"}, "watched", ttl=timedelta(hours=2), **SMALL)
        update = next(first)
        assert [each.path for each in update.changes] == ["b"] and next(second).changes == update.changes
        assert reader.read(f"{site.address}/b") == b"2", "whatever the TTL"
        assert [each.name for each in reader.ls(update, limit=1, reverse=True)] == ["b"]
        rests = [threads.submit(list, each) for each in (first, second)]
        first.close()
        assert rests[0].result() == []
    assert rests[1].result() == []
    assert next(world.owner.watch("watched")).content == update.content


def test_an_unknown_name_is_not_found_and_still_an_input_error(world):
    owner = world.owner
    by_name = (owner.resolve, owner.versions, owner.changes, owner.remove, owner.restore, owner.repair, owner.share, owner.read)
    with_time = (owner.resolve, owner.read, owner.open, owner.stat, owner.link, owner.audit, owner.remove, owner.share)
    calls = [(each, {}) for each in by_name] + [(each, {"at": "now"}) for each in with_time]
    for call, options in [*calls, (owner.remove, {"erase": True}), (lambda name: next(owner.watch(name)), {})]:
        for name in "unknown", "./unknown":
            with pytest.raises(NotFoundError) as raised:
                call(name, **options)
            assert isinstance(raised.value, InputError) and raised.value.code == "input"
    world.put(b"1", name="known")
    with pytest.raises(InputError, match="all_versions=True") as raised:
        owner.remove("known")
    assert not isinstance(raised.value, NotFoundError)


def test_stat_tells_a_private_file_from_a_directory(world):
    file, folder = world.put(b"12345", private=True), world.put({"a": "1"}, private=True)
    content = file.partition("#")[0]
    with SyncClient(world.reader) as reader:
        assert {(each.kind, each.size) for each in (world.owner.stat(content), reader.stat(file))} == {("file", 5)}
        assert (reader.stat(folder).kind, reader.stat(content).kind) == ("directory", "private")


def test_a_program_without_logging_prints_no_warning(world):
    code = "import dds, sys; dds.SyncClient(sys.argv[1]).restore(term='6m', at='now', dry_run=True)"
    done = subprocess.run([sys.executable, "-c", code, world.reader], capture_output=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b""), done.stderr.decode()


def test_an_edit_needs_no_ledger_and_keeps_a_custom_class(world):
    for unnamed in {"a": "secret"}, b"secret":  # their temporary names must not mark later ones as private
        world.owner.put(unnamed, private=True, **SMALL)
    site = world.owner.publish({"a": PNG, "b": "old"}, "edited", **SMALL)
    sources = {"c": dds.Linked(f"{site.address}/a"), "d": iter([b"stream"])}
    edited = world.owner.edit("edited", put=sources, remove=["a", "b"], expected=site)
    assert (edited.address, edited.version, edited.size) == (site.address, 2, len(PNG) + 6) and edited.sent_bytes < MIB
    assert world.owner.stat(edited).class_name == "custom"
    with SyncClient(world.reader) as reader:
        assert reader.read(f"{site.address}/c") == PNG
