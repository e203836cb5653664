"""The interface that each compared system implements."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, ExitStack, suppress
from pathlib import Path
from typing import ClassVar, Final, Protocol

import psutil

from benchmarks.compare.programs import Programs

CLIENT, NODES_ROLE, LEDGER = "client", "nodes", "ledger"
INHERITED: Final = ("PATH", "PYTHONPATH", "LANG", "LD_LIBRARY_PATH")  # no proxies, no addresses of exporters
IDLE_WINDOW_S: Final = 15.0


class Session(Protocol):
    """A programmatic client with persistent connections."""

    async def put(self, data: bytes) -> str: ...

    def read(self, name: str) -> AsyncIterator[bytes]: ...


class System(ABC):
    """One network below `root`. It stops when `stack` closes."""

    name: ClassVar[str]
    program: ClassVar[Path]
    left_out: ClassVar[tuple[str, ...]] = ()  # cases
    has_rounds: ClassVar[bool] = False  # otherwise every case runs once
    has_local_daemon: ClassVar[bool] = True  # the user's bytes cross loopback once on the user's own machine
    idle_window_s = IDLE_WINDOW_S
    idle_wait_s = 0.0  # after a put, until it reaches its steady state

    def __init__(self, root: Path, stack: ExitStack) -> None:
        self.root, self.stack = root, stack
        inherited = {name: os.environ[name] for name in INHERITED if name in os.environ}
        self.programs = Programs(stack, {**inherited, "HOME": str(root), "TMPDIR": str(root)})

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def version(self) -> str: ...

    @abstractmethod
    def put(self, source: Path) -> str:
        """Store a file or directory by command; return its address."""

    @abstractmethod
    def get(self, name: str, out: Path) -> None: ...

    @abstractmethod
    def session(self) -> AbstractAsyncContextManager[Session]: ...

    @abstractmethod
    def roles(self) -> dict[int, str]:
        """The daemons by pid."""

    def processes(self) -> dict[int, str]:
        """The daemons and their child processes."""
        found = self.roles()
        for process in psutil.process_iter():
            with suppress(psutil.NoSuchProcess):
                if process.ppid() in found:
                    found.setdefault(process.pid, found[process.ppid()])
        return found


class Spread(System):
    """A system that survives the loss of nodes."""

    @abstractmethod
    def data_holders(self, name: str) -> list[int]:
        """The pids of the nodes with its data fragments, those with most first. Without them, a read must decode."""

    @abstractmethod
    def wait_for_nodes(self) -> None:
        """Wait until all nodes are usable."""
