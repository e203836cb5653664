"""`make dist`: builds the sdist, and the wheel from it. They reach dist/ only after each was installed and used.

The argument is the environment of requirements/dist.txt. Its `libraries` has a wheel of every locked dependency.
"""

import hashlib
import os
import platform
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
import venv
import zipfile
from collections.abc import Collection
from pathlib import Path

from dds.devnet.guard import guard
from setup import GLIBC_MIN, dependencies
from tests.e2e.typist import Machine, Page
from tests.support.pages import REPOSITORY

GLIBC = ".".join(map(str, max(GLIBC_MIN.values())))
BUILD_INPUTS = (".proto",)  # the only files under src that an installation does not need
PUT_AND_GET = """
head -c 3000000 /dev/urandom > original
ID=$(dds put --class custom -k 2 -m 1 --yes original)
dds cache clear
dds get $ID -o fetched && cmp original fetched
"""


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}failed: {shlex.join(map(str, command))}")
    return done.stdout


def build(python: Path, files: Collection[str], scratch: Path) -> tuple[Path, Path]:
    """The sdist and the wheel. Building from a copy keeps untracked files out of them."""
    for name in files:
        (scratch / "tracked" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(REPOSITORY / name, scratch / "tracked" / name)
    out = scratch / "dist"
    command = (python, "-P", "-m", "build", "--no-isolation", "--outdir", out)
    run(*command, "--sdist", scratch / "tracked")
    [sdist] = out.iterdir()
    run(*command, "--wheel", sdist)
    return sdist, out / f"{sdist.name.removesuffix('.tar.gz')}-py3-none-any.whl"


def check_sdist(sdist: Path, files: Collection[str]) -> None:
    with tarfile.open(sdist) as archive:
        if missing := set(files) - {name.partition("/")[2] for name in archive.getnames()}:
            sys.exit(f"{sdist.name} lacks {sorted(missing)}: add them to MANIFEST.in")


def check_wheel(wheel: Path, files: Collection[str]) -> None:
    wanted = {name.removeprefix("src/") for name in files if name.startswith("src/") and not name.endswith(BUILD_INPUTS)}
    with zipfile.ZipFile(wheel) as archive:
        found = {name for name in archive.namelist() if ".dist-info/" not in name}
    if missing := wanted - found:
        sys.exit(f"{wheel.name} lacks {sorted(missing)}: list data files in pyproject.toml")
    if extra := found - wanted:
        sys.exit(f"{wheel.name} must not hold {sorted(extra)}")


def install(tools: Path, artifact: Path, directory: Path) -> Machine:
    """A user whose `dds` and `python` come from a new environment with only the artifact and what it requires."""
    programs = directory / "venv" / "bin"
    venv.create(programs.parent, symlinks=True)
    pip = (tools / "bin" / "python", "-P", "-m", "pip", "--python", programs / "python", "--no-cache-dir")
    run(*pip, "install", "--no-compile", "--no-index", "--find-links", tools / "libraries", artifact)
    run(*pip, "check")
    run(programs / "python", "-P", "-c", "import dds.api.sync")
    machine = Machine(directory, warm=False)
    machine.variables["PATH"] = f"{programs}:{os.defpath}"
    machine.type("dds version -v")
    return machine


def use(wheel: Machine, sdist: Machine) -> None:
    """The wheel runs the README's example and the nodes, and both installations are their clients."""
    with guard(wheel.directory / "net"):
        Page(REPOSITORY / "README.md").follow(wheel)
    home = wheel.directory / "small"
    for machine in (wheel, sdist):
        machine.variables["DDS_HOME"] = str(home)
    with guard(home):
        wheel.type("dds devnet up --nodes 3")
        for machine in (wheel, sdist):
            machine.type(PUT_AND_GET)


def main(tools: Path, scratch: Path) -> None:
    if dependencies(sys.platform, *platform.libc_ver()) != dependencies("linux", "glibc", GLIBC):
        sys.exit(f"a wheel built here would leave out libraries that nodes need: build it with glibc {GLIBC} or newer")
    out, python = REPOSITORY / "dist", tools / "bin" / "python"
    shutil.rmtree(out, ignore_errors=True)
    files = run("git", "-C", REPOSITORY, "ls-files", "-z").split("\0")[:-1]
    sdist, wheel = artifacts = build(python, files, scratch)
    check_sdist(sdist, files)
    check_wheel(wheel, files)
    use(install(tools, wheel, scratch / "wheel"), install(tools, sdist, scratch / "sdist"))
    shutil.copytree(sdist.parent, out)
    sums = "".join(f"{hashlib.sha256(each.read_bytes()).hexdigest()}  {each.name}\n" for each in artifacts)
    (out / "SHA256SUMS").write_text(sums)
    print(f"{sums}each of these was installed and used; they are in dist/")


if __name__ == "__main__":
    os.environ.pop("PYTHONPATH", None)  # it could lead the installations back to the checkout
    with tempfile.TemporaryDirectory(prefix="dds-") as temporary:
        main(Path(sys.argv[1]).absolute(), Path(temporary))
