"""Whatever a program passes, a public method works or raises an error of ours."""

import inspect
import io
from contextlib import suppress
from pathlib import Path

import fsspec
import pytest

import dds
from dds import Client, DDSError, InputError, SyncClient

ODD = (None, b"bytes", 1.5, 7, "text", "a\0b", Path("nowhere"), ["a"], {"a": 1}, object())
METHODS = [name for name in vars(SyncClient) if name[0] != "_" and name != "close"]
SMALL = {"class_name": "custom", "k": 1, "m": 1}


@pytest.mark.parametrize("name", METHODS)
def test_every_argument_of_every_method(world, name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    content = world.put(name.encode())
    usual = {"source": b"data", "name": "blog", "amount": "1", "class_name": "hot", "path": "bucket"}
    method = getattr(world.owner, name)
    parameters = [each for each in inspect.signature(method).parameters.values() if each.kind != each.VAR_KEYWORD]
    required = {each.name: usual.get(each.name, content) for each in parameters if each.default is each.empty}
    for parameter in parameters:
        for value in () if isinstance(parameter.default, bool) else ODD:
            given = required | {parameter.name: value}
            several = [given.pop(each.name) for each in parameters if each.kind == each.VAR_POSITIONAL]
            with suppress(DDSError):
                result = method(*several, **given)
                if name == "ls":
                    list(result)
    with pytest.raises(InputError):
        method(*[None] * 9)


async def test_a_wrong_call_is_still_a_type_error_and_shows_no_value(tmp_path):
    client = Client(tmp_path)
    for call, told in (
        (lambda: client.publish(b"<p>secret"), "missing a required argument: 'name'"),
        (lambda: client.read(b"secret"), "content must be a ContentID, a link or a name, as a string, not bytes"),
        (lambda: client.remove(["secret"]), "an argument of its own"),
        (lambda: client.get("secret", io.BytesIO()), r"use read\(\) or open\(\)"),
        (lambda: Client(b"secret"), "home must be a path"),
        (lambda: dds.get_all(None), "out must be a path"),
    ):
        with pytest.raises(TypeError, match=told) as refused:
            await call()
        assert isinstance(refused.value, InputError) and "secret" not in str(refused.value)


def test_files_in_memory_are_stored_as_the_same_folder_is(world, tmp_path):
    files = {"index.html": "<p>é", "a/b/c.bin": b"\xff", ".well-known/x": b""}
    for name, data in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(data.encode() if isinstance(data, str) else data)
    client = world.owner
    stored = client.put(files, **SMALL)
    assert stored.content == world.put(tmp_path, hidden=True)
    assert client.read(Path(stored.content) / "a/b/c.bin", None) == b"\xff"
    assert client.publish(files, "folder", **SMALL).stored.content == stored.content
    for source in b"<p>bytes", io.BytesIO(b"<p>bytes"), iter([b"<p>", b"bytes"]):
        assert client.read(client.publish(source, "page", progress=None, **SMALL)) == b"<p>bytes"
    with pytest.raises(InputError):
        client.publish({}, "folder", **SMALL)
    assert not list(client._client._home.spool_dir.glob("put-*"))


@pytest.mark.parametrize(
    "files",
    [
        {"../a": b""},
        {"/a": b""},
        {"a//b": b""},
        {"": b""},
        {"a\0": b""},
        {1: b""},
        {"a": {}},
        {"a": "\ud800"},
        {"a": b"", "a/b": b""},
    ],
)
def test_a_dict_that_is_no_folder_is_refused(world, files):
    with pytest.raises(InputError):
        world.owner.put(files, **SMALL)
    assert not list(world.owner._client._home.spool_dir.glob("put-*"))


def test_a_file_that_cannot_be_read_is_named_so(world, tmp_path):
    with (tmp_path / "file").open("wb") as file, pytest.raises(InputError, match="not open for reading"):
        world.owner.put(file)
    with pytest.raises(ValueError, match="the file is closed") as refused:
        world.owner.put(file)
    assert isinstance(refused.value, InputError)


def test_the_file_system(world, tmp_path):
    system, content = fsspec.filesystem("dds", home=world.reader), world.put({"a": b"data"})
    assert system.cat_file(Path(content) / "a") == b"data"
    for call in system.cat, system.cat_file, system.ls, system.info, system.open, system.exists, system.modified:
        for value in None, b"bytes", 7:
            with pytest.raises(InputError):
                call(value)
    (tmp_path / "new").write_text("new")
    path = f"{content}/a"
    for call in lambda: system.pipe(path, b""), lambda: system.put_file(tmp_path / "new", path), lambda: system.rm(path):
        with pytest.raises(NotImplementedError, match="read-only"):
            call()


def test_results_can_be_passed_back(world, key_backup, tmp_path):
    client = world.owner
    (folder := tmp_path / "passed back").mkdir()
    (folder / "index.html").write_text("<p>passed back")
    backed_up = client.backup(folder, **SMALL)
    site = client.publish({"index.html": "<p>passed back"}, "passed", **SMALL)
    assert (backed_up.content, site.content) == (backed_up.stored.content, site.stored.content)
    (row,) = (each for each in client.list() if each.content == site.content)
    for number, result in enumerate([backed_up, backed_up.link, site, row, client.stat(site), *client.versions("passed")]):
        client.get(result, tmp_path / str(number))
        assert (tmp_path / str(number) / "index.html").read_text() == "<p>passed back"
    for link in site.address, f"http://{site.address.removeprefix('/ipns/')}.ipns.localhost:8080/":
        with pytest.raises(InputError, match="is a directory") as refused:
            client.read(link)
        assert "/index.html" in refused.value.hint and "ls()" in refused.value.hint


def test_a_wait_that_is_no_string_is_refused(tmp_path):
    with pytest.raises(InputError, match="wait must be a string"):
        Client(tmp_path, wait=300)
