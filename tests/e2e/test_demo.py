"""Whatever stops the demonstration, nothing is left behind. It checks its own claims, and `.ci/run` runs it to the end."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from harness.demo.__main__ import compare
from harness.demo.stage import ClaimFailed
from tests.e2e.devnet_cli import wait_until, write_random
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


@contextmanager
def demo(directory: Path, temporary: Path) -> Iterator[subprocess.Popen[str]]:
    """The demonstration, with its temporary files in a place of our own."""
    temporary.mkdir()
    command = [sys.executable, "-m", "harness.demo", "--dir", str(directory)]
    environment = {**os.environ, "TMPDIR": str(temporary)}
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)  # as a shell does for what a script starts with `&`
    try:
        process = subprocess.Popen(  # Linux shares the cores by session, and each of the 28 nodes has one
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environment, start_new_session=True
        )
    finally:
        signal.signal(signal.SIGINT, before)
    with process:
        yield process


def left_behind(temporary: Path) -> list[object]:
    running = [
        p.info["cmdline"] for p in psutil.process_iter(["cmdline"]) if str(temporary) in " ".join(p.info["cmdline"] or [])
    ]
    return [*running, *temporary.iterdir()]


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    root = tmp_path / "tree"
    (root / "sub").mkdir(parents=True)
    write_random(root / "big", 11 << 20, seed=1)
    write_random(root / "sub" / "small", 10_000, seed=2)
    (root / ".hidden").write_text("not stored")
    return root


def wait_for_a_node(temporary: Path) -> None:
    wait_until(lambda: any("node-0" in " ".join(each) for each in left_behind(temporary) if isinstance(each, list)))


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_demonstration_leaves_nothing(tree: Path, tmp_path: Path, number: signal.Signals) -> None:
    with demo(tree, tmp_path / "t") as process:
        assert process.stdout is not None
        next(line for line in process.stdout if "A network" in line)
        wait_for_a_node(tmp_path / "t")
        process.send_signal(number)
        out = process.stdout.read()
        assert process.wait(HANG_S) == 130, out
    assert left_behind(tmp_path / "t") == []


def test_even_a_killed_demonstration_leaves_nothing(tree: Path, tmp_path: Path) -> None:
    with demo(tree, tmp_path / "t") as process:
        wait_for_a_node(tmp_path / "t")
        process.kill()
    wait_until(lambda: left_behind(tmp_path / "t") == [])


def test_a_missing_directory_is_bad_input(tmp_path: Path) -> None:
    with demo(tmp_path / "none", tmp_path / "t") as process:
        out, _ = process.communicate(timeout=HANG_S)
    assert (process.returncode, left_behind(tmp_path / "t")) == (2, []), out


@pytest.mark.parametrize("change", ["byte", "missing", "extra", "link"])
def test_the_comparison_sees_every_difference(tree: Path, tmp_path: Path, change: str) -> None:
    copy = tmp_path / "copy"
    subprocess.run(["cp", "-a", str(tree), str(copy)], check=True)
    assert compare(tree, copy) == 2
    match change:
        case "byte":
            with (copy / "big").open("r+b") as file:
                file.seek(5 << 20)
                file.write(b"?")
        case "missing":
            (copy / "sub" / "small").unlink()
        case "extra":
            (copy / "new").touch()
        case _:
            (copy / "sub" / "small").unlink()
            (copy / "sub" / "small").symlink_to("../big")
    with pytest.raises(ClaimFailed):
        compare(tree, copy)
