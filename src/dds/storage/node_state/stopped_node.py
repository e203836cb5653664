"""Finds what nodes have left on their disks, and opens it for reading. No key is needed, and nothing there is written.

A node's fragments and manifests are in its store, which may be elsewhere and span disks. Its heads and logs are in its own
directory. Source: docs/spec/fragment-store.md, "Reading without the node".
"""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from dds.primitives.errors import DDSError, InputError
from dds.storage.disk.fileops import disk_errors
from dds.storage.fragments.disks import COPY, MARKER, added_disks, formers, is_mounted
from dds.storage.fragments.read_only_store import DAMAGE, ReadOnlyStore, copy_database
from dds.storage.fragments.store_home import read_salt
from dds.storage.fragments.store_identity import FILE_NAME as STORE_ID
from dds.storage.fragments.store_identity import journal_copies, own_salt
from dds.storage.homes.home import NodeHome
from dds.storage.node_state import head_store, log_store
from dds.storage.node_state.anchored_store import AnchoredStore

_OF_A_NODE: Final = ("node.toml", STORE_ID, head_store.FILE_NAME, log_store.FILE_NAME, "store/FORMAT")
_DISK_NAME: Final = re.compile(rb"dds-store-([0-9a-f]{16})-disk-\d+")


@dataclass(slots=True)
class NodeFiles:
    """At least one of `directory` and `store` is set."""

    directory: Path | None
    store: Path | None
    disks: list[Path] = field(default_factory=list)
    is_former: bool = False  # a store that a node has replaced

    @property
    def paths(self) -> list[Path]:
        return [each for each in (self.directory, self.store, *self.disks) if each is not None]

    @property
    def network(self) -> str | None:
        with suppress(OSError, ValueError):
            if self.directory is not None:
                name = tomllib.loads(NodeHome(self.directory).config_file.read_text("utf-8")).get("network")
                return name if isinstance(name, str) else None
        return None


class StoppedNode:
    """Its methods block. What cannot be opened is explained in `warnings`, and the rest is used."""

    def __init__(self, files: NodeFiles, scratch: Path) -> None:
        """`scratch`: a new directory, for copies of the databases. Raises StorageError if that cannot be made."""
        self.warnings = list[str]()
        self.store: ReadOnlyStore | None = None
        with disk_errors(f"creating {scratch}"):
            scratch.mkdir()
        self.heads = head_store.HeadStore(scratch)
        self.logs = log_store.LogStore(scratch)
        if files.directory is not None:
            self._copy(files.directory / head_store.FILE_NAME, self.heads, scratch)
            self._copy(files.directory / log_store.FILE_NAME, self.logs, scratch)
        if files.directory is None and not files.is_former:
            self.warnings.append(f"{files.store} has no heads or logs: they are in the node's own directory, so name that too")
        if files.store is None:
            self.warnings.append(f"the store of the node in {files.directory} is not there: name its directory too")
        else:
            self._open_store(files.store, files.disks, scratch)

    def _copy(self, file: Path, replicas: AnchoredStore, scratch: Path) -> None:
        try:
            copy_database(file, scratch)
            replicas.seated()
        except DAMAGE as error:
            self.warnings.append(f"{file} is left out: {error}")
            replicas.close()
            with disk_errors(f"writing to {scratch}"):
                for copy in scratch.glob(f"{file.name}*"):
                    copy.unlink()

    def _open_store(self, path: Path, disks: Sequence[Path], scratch: Path) -> None:
        try:
            self.store = ReadOnlyStore(path, disks, scratch)
        except DAMAGE as error:
            self.warnings.append(f"{path} is left out: {error}")
            return
        if not self.store.recovery.is_sound:
            self.warnings.append(f"the journal in {path} is damaged, so this store may lack some data")
        with suppress(OSError):
            given = {(each / MARKER).read_bytes().rpartition(b"-")[2].decode() for each in disks}
            for link in added_disks(path):
                if link.name not in given and not is_mounted(link, self.store.log.salt):
                    self.warnings.append(f"a disk of {path} is not at {os.readlink(link)}: name its directory too")

    def close(self) -> None:
        self.heads.close()
        self.logs.close()
        if self.store is not None:
            self.store.close()


def find_nodes(paths: Sequence[Path]) -> list[NodeFiles]:
    """Each path is a home, a node's directory, a store or a further disk, or a directory of those.

    Raises:
        InputError: one is none of these.
    """
    parts = list(dict.fromkeys(part.resolve() for path in paths for part in _parts_in(path)))
    stores = [each for each in parts if os.path.exists(each / "FORMAT")]
    disks = [each for each in parts if os.path.exists(each / MARKER)]
    directories = [each for each in parts if each not in stores and each not in disks]
    directories += [each.parent for each in stores if each.name == "store" and _is_node(each.parent)]
    nodes = [NodeFiles(each, _store_of(NodeHome(each), stores, disks)) for each in dict.fromkeys(directories)]
    nodes += [NodeFiles(None, each) for each in stores if all(each != node.store for node in nodes)]
    for disk in disks:  # its copy of the journal stands in for a lost first disk
        if _salt(disk / COPY) and all(_salt(node.store) != _disk_salt(disk) for node in nodes):
            nodes.append(NodeFiles(None, disk / COPY))
    for node in list(nodes):
        with suppress(OSError, ValueError):
            links = [each.link.resolve() for each in formers(node.store) if _salt(each.link)] if node.store else []
            nodes += [NodeFiles(None, each, is_former=True) for each in links if all(each != one.store for one in nodes)]
    for node in nodes:
        node.disks = [each for each in disks if _disk_salt(each) == _salt(node.store)]
        if node.store is not None and os.path.exists(node.store.parent / MARKER) and node.store.parent not in node.disks:
            node.disks.append(node.store.parent)
    if not nodes:
        raise InputError(f"{paths[0]} has only a further disk of a store", hint="name the node's directory too")
    return nodes


def _parts_in(path: Path) -> list[Path]:
    try:
        inside = sorted(path.iterdir())
    except OSError as error:
        raise InputError(f"cannot read the directory {path}: {error.strerror}") from None
    if found := [*_as_part(path)] or [part for each in inside for part in _as_part(each)]:
        return found
    raise InputError(
        f"{path} holds no node and no store",
        hint="name a node's directory, such as ~/.dds/node: it has node.toml, heads.sqlite and store/",
    )


def _as_part(path: Path) -> Iterator[Path]:
    if _is_node(path) or any(os.path.exists(path / marker) for marker in ("FORMAT", MARKER)):
        yield path
    elif _is_node(path / "node"):
        yield path / "node"


def _is_node(path: Path) -> bool:
    return any(os.path.exists(path / name) for name in _OF_A_NODE)


def _store_of(node: NodeHome, stores: Sequence[Path], disks: Sequence[Path]) -> Path | None:
    """What the user has named comes before where the node's links lead."""
    with suppress(OSError):
        salt = own_salt(node)
        named = [each for each in stores if salt and _salt(each) == salt]
        copies = [each / COPY for each in disks if salt and _disk_salt(each) == salt]
        places = [node.root / "store", *named, node.store_dir, *copies, *journal_copies(node)]
        return next((each.resolve() for each in places if os.path.exists(each / "FORMAT")), None)
    return None


def _salt(store: Path | None) -> bytes | None:
    with suppress(OSError, DDSError):
        return None if store is None else read_salt(store)
    return None


def _disk_salt(disk: Path) -> bytes:
    with suppress(OSError):
        if found := _DISK_NAME.fullmatch((disk / MARKER).read_bytes()):
            return bytes.fromhex(found[1].decode())
    return b""
