"""Injects and undoes faults on a devnet node's real process and files.

    kill    SIGKILL, and started again at the end
    stop    SIGTERM, likewise
    pause   SIGSTOP: it keeps its connections but does not respond
    cut     it keeps running, but is unreachable and cannot reach the ledger (cable.py)
    full    it is restarted with a quota equal to its usage, so that it accepts nothing more
    flip    one bit of one fragment's file is flipped while the node runs; only the network repairs that

harness/soak/plan.py chooses the times and the nodes.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from random import Random
from typing import Final

from dds.devnet.devnet import Devnet
from dds.primitives.units import MIB
from dds.storage.fragments.index import OWN_FILE, State
from dds.storage.homes.home import load_node_config, write_node_config

INDEX_NAME: Final = "index.db"
FULL_ROOM_BYTES: Final = MIB  # left to a full node: its journal grows while it frees space


class Kind(StrEnum):
    KILL = "kill"
    STOP = "stop"
    PAUSE = "pause"
    FULL = "full"
    FLIP = "flip"
    CUT = "cut"


@dataclass(frozen=True, slots=True)
class Flip:
    """One flipped bit in a file."""

    node: str
    file: Path
    offset: int
    byte: int  # the original value

    @property
    def is_open(self) -> bool:
        """Return whether the bit is still wrong, in a fragment that the node counts as held."""
        try:
            with self.file.open("rb") as file:
                file.seek(self.offset)
                if file.read(1) == bytes((self.byte,)):
                    return False
        except FileNotFoundError:
            return False
        return self._is_held()

    def _is_held(self) -> bool:
        """Ask the node's index, which may be read while the node runs."""
        query = "SELECT 1 FROM fragments WHERE home = ? AND place = ? AND state = ?"
        try:
            with closing(self._index()) as index:
                row = index.execute(query, (OWN_FILE, int(self.file.stem), State.COMMITTED)).fetchone()
        except sqlite3.Error:  # it is being rebuilt: check again later
            return True
        return row is not None

    def segments(self) -> set[bytes]:
        """List the segments that use the fragment; empty if the node's index is unavailable."""
        query = "SELECT segment FROM fragments JOIN refs USING(root) JOIN holds USING(hid) WHERE home = ? AND place = ?"
        try:
            with closing(self._index()) as index:
                return {segment for (segment,) in index.execute(query, (OWN_FILE, int(self.file.stem)))}
        except sqlite3.Error:
            return set()

    def _index(self) -> sqlite3.Connection:
        return sqlite3.connect(f"{(self.file.parents[2] / INDEX_NAME).as_uri()}?mode=ro", uri=True)


def flip_bit(devnet: Devnet, name: str, chance: Random) -> Flip | None:
    """Flip a bit of a stored fragment. Returns None if the node has no fragment in a file of its own."""
    files = sorted((devnet.node_home(name).store_dir / "frags").glob("*/*.frag"))
    if not files:
        return None
    chosen = chance.choice(files)
    try:
        with chosen.open("r+b") as file:
            offset = chance.randrange(os.fstat(file.fileno()).st_size)
            file.seek(offset)
            byte = file.read(1)[0]
            file.seek(offset)
            file.write(bytes((byte ^ 1 << chance.randrange(8),)))
    except FileNotFoundError, ValueError:  # it has just been deleted
        return None
    return Flip(name, chosen, offset, byte)


def begin(devnet: Devnet, kind: Kind, name: str) -> None:
    """
    Raises:
        DDSError: the node fails to restart.
    """
    match kind:
        case Kind.KILL:
            devnet.kill([name])
        case Kind.STOP:
            devnet.stop([name])
        case Kind.PAUSE:
            devnet.pause([name])
        case Kind.FULL:
            store = devnet.node_home(name).store_dir
            used = sum(path.stat().st_size for path in store.rglob("*") if path.is_file())
            _restart_with(devnet, name, used + FULL_ROOM_BYTES)
        case Kind.FLIP:
            raise ValueError("a bit is turned by flip_bit")
        case Kind.CUT:
            raise ValueError("a link is cut at its Cable")


def end(devnet: Devnet, kind: Kind, name: str, capacity_bytes: int) -> None:
    """Undo the fault. `capacity_bytes` is the node's normal quota. Raises like `begin`."""
    if kind == Kind.FULL:
        _restart_with(devnet, name, capacity_bytes)
    else:
        devnet.restore([name])


def _restart_with(devnet: Devnet, name: str, capacity_bytes: int) -> None:
    devnet.stop([name])
    file = devnet.node_home(name).config_file
    write_node_config(file, replace(load_node_config(file), capacity_bytes=capacity_bytes))
    devnet.start([name])
