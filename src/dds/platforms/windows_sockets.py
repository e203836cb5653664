"""Readiness callbacks for sockets, which asyncio's default loop on Windows lacks.

The selector loop has them, but fails above 512 sockets, and a program that uses `Client` chooses its own loop. So a thread
polls, one round at a time: the loop hands it the watched sockets, and runs the callbacks of those that it reports.
Source: the Winsock documentation of WSAPoll.
"""

from __future__ import annotations

import ctypes
import socket
import sys
import threading
from asyncio import AbstractEventLoop
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from typing import ClassVar, Final

assert sys.platform == "win32"

CLOSED_CHECK_S: Final = 1  # the thread ends this long after its loop
WAKE_BYTES_MAX: Final = 64  # each round is woken with one
_READ, _WRITE = 0x100, 0x10  # POLLRDNORM, POLLWRNORM
_BROKEN: Final = 0x7  # POLLERR, POLLHUP, POLLNVAL

_winsock = ctypes.WinDLL("ws2_32")


class _PollFd(ctypes.Structure):
    _fields_ = (("fd", ctypes.c_size_t), ("events", ctypes.c_short), ("revents", ctypes.c_short))


@dataclass(frozen=True, slots=True)
class _Watch:
    fd: int
    event: int
    callback: Callable[[], object]


class Readiness:
    """Its methods are called on the loop, and mean what the loop's own do."""

    _by_loop: ClassVar[dict[AbstractEventLoop, Readiness]] = {}

    @classmethod
    def of(cls, loop: AbstractEventLoop) -> Readiness:
        return cls._by_loop.get(loop) or cls._by_loop.setdefault(loop, cls(loop))

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._watches: dict[tuple[int, int], _Watch] = {}
        self._rounds: SimpleQueue[list[_Watch]] = SimpleQueue()
        self._waker, self._woken = socket.socketpair()
        self._waker.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._woken.setblocking(False)
        self._is_current = False  # a round with all the watches is under way
        threading.Thread(target=self._poll_rounds, name="dds-sockets", daemon=True).start()
        self._start_round()

    def add_reader(self, fd: int, callback: Callable[[], object]) -> None:
        self._set(fd, _READ, callback)

    def add_writer(self, fd: int, callback: Callable[[], object]) -> None:
        self._set(fd, _WRITE, callback)

    def remove_reader(self, fd: int) -> None:
        self._set(fd, _READ, None)

    def remove_writer(self, fd: int) -> None:
        self._set(fd, _WRITE, None)

    def _set(self, fd: int, event: int, callback: Callable[[], object] | None) -> None:
        if callback is not None:
            self._watches[fd, event] = _Watch(fd, event, callback)
        elif self._watches.pop((fd, event), None) is None:
            return
        if self._is_current:
            self._is_current = False
            self._waker.send(b"!")

    def _start_round(self) -> None:
        self._is_current = True
        self._rounds.put(list(self._watches.values()))

    def _end_round(self, ready: list[_Watch]) -> None:
        self._is_current = False
        try:
            for watch in ready:
                if self._watches.get((watch.fd, watch.event)) is watch:  # a new socket may have a closed one's number
                    watch.callback()
        finally:
            self._loop.call_soon(self._start_round)  # after the tasks that the callbacks have woken

    def _poll_rounds(self) -> None:
        with self._waker, self._woken:
            while not self._loop.is_closed():
                with suppress(Empty, RuntimeError):  # the latter if the loop has just closed
                    self._loop.call_soon_threadsafe(self._end_round, self._poll(self._rounds.get(timeout=CLOSED_CHECK_S)))
            self._is_current = False
        del self._by_loop[self._loop]

    def _poll(self, watches: list[_Watch]) -> list[_Watch]:
        events = {self._woken.fileno(): _READ}
        for watch in watches:
            events[watch.fd] = events.get(watch.fd, 0) | watch.event
        polled = (_PollFd * len(events))(*(_PollFd(*each) for each in events.items()))
        _winsock.WSAPoll(polled, len(polled), CLOSED_CHECK_S * 1000)  # it fails if a socket was just closed
        with suppress(BlockingIOError):
            self._woken.recv(WAKE_BYTES_MAX)
        found = {each.fd: each.revents for each in polled}
        return [watch for watch in watches if found[watch.fd] & (watch.event | _BROKEN)]
