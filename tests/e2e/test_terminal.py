"""The program at a real terminal, and without its standard streams."""

import asyncio
import os
import signal
import subprocess
from contextlib import suppress

import psutil
import pytest

from tests.e2e.devnet_cli import COMMAND, wait_until
from tests.integration.node.test_sealed_content import connect
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e
BAR_BEGINS, BAR_ENDS = b"\x1b[?25l", b"\x1b[?25h"  # it hides the cursor


def asked(home, source, answer):
    """The exit code of a put that is given keys or a signal at its question."""
    screen, terminal = os.openpty()
    argv = [*COMMAND, "put", "--home", home, "--class", "custom", "-k", "2", "-m", "1", source]
    with subprocess.Popen(argv, stdin=terminal, stderr=terminal, env=os.environ | {"TERM": "xterm"}) as put:
        os.close(terminal)
        try:
            shown = b""
            while b"Store it?" not in shown:
                shown += os.read(screen, 4096)
            assert 0 <= shown.rfind(BAR_BEGINS) < shown.rfind(BAR_ENDS)
            wait_until(lambda: psutil.Process(put.pid).status() == psutil.STATUS_SLEEPING)
            os.write(screen, answer) if isinstance(answer, bytes) else put.send_signal(answer)
            afterwards = b""
            with suppress(OSError):  # its end
                while more := os.read(screen, 4096):
                    afterwards += more
            assert (BAR_BEGINS in afterwards) == (answer == b"y\n"), "the bar returns only if there is progress"
            return put.wait(HANG_S)
        finally:
            os.close(screen)


async def test_the_question_of_a_put_is_seen_and_one_signal_ends_it(tmp_path):
    async with paid_network(tmp_path, 3) as paid:
        source = connect(paid, accept_quotes=False)
        for answer, code in [(signal.SIGINT, 130), (signal.SIGTERM, 143), (b"n\n", 2), (b"y\n", 0)]:
            assert await asyncio.to_thread(asked, paid.desk.home.root, source, answer) == code


@pytest.mark.parametrize(("words", "code"), [("version <&- >&-", 0), ("cid absent 2>&-", 2)])
def test_a_closed_stream_is_one_that_nobody_looks_at(words, code):
    done = subprocess.run(["sh", "-c", f'"$@" {words}', "sh", *COMMAND], capture_output=True, timeout=HANG_S, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (code, b"", b"")
