"""`make wheels`: the given uv resolves the dependencies of each system from wheels alone. Not collected by pytest."""

import os
import subprocess
import sys

from setup import dependencies

SYSTEMS = {
    "x86_64-manylinux_2_34": ("linux", "glibc", "2.34"),
    "aarch64-manylinux_2_34": ("linux", "glibc", "2.34"),
    "x86_64-manylinux_2_28": ("linux", "glibc", "2.28"),
    "x86_64-unknown-linux-musl": ("linux", "musl"),
    "aarch64-unknown-linux-musl": ("linux", "musl"),
    "x86_64-pc-windows-msvc": ("win32",),
    "aarch64-apple-darwin": ("darwin",),
    "x86_64-apple-darwin": ("darwin",),
}

if __name__ == "__main__":
    os.environ["MACOSX_DEPLOYMENT_TARGET"] = "14.0"
    for system in SYSTEMS:
        command = [sys.argv[1], "pip", "compile", "-", "--quiet", "--python", sys.executable, "--only-binary", ":all:"]
        command += ["--python-platform", system]
        command += ["--no-binary", "fastcdc"]  # it has few wheels, but its source installs without a compiler
        wanted = "\n".join(dependencies(*SYSTEMS[system]))
        subprocess.run(command, input=wanted, text=True, stdout=subprocess.DEVNULL, check=True)
        print(f"{system}: resolved")
