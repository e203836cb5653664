"""Judges the versions of an edited site or history.

Each edit also adds a file of its own, its mark. So a version says which edits it has, and its other paths follow from those.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

from dds.api.client import Client
from dds.primitives.cid import cid_text
from dds.primitives.errors import DDSError
from dds.storage.trees.source import compute_cid
from harness.sim.tester.history import Violation
from harness.sim.tester.oracle import Files, Tree
from harness.sim.tester.users import User, Users


async def tree_problem(users: Users, user: User, client: Client, tree: Tree, began: float) -> str:
    """Read every kept version. Returns what is missing, and raises Violation for what is wrong."""
    counts, read = users.world.history.counts, ""
    try:
        contents = [each.content for each in await client.versions(tree.name)]
        if tree.address and await client.resolve(tree.address) != contents[0]:
            return f"the address of {tree.name} does not lead to its newest version"
        for read in contents:
            await client.get(await client.link(read) if tree.is_private else read, out := users.write({}, "version"))
            files = _files_in(out)
            shutil.rmtree(out)
            if wrong := next(_faults(user, tree, files), ""):
                raise Violation(f"the version {read} of {tree.name} {wrong}")
            if not tree.is_private and plain_content(users, files) != read:
                raise Violation(f"the version {read} of {tree.name} has another ContentID than a put of its files")
            if read == contents[0] and (lost := tree.lacking(files, began)):
                return f"{tree.name} has lost the acknowledged edit {lost}"
            counts["edited versions read back"] += 1
    except DDSError as error:
        return f"{tree.name} {read} cannot be read: {error.message}"
    return next((f"{tree.name} no longer lists its version {each}" for each in tree.kept() if each not in contents), "")


def plain_content(users: Users, files: Files) -> str:
    return cid_text(compute_cid(users.write(files, "plain")))


def _files_in(root: Path) -> Files:
    return {each.relative_to(root).as_posix(): each.read_bytes() for each in sorted(root.rglob("*")) if each.is_file()}


def _faults(user: User, tree: Tree, files: Files) -> Iterator[str]:
    made = [each for each in tree.edits if each.mark in files]
    if lost := tree.lacking(files, max((each.began for each in made), default=0)):
        yield f"has lost the acknowledged edit {lost}"
    yield from (f"has the refused edit {each.mark}" for each in made if each.is_refused)
    if len(expected := [each.expected for each in made if each.expected is not None]) > len({*expected}):
        yield "has two edits that expected the same version"
    rest = dict(files)
    for path in dict.fromkeys(path for each in tree.edits for path in each.changes):
        below = [name for name in rest if f"{name}/".startswith(f"{path}/")]
        found = {name.removeprefix(path).removeprefix("/"): rest.pop(name) for name in below} or None
        writers = [each for each in made if path in each.changes]
        allowed = [each.changes[path] for each in writers if all(other.began < each.ended for other in writers)] or [None]
        if found is not None and tree.erased.get(path) in user.promises.erasures:
            yield f"has the erased path {path}"
        if found not in allowed and not (found is None and path in tree.erased):
            yield f"has something at {path} that its edits have not left there"
    yield from (f"has {name}, which no edit has put" for name in rest)
