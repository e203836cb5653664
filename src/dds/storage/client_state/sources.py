"""Spells the paths and the machine in a home's records, and decides which of several private namesakes gives its key."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from dds.platforms.machines import this_host
from dds.primitives.cid import CID
from dds.primitives.hashing import tagged_hash
from dds.primitives.text import printable, valid_name
from dds.protocol.histories import Machine
from dds.wire.histories import MACHINE_ID_BYTES

DIGEST_BYTES: Final = 16
ROOT_NAME: Final = "root"  # for the top of a file system or drive, which has no name
MACHINE_VARIABLE: Final = "DDS_MACHINE"
MACHINE_CHARACTERS_MAX: Final = 64  # of its name, as shown


def source_of(path: str | Path) -> str:
    """One spelling for all ways to name a path."""
    return os.path.realpath(path)


def typed_path(path: str | Path) -> str:
    """Absolute, with its symbolic links, also those by which the shell has reached the working directory."""
    directory = os.environ.get("PWD", "")
    if not os.path.isabs(path) and os.path.isabs(directory):
        with suppress(OSError):
            path = os.path.join(directory, path) if os.path.samefile(directory, os.path.curdir) else path
    parts = Path(path).parts
    if os.path.pardir in parts:  # the parent of a link is that of its target
        end = len(parts) - parts[::-1].index(os.path.pardir)
        path = os.path.join(os.path.realpath(Path(*parts[:end])), *parts[end:])
    return os.path.abspath(path)


def called_name(path: str | Path) -> str:
    """The name of a path's history, unless the user gives another."""
    return valid_name(os.path.basename(os.path.abspath(path))) or ROOT_NAME


def directory_identity(directory: Path) -> bytes:
    """Differs for a copy, also for one that takes the original's place."""
    try:
        inode = os.stat(directory).st_ino
    except OSError:
        inode = 0
    return os.fsencode(f"{source_of(directory)} {inode}")


def named_machine() -> str:
    return os.environ.get(MACHINE_VARIABLE, "").strip()


def machine_of(home: bytes, directory: Path, *forks: bytes) -> Machine:
    """The machine of the home with this id and directory, unless the user has named it. A copied home is another machine."""
    if name := named_machine():
        facts = [os.fsencode(name)]
    else:
        name, host = this_host()
        facts = [home, directory_identity(directory), *host, *forks]
    digest = tagged_hash(b"dds/machine/v1", repr(facts).encode())
    return Machine(digest[:MACHINE_ID_BYTES], printable(valid_name(name))[:MACHINE_CHARACTERS_MAX], home)


def path_digest(source: bytes) -> bytes:
    """For a row that outlives an erasure, and so must not hold the name."""
    return tagged_hash(b"dds/checked-source/v1", source)[:DIGEST_BYTES]


class Keyed(NamedTuple):
    """A private object."""

    cid: CID
    salt: bytes
    histories: set[bytes]


def newest_version(namesakes: Sequence[Keyed], updated: bytes = b"") -> Keyed | None:
    """Which of the private objects of one name, newest first, that name means; None if that would be a guess between keys.
    `updated`: the history that is being continued, whose own versions are preferred.
    """
    own = next((at for at, each in enumerate(namesakes) if updated in each.histories), None)
    if own is None:
        chosen, rivals = namesakes[0], [each for each in namesakes if not each.histories & namesakes[0].histories]
    else:  # a newer one of unknown source may have replaced its key
        chosen, rivals = namesakes[own], [each for each in namesakes[:own] if not each.histories]
    return chosen if all(each.salt == chosen.salt for each in rivals) else None
