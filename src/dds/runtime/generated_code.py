"""Caches the code that the standard library compiles during imports, in `__pycache__` next to the modules' bytecode.

Methods of dataclasses and named tuples, annotations and regular expressions are compiled from text at every start, which is a
third of a small command's time. The result depends only on the text and the interpreter, so an entry is never stale. Without a
usable file, or in a Python that compiles them in another way, commands only start more slowly.
Only our own programs use this, never the library.
"""

from __future__ import annotations

import collections
import dataclasses
import inspect
import marshal
import os
import re
import sys
import typing
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib.util import cache_from_source
from typing import Any, Final

from dds import platforms

FILE: Final = cache_from_source(__file__) + ".generated"  # of commands; a daemon adds its name
FILE_BYTES_MAX: Final = 8 << 20  # a larger cache is reset; all commands together need under half of this
CHECKSUM_BYTES: Final = 4
_COMPILES_ANNOTATIONS: Final = sys.modules[typing.ForwardRef.__module__]  # `typing`, or since Python 3.14 `annotationlib`


@contextmanager
def cached_in(path: str) -> Iterator[None]:
    """Use the cache file for imports inside the block, and add any missing entries to it. An outer block takes precedence."""
    if "exec" in vars(dataclasses):
        yield
        return
    cache = _Cache(_read(path))
    count, compile_pattern = len(cache.known), re.compile
    shadows = [  # a module's own names are found before the built-ins
        (vars(dataclasses), "exec", cache.execute),
        (vars(collections), "eval", cache.evaluate),
        (vars(inspect), "eval", cache.evaluate),
        (vars(_COMPILES_ANNOTATIONS), "compile", cache.code),
    ]
    for names, name, function in shadows:
        names[name] = function
    vars(re)["compile"] = cache.pattern
    try:
        yield
    finally:
        vars(re)["compile"] = compile_pattern
        for names, name, _ in shadows:
            del names[name]
        if len(cache.known) > count and not sys.dont_write_bytecode:
            _write(path, cache.known)


@contextmanager
def cached_until_ready(daemon: str, ready: Callable[[], None]) -> Iterator[Callable[[], None]]:
    """Use a daemon's own cache file while it starts. Yields what it calls in place of `ready`."""
    with ExitStack() as starting:
        starting.enter_context(cached_in(f"{FILE}.{daemon}"))

        def started() -> None:
            starting.close()
            ready()

        yield started


class _Cache:
    """Stands in for the functions that compile. Its entries are trusted like the bytecode beside them."""

    def __init__(self, known: dict[str, bytes]) -> None:
        self.known, self._compile_pattern = known, re.compile

    def code(self, text: str, filename: str, mode: str) -> Any:
        key = f"{mode} {filename} {text}"
        if key not in self.known:
            self.known[key] = marshal.dumps(compile(text, filename, mode, dont_inherit=True))
        return marshal.loads(self.known[key])  # noqa: S302 - see the class

    def execute(self, text: str, *namespaces: Any) -> None:
        exec(self.code(text, "<string>", "exec"), *namespaces)  # noqa: S102 - for `dataclasses`

    def evaluate(self, text: str, *namespaces: Any) -> Any:
        return eval(self.code(text.lstrip(" \t"), "<string>", "eval"), *namespaces)  # noqa: S307 - for the standard library

    def pattern(self, pattern: Any, flags: int = 0) -> re.Pattern[Any]:
        """Cache only module and class constants: a function's pattern may be user input."""
        if sys._getframe(1).f_code.co_flags & inspect.CO_OPTIMIZED or type(pattern) not in (str, bytes):
            return self._compile_pattern(pattern, flags)
        key = f"re {int(flags)} {pattern!r}"
        if key in self.known:
            return _assembled(pattern, self.known[key])
        compiled = self._compile_pattern(pattern, flags)
        with suppress(AttributeError, TypeError, ValueError):  # the internals of `re` have changed
            program = _program_of(compiled)
            if _assembled(pattern, program) == compiled:
                self.known[key] = program
        return compiled


def _program_of(compiled: re.Pattern[Any]) -> bytes:
    """The arguments, after the text, from which `re` assembles a pattern."""
    compiler, names = vars(re)["_compiler"], {index: name for name, index in compiled.groupindex.items()}
    code = compiler._code(compiler._parser.parse(compiled.pattern, compiled.flags), compiled.flags)
    by_index = tuple(map(names.get, range(compiled.groups + 1)))
    return marshal.dumps((compiled.flags, list(map(int, code)), compiled.groups, dict(compiled.groupindex), by_index))


def _assembled(pattern: str | bytes, program: bytes) -> re.Pattern[Any]:
    made: re.Pattern[Any] = sys.modules["_sre"].compile(pattern, *marshal.loads(program))  # noqa: S302 - see `_Cache`
    return made


def _checksum(data: bytes | memoryview) -> bytes:
    """The checksum also differs between interpreters."""
    return zlib.crc32(data, zlib.crc32(sys.version.encode())).to_bytes(CHECKSUM_BYTES)


def _read(path: str) -> dict[str, bytes]:
    with suppress(OSError), open(path, "rb") as file:
        checksum, data = file.read(CHECKSUM_BYTES), file.read(FILE_BYTES_MAX)
        if data and checksum == _checksum(data):
            known: dict[str, bytes] = marshal.loads(data)  # noqa: S302 - written by `_write`
            return known
    return {}


def _write(path: str, known: dict[str, bytes]) -> None:
    data, part = marshal.dumps(known), f"{path}.{os.getpid()}"
    try:
        with open(platforms.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644), "wb") as file:
            file.write(_checksum(data) + data)
        os.replace(part, path)
    except OSError:
        with suppress(OSError):
            os.unlink(part)
