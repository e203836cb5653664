"""`make dist`: builds the sdist, and the wheels from it. They reach dist/ only after each was installed and used.

The argument is the environment of requirements/dist.txt. Its `libraries` has a wheel of every locked dependency.
"""

import hashlib
import json
import os
import platform
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
import tomllib
import venv
import zipfile
from collections.abc import Collection
from pathlib import Path

from dds.devnet.guard import guard
from setup import GLIBC_MIN
from tests.e2e.typist import Machine, Page
from tests.support.pages import REPOSITORY

# The native wheel requires every library, so pip must choose it only where all of them have wheels.
GLIBC = max(GLIBC_MIN.values())
PLATFORM = f"manylinux_{GLIBC[0]}_{GLIBC[1]}_{platform.machine()}"
BUILD_INPUTS = (".c", ".h", ".proto")  # the only files under src that an installation does not need
PUT_AND_GET = """
head -c 3000000 /dev/urandom > original
ID=$(dds put --class custom -k 2 -m 1 --yes original)
dds cache clear
dds get $ID -o copy && cmp original copy
"""


def run(*command: str | Path, **variables: str) -> str:
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}failed: {shlex.join(map(str, command))}")
    return done.stdout


def build(python: Path, files: Collection[str], scratch: Path) -> tuple[Path, Path, Path]:
    """The sdist, the native wheel and the pure wheel. Building from a copy keeps untracked files out of them."""
    for name in files:
        (scratch / "tracked" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(REPOSITORY / name, scratch / "tracked" / name)
    out = scratch / "dist"
    command = (python, "-P", "-m", "build", "--no-isolation", "--outdir", out)
    run(*command, "--sdist", scratch / "tracked")
    [sdist] = out.iterdir()
    run(*command, "--wheel", sdist, DDS_PURE_WHEEL="1")
    # Python's own link command may add a search path of this machine, and debug information names its directories.
    run(*command, "--wheel", sdist, f"--config-setting=--build-option=--plat-name={PLATFORM}", LDSHARED="cc -shared -s")
    stem = sdist.name.removesuffix(".tar.gz")
    return sdist, out / f"{stem}-cp311-abi3-{PLATFORM}.whl", out / f"{stem}-py3-none-any.whl"


def check_sdist(sdist: Path, files: Collection[str]) -> None:
    with tarfile.open(sdist) as archive:
        if missing := set(files) - {name.partition("/")[2] for name in archive.getnames()}:
            sys.exit(f"{sdist.name} lacks {sorted(missing)}: add them to MANIFEST.in")


def check_wheel(wheel: Path, files: Collection[str], extensions: Collection[str]) -> None:
    """The extensions are optional to setuptools, so a compiler error only leaves one out."""
    wanted = {name.removeprefix("src/") for name in files if name.startswith("src/") and not name.endswith(BUILD_INPUTS)}
    wanted |= {f"{name.replace('.', '/')}.abi3.so" for name in extensions}
    with zipfile.ZipFile(wheel) as archive:
        found = {name for name in archive.namelist() if ".dist-info/" not in name}
    if missing := wanted - found:
        sys.exit(f"{wheel.name} lacks {sorted(missing)}: list data files in pyproject.toml, and check that extensions compile")
    if extra := found - wanted:
        sys.exit(f"{wheel.name} must not hold {sorted(extra)}")


def check_tag(audited: str) -> None:
    """`audited` is the widest tag that auditwheel allows for the symbols and libraries in use."""
    family, *version = audited.split("_")[:3]
    if family != "manylinux" or tuple(map(int, version)) > GLIBC:
        sys.exit(f"the extensions need {audited}, not {PLATFORM}: link only glibc, and build with an older one")


def install(tools: Path, artifact: Path, directory: Path, extensions: Collection[str]) -> Machine:
    """A user whose `dds` and `python` come from a new environment with only the artifact and what it requires."""
    programs = directory / "venv" / "bin"
    venv.create(programs.parent, symlinks=True)
    pip = (tools / "bin" / "python", "-P", "-m", "pip", "--python", programs / "python", "--no-cache-dir")
    run(*pip, "install", "--no-compile", "--no-index", "--find-links", tools / "libraries", artifact)
    run(*pip, "check")
    run(programs / "python", "-P", "-c", f"import {', '.join(['dds.api.sync', *extensions])}")
    machine = Machine(directory, warm=False)
    machine.variables["PATH"] = f"{programs}:{os.defpath}"
    machine.type("dds version -v")
    return machine


def use(native: Machine, *clients: Machine) -> None:
    """The pure wheel lacks OpenDHT and cannot run nodes, so the clients use a network of the native one."""
    home = native.directory / "net"
    with guard(home):
        Page(REPOSITORY / "README.md").follow(native)
    home = native.directory / "small"
    for machine in (native, *clients):
        machine.variables["DDS_HOME"] = str(home)
    with guard(home):
        native.type("dds devnet up --nodes 3")
        for client in clients:
            client.type(PUT_AND_GET)


def main(tools: Path, scratch: Path) -> None:
    out, python = REPOSITORY / "dist", tools / "bin" / "python"
    shutil.rmtree(out, ignore_errors=True)
    files = run("git", "-C", REPOSITORY, "ls-files", "-z").split("\0")[:-1]
    settings = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["tool"]["setuptools"]
    extensions = [module["name"] for module in settings["ext-modules"]]
    sdist, native, pure = artifacts = build(python, files, scratch)
    check_sdist(sdist, files)
    check_wheel(native, files, extensions)
    check_wheel(pure, files, ())
    check_tag(json.loads(run(python, "-m", "auditwheel", "show", "--json", native))["overall_tag"])
    use(
        install(tools, native, scratch / "native", extensions),
        install(tools, pure, scratch / "pure", ()),
        install(tools, sdist, scratch / "sdist", extensions),
    )
    shutil.copytree(sdist.parent, out)
    sums = "".join(f"{hashlib.sha256(each.read_bytes()).hexdigest()}  {each.name}\n" for each in artifacts)
    (out / "SHA256SUMS").write_text(sums)
    print(f"{sums}each of these was installed and used; they are in dist/")


if __name__ == "__main__":
    os.environ.pop("PYTHONPATH", None)  # it could lead the installations back to the checkout
    with tempfile.TemporaryDirectory(prefix="dds-") as temporary:
        main(Path(sys.argv[1]).absolute(), Path(temporary))
