"""What makes commands start quickly changes nothing else: the shortcut past typer's parser, and the cache of generated code."""

import dataclasses
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dds.apps.cli.common import shortcut
from dds.apps.cli.common.session import Command, Session
from dds.apps.cli.main import COMMANDS, GROUPS, declared, prepared
from dds.runtime import generated_code
from tests.support.patience import HANG_S

VALUES = ("7", "0", "70000", "-1", "-", "", "a b", "hot")


def lines(command: Any, words: list[str]) -> Iterator[list[str]]:
    """Of every command: with too few and too many arguments, and with each option in each spelling."""
    if hasattr(command, "commands"):
        for name, inner in command.commands.items():
            yield from lines(inner, [*words, name])
        return
    needed = ["x" for each in command.params if each.param_type_name == "argument" and each.required]
    yield from ([*words, *["x"] * count] for count in range(4))
    yield ["--home", "a", words[0], "--json", *words[1:], *needed, "--home=b", "-v"]
    for option in (each for each in command.params if each.param_type_name == "option"):
        for flag in (*option.opts, *option.secondary_opts) if option.name not in ("home", "json", "verbose") else ():
            yield from ([*words, flag, *needed], [*words, *needed, flag, "1", f"{flag}=2"])
            yield from ([*words, flag, value, *needed] for value in (() if option.is_flag else VALUES))


def test_what_the_shortcut_accepts_typer_reads_the_same(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[str] = []
    run = Command.run

    def record(session: Any, **values: Any) -> None:
        calls.append(repr((dataclasses.replace(session, given=sorted(session.given)), sorted(values.items()))))

    monkeypatch.setattr("dds.apps.cli.common.session.parse_rate", str)
    monkeypatch.setattr("dds.apps.cli.common.session.with_units", lambda values, say, may_ask: values)
    monkeypatch.setattr(Command, "run", lambda self, *rest: run(Command(record, transfers=False), *rest))
    commands = {name: declared(name)[name] for name in (*COMMANDS, *GROUPS)}
    accepted = 0
    for argv in lines(prepared(""), []):
        call = shortcut.read(commands, argv)
        if call is None:
            continue
        call.command.run(Session(), call.values, call.given)
        prepared("")(args=argv, prog_name="dds", standalone_mode=False)
        assert calls.pop() == calls.pop(), argv
        accepted += 1
    assert accepted > 1000


@pytest.mark.parametrize("line", ["ls", "get a b", "get a --help", "get a -qf", "get a --out", "get -- a", "node", "nothing"])
def test_help_mistakes_and_rare_forms_are_left_to_typer(line: str) -> None:
    assert shortcut.read(declared("get") | declared("ls") | declared("node"), line.split()) is None


def test_a_get_loads_neither_typer_nor_the_ledger() -> None:
    program = (
        "import sys, dds.client.session; from dds.apps.cli.main import declared; "
        "from dds.apps.cli.common.shortcut import read; read(declared('get'), ['get', 'x']).values; "
        "print(*(name for name in sys.modules if name.startswith(('typer', 'pydantic', 'dds.ledger', 'aiohttp', 'numpy'))))"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=HANG_S, check=True)
    assert set(done.stdout.split()) <= {"dds.ledger_client", "dds.ledger_client.spending"}  # only the limit on payments


def test_generated_code_is_compiled_once_and_a_damaged_file_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file, compiled = tmp_path / "cache", []
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    monkeypatch.setattr(generated_code, "compile", lambda *a, **k: compiled.append(a) or compile(*a, **k), raising=False)

    def compiles(path: Path, default: int) -> bool:
        compiled.clear()
        with generated_code.cached_in(str(path)):
            point = dataclasses.make_dataclass("Point", [("x", int, default)], frozen=True)
        assert point() == point(default) != point(9) and repr(point()) == f"Point(x={default})"
        return bool(compiled)

    assert compiles(file, 1) and not compiles(file, 2)
    whole = file.read_bytes()
    for damaged in (b"", whole[:-1], whole[:100] + bytes(50) + whole[150:]):
        file.write_bytes(damaged)
        assert compiles(file, 1) and not compiles(file, 1)
    assert compiles(tmp_path / "no directory/cache", 1)
    assert "exec" not in vars(dataclasses)


def test_a_module_loads_alike_from_the_cache_and_a_functions_pattern_is_not_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = """
import inspect, re, typing
class Pair(typing.NamedTuple):
    left: "int"
    right: "list[str]" = []
def search(text: " str"): return re.compile(text)
PATTERNS = re.compile(r"(?P<word>[a-zé]+)(\\d)?", re.IGNORECASE), re.compile(rb"(?s)a.|b"), search("the user's input")
FOUND = PATTERNS[0].search("1 CafÉ").groupdict(), PATTERNS[0].search("a").lastgroup, PATTERNS[1].findall(b"a\\nb")
TYPES = Pair(1), typing.get_type_hints(Pair), inspect.get_annotations(search, eval_str=True)
"""

    def load() -> list[object]:
        names: dict[str, object] = {"__name__": __name__}
        exec(compile(source, "module", "exec", dont_inherit=True), names)
        return [names[name] for name in ("PATTERNS", "FOUND", "TYPES")]

    file, expected, plain = tmp_path / "cache", load(), re.compile
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    with generated_code.cached_in(str(file)):
        assert load() == expected
    assert b"P<word>" in file.read_bytes() and b"list[str]" in file.read_bytes() and b"input" not in file.read_bytes()
    monkeypatch.setattr(generated_code, "compile", None, raising=False)
    monkeypatch.setattr(generated_code, "_program_of", lambda _: pytest.fail("compiled again"))
    with generated_code.cached_in(str(file)):
        assert load() == expected
    assert re.compile is plain
