"""What users and strangers wrote is shown to people, and obeyed by no terminal."""

from __future__ import annotations

import io
import json
import logging
import sys
import unicodedata

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dds.apps.cli.common import exits
from dds.apps.cli.common.ledger_text import table
from dds.apps.cli.common.session import Session
from dds.apps.cli.content.ls import one_line, row
from dds.client.results import Entry
from dds.primitives.cid import cid_of
from dds.primitives.errors import PeerRefused
from dds.primitives.text import printable, printable_lines
from dds.runtime.logs import PlainLines
from harness.demo.stage import Stage

HOSTILE = "red\x1b[31m \x9b2J\r\x07 \u202egnp.exe [red]name[/red] \x00"
SHOWN = r"red\x1b[31m \x9b2J\r\x07 \u202egnp.exe [red]name[/red] \x00"


@given(st.text(st.characters()))
def test_nothing_of_any_text_steers_a_terminal(text: str) -> None:
    assert not {unicodedata.category(char) for char in printable(text)} & {"Cc", "Cs", "Zl", "Zp"}
    assert "\u202e" not in printable(text)
    assert printable(printable(text)) == printable(text)
    assert printable_lines(text).count("\n") == text.count("\n")


@pytest.mark.parametrize("text", ["名前 ünïcode", "全角\u3000空白", "می\u200cخواهم", "👩\u200d👩\u200d👧", r"C:\new", "50 %"])
def test_text_of_every_script_stays_as_it_is(text: str) -> None:
    assert printable(text) == text


def test_what_is_printed_through_a_session_is_escaped(capsys: pytest.CaptureFixture[str]) -> None:
    session = Session(verbose=True)
    session.result({"name": HOSTILE}, f"one\n{HOSTILE}")
    session.say(HOSTILE)
    session.detail(HOSTILE)
    assert capsys.readouterr() == (f"one\n{SHOWN}\n", f"{SHOWN}\n{SHOWN}\n")
    session.result(None, ["one\nforged", "two"])
    session.say("one\nforged")
    assert capsys.readouterr() == ("one\\nforged\ntwo\n", "one\\nforged\n")
    Session(json=True).result({"name": HOSTILE}, "")
    assert json.loads(capsys.readouterr().out) == {"name": HOSTILE}


def test_a_refusal_of_a_node_is_told_escaped_and_on_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    refused = PeerRefused(f"no\n{HOSTILE}", peer="p", status=400, remote_code="x", hint=HOSTILE)
    exits.tell_error(refused, as_json=False)
    assert capsys.readouterr().err == f"dds: no\\n{SHOWN}\nhint: {SHOWN}\n"
    exits.tell_error(refused, as_json=True)
    assert json.loads(capsys.readouterr().err)["error"]["message"] == f"no\n{HOSTILE}"


def test_logs_for_a_terminal_are_escaped() -> None:
    stream = io.StringIO()
    handler = logging.StreamHandler(stream)
    handler.setFormatter(PlainLines())
    try:
        raise ValueError(HOSTILE)
    except ValueError:
        record = logging.LogRecord("dds", logging.INFO, "", 1, "it said: %s\nforged", (HOSTILE,), sys.exc_info())
    handler.handle(record)
    first, *_, last = stream.getvalue().splitlines()
    assert first == f"it said: {SHOWN}\\nforged"
    assert last == f"ValueError: {SHOWN}"


def test_markup_in_a_name_is_shown_as_typed(capsys: pytest.CaptureFixture[str]) -> None:
    assert table(("name",), [(HOSTILE,)]).splitlines()[1] == SHOWN
    Stage().fact("file", HOSTILE, loud="[bold]")
    assert capsys.readouterr().out == f"   {'file':<14} [bold]{SHOWN}\n"


def test_a_listing_is_escaped_on_a_terminal_and_exact_in_a_pipe(
    monkeypatch: pytest.MonkeyPatch, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    names = ["plain", "raw-\udcff", "esc\x1b[2J", "two\nlines"]
    entries = [Entry(name, "file", 1, cid_of(b"x")) for name in names]
    shown = [row(entry, exact=True) for entry in entries]
    piped = "\n".join(row(entry, exact=True, name_of=one_line) for entry in entries)
    Session().result(None, shown, exact=piped)
    told = [line.split(b"  ")[-1] for line in capfdbinary.readouterr().out.split(b"\n")]
    assert told == [b"plain", b"raw-\xff", b"esc\x1b[2J", b"two\\nlines", b""]
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    Session().result(None, shown, exact=piped)
    told = [line.split(b"  ")[-1] for line in capfdbinary.readouterr().out.split(b"\n")]
    assert told == [b"plain", b"raw-\\xff", b"esc\\x1b[2J", b"two\\nlines", b""]
