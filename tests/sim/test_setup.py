"""The offers of `dds network join` and `dds setup`, with production parameters in virtual time.

On a real terminal: tests/e2e/test_first_minutes.py.
"""

import asyncio
import getpass
import io
import os
import re
import shutil
import sys
from itertools import count
from pathlib import Path
from unittest.mock import patch

import pytest

from dds import platforms
from dds.apps.cli import main as cli
from dds.apps.cli.common import exits
from dds.primitives.errors import InputError
from dds.primitives.money import TOKEN
from dds.storage.homes import key_backup
from dds.storage.homes.server_lock import server_lock
from tests.sim.test_restore import data, wait_days
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

FILES = {"diary.txt": data(1, 900), "2026/beach.jpg": data(2, 1_200_000)}
QUESTIONS_MAX = 20


class Keyboard(io.TextIOBase):
    """`answer(question)` returns a line, or raises."""

    def __init__(self, screen, answer):
        self._screen = screen
        self._answer = answer
        self.questions = []

    def isatty(self):
        return True

    def readline(self):
        self.questions.append(self._screen().splitlines()[-1])
        assert len(self.questions) < QUESTIONS_MAX, self._screen()
        typed = self._answer(self.questions[-1])
        print(file=sys.stderr)
        return typed + "\n"


class Laptop:
    """A machine with a user's directory, and a terminal."""

    def __init__(self, it, name):
        self.it = it
        self.host = it.world.new_host(name)
        self.directory = it.world.root / f"{name}-user"
        self.directory.mkdir()
        self.questions = []

    async def type(self, line, answer=lambda question: "", status=0, *, notes=False):
        """Returns what the terminal showed. By default, Enter is pressed at every question. `notes`: a generated passphrase is
        typed back.
        """

        def reply(question):
            return answer(question) or (passphrase_in(screen()) if notes and "from your note" in question else "")

        def screen():
            return program.process.stdout.getvalue() + program.process.stderr.getvalue()

        # Simulated processes share one working directory.
        words = [self.directory / each if each.endswith((".age", "restored")) else each for each in line.split()[1:]]
        argv = [*map(str, words), "--home", str(self.host.home.root)]
        keyboard = Keyboard(screen, reply)
        with (
            patch.dict(os.environ, HOME=str(self.directory), TERM="dumb"),
            patch.object(sys, "stdin", keyboard),
            patch.object(type(sys.stdout), "isatty", lambda _: True),
            patch.object(getpass, "getpass", lambda prompt: keyboard.readline()[:-1]),
            patch.object(platforms, "discard_typed", lambda: None),
        ):
            program = self.it.world.begin(self.host, line[:20], (), lambda _: cli.run(argv))
            await asyncio.wait([program.exited])
        self.questions = keyboard.questions
        assert program.exited.result() == status, screen()
        return screen()

    async def join(self, gift=10, **how):
        words = ("--gift", gift, "--yes") if gift else ()
        made = await self.it.dds(self.it.home, "network invite", *words)
        return await self.type(f"dds network join {made['invitation']}", **how)

    async def states(self):
        return {each["name"]: each["state"] for each in (await self.it.dds(self.host, "setup"))["safeguards"]}


def passphrase_in(shown):
    return re.search(r"Write down its passphrase: (\S+)", shown)[1]


def saying(**answers):
    """Answers the questions that contain a word, each answer once."""
    left = {word: list(lines) for word, lines in answers.items()}
    return lambda question: next((lines.pop(0) for word, lines in left.items() if word in question and lines), "")


async def a_default_member_returns_after_two_years(world):
    it = await village(world, 4, with_content=False)
    old, new, careless = (Laptop(it, name) for name in ("old", "new", "careless"))
    shown = await old.join(notes=True)
    await careless.join(answer=saying(Renew=["n"]))
    folder = it.users.write({f"photos/{name}": raw for name, raw in FILES.items()}, "my") / "photos"
    for each in old, careless:
        stored = await it.dds(each.host, "put", folder, "--private", "--yes")
    shutil.copy(re.search(r"1\. Copy (\S+) to another machine", shown)[1], new.directory)
    shutil.rmtree(old.directory)
    shutil.rmtree(old.host.home.root)
    await wait_days(world, 2 * 365 + 1)
    for line in re.findall(r"^  (dds .*)", shown, re.MULTILINE):
        await new.type(line, lambda question: passphrase_in(shown))
    restored = new.directory / "restored/objects/photos"
    assert {name: (restored / name).read_bytes() for name in FILES} == FILES
    assert set((await new.states()).values()) == {"done", "missing"} and (await new.states())["alerts"] == "missing"
    assert not (await world.dds(careless.host, "get", stored["link"], "-o", it.users.write({}, "out"))).ok


async def a_mistyped_passphrase_is_asked_for_again(world):
    it = await village(world, 4, with_content=False)
    old, new = Laptop(it, "old"), Laptop(it, "new")
    shown = await old.join()
    shutil.copy(file := Path(re.search(r"1\. Copy (\S+) to another machine", shown)[1]), new.directory)

    def decrypt(raw, passphrase):  # simulated backups are not encrypted
        if passphrase != passphrase_in(shown):
            raise InputError("cannot decrypt the file")
        return raw

    with patch.object(key_backup, "decrypt", decrypt):
        await new.type(f"dds key restore {file.name}", lambda question: "wrong", status=exits.BAD_INPUT)
        assert len(new.questions) == 3
        typed = iter(["wrong", passphrase_in(shown)])
        assert "try again" in await new.type(f"dds key restore {file.name}", lambda question: next(typed))


async def every_question_is_interrupted(world):
    it = await village(world, 4, with_content=False)
    for number in count():
        laptop = Laptop(it, f"laptop-{number}")
        error, status = [(exits.Interrupted, exits.INTERRUPTED), (EOFError, exits.FAILED)][number % 2]
        asked = count()

        def answer(question, number=number, error=error, asked=asked):
            if next(asked) == number:
                raise error
            return ""

        shown = await laptop.join(answer=answer, status=status, notes=True)
        assert "run: dds setup" in shown
        files = list(laptop.directory.glob("*.age"))
        assert bool(files) == ("Write down its passphrase" in shown), "no backup is left with an unknown passphrase"
        is_last = "webhook" in laptop.questions[-1]
        noted = [passphrase_in(shown)] if "has forgotten" in shown else []
        await laptop.type("dds setup", saying(passphrase=noted), notes=True)
        assert len(list(laptop.directory.glob("*.age"))) == 1
        assert await laptop.states() == DEFAULT_STATES
        if is_last:
            assert number == 6
            return


DEFAULT_STATES = {"key backup": "done", "working key": "done", "automatic renewal": "done", "alerts": "missing"}


async def a_reader_gets_tokens_and_notes_the_passphrase(world):
    it = await village(world, 3, with_content=False)
    laptop = Laptop(it, "reader")
    home = laptop.host.home
    passphrase = passphrase_in(await laptop.join(gift=0))
    assert await laptop.states() == DEFAULT_STATES | dict.fromkeys(["key backup", "working key", "automatic renewal"], "later")
    await world.pay((await it.dds(laptop.host, "wallet show"))["account"])
    world.power_off(world.nodes[2])
    shown = await laptop.type("dds setup", saying(note=[passphrase[:-1], passphrase]))
    assert "only 2 of 3 answer" in shown and "correct your note" in shown and "has forgotten the passphrase" in shown
    assert not [path for path in home.root.rglob("*") if path.is_file() and passphrase.encode() in path.read_bytes()]
    (file,) = laptop.directory.glob("*.age")
    (secret := world.root / "secret").write_text(passphrase)
    refused = await world.dds(laptop.host, "key protect", "--backup", file, "--passphrase-file", secret, "--yes")
    assert refused.status == exits.UNAVAILABLE and "nothing has changed" in refused.stderr

    await world.start(world.nodes[2]).started()
    await it.dds(laptop.host, "put", it.users.write(FILES, "photos"), "--yes")  # the root can still store
    with server_lock(home, shared=True):  # as a running S3 server holds it
        assert "Stop this home's gateway and S3 server" in await laptop.type("dds setup")
    assert (await laptop.states())["working key"] == "missing"
    file.rename(stick := world.root / "stick.age")
    await laptop.type("dds setup", saying(Where=[str(stick)], passphrase=[passphrase]))
    assert await laptop.states() == DEFAULT_STATES, "the working key has inherited the renewal"
    await it.dds(laptop.host, "renew", "--auto", "off")
    await laptop.type("dds setup")
    assert len(laptop.questions) == 2 and (await laptop.states())["automatic renewal"] == "missing"


async def bad_answers_are_asked_again(world):
    it = await village(world, 3, with_content=False)
    laptop = Laptop(it, "laptop")
    (laptop.directory / "taken").touch()
    (stick := laptop.directory / "stick").mkdir()
    places = ["~/taken", str(laptop.host.home.root / "keys.age"), "~/absent/keys.age", "~/stick"]
    mine = "a passphrase of my own"
    answer = saying(Where=places, Its=["short", mine, mine], again=["another", mine], copied=["y"], webhook=["not a URL"])
    shown = await laptop.join(answer=answer)
    for problem in "already exists", "inside the home", "not a directory", "too easy", "differ", "not a valid URL":
        assert problem in shown
    assert [each.name for each in stick.iterdir()] == ["dds-keys-simulated.age"] and mine not in shown
    assert await laptop.states() == DEFAULT_STATES
    assert 8.9 * TOKEN < (await it.dds(laptop.host, "wallet show"))["balance"] <= 9 * TOKEN


async def a_revocation_is_mistyped_and_declined(world):
    it = await village(world, 3, with_content=False)
    old, new = Laptop(it, "old"), Laptop(it, "new")
    passphrase = passphrase_in(await old.join(notes=True))
    file = Path(shutil.copy(next(old.directory.glob("*.age")), new.directory)).name
    for line in "key revoke m@in --unused", "key fund m@in 1", "key add m@in":
        assert "not a name for a key" in await old.type(f"dds {line} --backup {file}", status=exits.BAD_INPUT)
        assert not old.questions
    shown = await old.type(f"dds key fund mian 1 --backup {file}", saying(passphrase=[passphrase]), exits.NOT_FOUND)
    assert shown.index("knows no key called mian, only main") < shown.index("passphrase")
    assert file in await old.type("dds key backup again.age", status=exits.BAD_INPUT) and not old.questions

    revoke = f"dds key revoke main --unused --backup {file}"
    await new.type(revoke, saying(passphrase=[passphrase], Revoke=["y"], Give=["n"]), exits.BAD_INPUT)
    assert "has no key yet" in await new.type("dds list", status=exits.BAD_INPUT)
    assert not new.host.home.identity_file.exists()
    await new.type(f"{revoke} --yes", saying(passphrase=[passphrase]))
    assert await new.states() == DEFAULT_STATES


def test_a_default_member_gets_a_folder_back_two_years_after_losing_the_machine(tmp_path):
    play(a_default_member_returns_after_two_years, tmp_path)


@pytest.mark.parametrize(
    "story",
    [
        every_question_is_interrupted,
        a_reader_gets_tokens_and_notes_the_passphrase,
        bad_answers_are_asked_again,
        a_mistyped_passphrase_is_asked_for_again,
        a_revocation_is_mistyped_and_declined,
    ],
)
def test_the_offers(story, tmp_path):
    play(story, tmp_path)
