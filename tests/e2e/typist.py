"""Types a page's commands into a terminal, and answers their questions as a reader would."""

import os
import pty
import re
import select
import shlex
import subprocess
import sys
import termios
from collections.abc import Mapping
from pathlib import Path

import pytest

from dds.runtime.pidfds import open_pidfd
from tests.e2e import warm_dds
from tests.e2e.devnet_cli import Program
from tests.support.pages import shell_blocks
from tests.support.patience import HANG_S

ANY_QUESTION = rb"\[[^\]\n]+\]: "  # that shows its default
NOTED = {rb"(?s)Write down its passphrase: (\S+).*from your note \[later\]: ": rb"\1\n"}
ANSWERS = {  # the first that matches counts, and its answer may name groups of the question
    rb"\[y/N\]:\s*": b"y\n",
    rb"(?i)(passphrase|confirmation|the same again)( \[[^\]\n]+\])?: ": b"correct horse battery\n",
    ANY_QUESTION: b"\n",
}
NO_SYSTEMD = Path(__file__).with_name("no_systemd")
USER_SYSTEMD = Path(__file__).with_name("user_systemd")


class Machine:
    """A user's directory and shell variables. `words` maps the pages' placeholders to what this user types instead."""

    def __init__(self, directory: Path, words: Mapping[str, str] | None = None, *, warm: bool = True) -> None:
        directory.mkdir(exist_ok=True)
        self.directory, self.words, self._warm = directory, dict(words or {}), warm
        self.answers = ANSWERS
        self.dds = Program(directory / ".dds")
        path = f"{NO_SYSTEMD}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        inherited = {name: value for name, value in os.environ.items() if name not in ("DDS_HOME", "XDG_CONFIG_HOME")}
        self.variables = inherited | {"HOME": str(directory), "PATH": path, "TERM": "dumb"}

    def use_timers(self) -> None:
        self.variables["PATH"] = f"{USER_SYSTEMD}:{self.variables['PATH']}"

    def type(self, script: str, answers: Mapping[bytes, bytes] | None = None) -> str:
        """Run the script, in which every command must succeed. Returns what the terminal showed."""
        for placeholder, word in self.words.items():
            script = re.sub(rf"\b{re.escape(placeholder)}\b", word, script)
        function, descriptors = warm_dds.shell_function() if self._warm else ("", ())
        terminal, device = pty.openpty()
        termios.tcsetwinsize(device, (50, 200))
        saved = self.directory / ".variables"
        checked = script.replace(" && ", " || exit; ")  # -e ignores a failure before &&
        with subprocess.Popen(
            ["bash", "-eau", "-o", "pipefail", "-c", f"{function}\n{checked}\nenv -0 > {shlex.quote(str(saved))}"],
            cwd=self.directory,
            env=self.variables,
            stdin=device,
            stdout=device,
            stderr=device,
            pass_fds=descriptors,
            start_new_session=True,
        ) as shell:
            try:
                shown = _converse(terminal, shell, self.answers if answers is None else answers)
            finally:
                shell.kill()
                os.close(terminal)
                os.close(device)
        print(f"--- {self.directory.name}\n{script}\n{shown}")
        assert shell.returncode == 0, f"{script}\n{shown}"
        self.variables = dict(entry.split("=", 1) for entry in saved.read_text().split("\0") if entry)
        return shown


def _converse(terminal: int, shell: subprocess.Popen[bytes], answers: Mapping[bytes, bytes]) -> str:
    shown, answered, exited = b"", 0, open_pidfd(shell.pid)
    try:
        while terminal in (ready := select.select([terminal, exited], [], [], HANG_S)[0]):
            shown += os.read(terminal, 1 << 16)
            for question, answer in answers.items():
                if asked := re.search(question + rb"\Z", shown[answered:]):
                    answered = len(shown)
                    os.write(terminal, asked.expand(answer))
                    break
    finally:
        os.close(exited)
    if not ready:
        pytest.fail(f"the script hangs after:\n{shown.decode()}")
    shell.wait()
    return shown.decode().replace("\r\n", "\n")


class Page:
    """The blocks of a page that have not been typed yet."""

    def __init__(self, path: Path) -> None:
        self.left = [block for block in shell_blocks(path) if block.is_run]

    def follow(self, machine: Machine, *headings: str) -> str:
        """Type the blocks under these headings, or all that are left."""
        assert set(headings) <= {block.heading for block in self.left}
        wanted = [block.heading for block in self.left if not headings or block.heading in headings]
        return "".join(self.step(machine, heading) for heading in wanted)

    def step(self, machine: Machine, heading: str) -> str:
        """Type the next block under a heading."""
        block = next(block for block in self.left if block.heading == heading)
        self.left.remove(block)
        return machine.type(block.script)
