"""Another get finishes at the same path between any two steps of a commit."""

from itertools import count

import pytest

from dds import platforms
from dds.content.reader import read_tree, run
from dds.primitives.errors import InputError
from dds.storage.trees.sink import TreeWriter
from tests.support.content.content_dags import stored


def folder(text):
    return {b"both": text, b"inner": {b"both": text, text: text}}


def files_below(directory):
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def fill(writer, tree):
    store, root = stored(tree, chunk_bytes=1000)
    for event in run(read_tree(root), store.fetch):
        writer.write(event)


def commit_with_rival(monkeypatch, target, content, step, **options):
    """Returns the names of the writers that succeeded, or None if the first commit has fewer steps."""
    succeeded, steps = set(), count()

    def commit(name, writer):
        try:
            writer.commit()
            succeeded.add(name)
        except InputError as error:
            refusals.append(error.message)

    def interrupted(call):
        def after_rival(*args, **keywords):
            if next(steps) == step:
                commit(b"rival", rival)
            return call(*args, **keywords)

        return after_rival

    refusals = []
    with TreeWriter(target, **options) as first, TreeWriter(target, **options) as rival, monkeypatch.context() as patch:
        fill(first, content(b"first"))
        fill(rival, content(b"rival"))
        for name in "lstat", "link", "mkdir", "replace":
            patch.setattr(platforms, name, interrupted(getattr(platforms, name)))
        commit(b"first", first)
        if next(steps) <= step:
            return None
    assert all("already exists" in message for message in refusals)
    return succeeded


@pytest.mark.parametrize("overwrite", [True, False])
@pytest.mark.parametrize("shape", ["file", "file into a new directory", "new directory", "existing directory"])
def test_both_gets_succeed_with_force_and_exactly_one_without(tmp_path, monkeypatch, shape, overwrite):
    is_file, into = shape.startswith("file"), shape.startswith("file into")
    for step in count():
        (base := tmp_path / str(step)).mkdir()
        if shape == "existing directory":
            (base / "out").mkdir()
        options = {"name": "film", "into": into, "overwrite": overwrite}
        succeeded = commit_with_rival(monkeypatch, base / "out", bytes if is_file else folder, step, **options)
        if succeeded is None:
            break
        assert len(succeeded) == (2 if overwrite else 1), step
        contested = ["out/film" if into else "out"] if is_file else ["out/both", "out/inner/both"]
        found = files_below(base)
        assert {found.pop(path) for path in contested} <= succeeded, step
        assert found == ({} if is_file else {f"out/inner/{name.decode()}": name for name in succeeded}), step
    assert step > 1
