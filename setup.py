"""The dependencies, some of which depend on the C library: no marker can say that. pyproject.toml describes the rest.

The released wheel requires them all. A build from source on musl or an old glibc leaves out those that have no wheel there.
"""

import platform
import re
import sys
import sysconfig

# `make lowest` tests the lower bounds. A cap means that DDS relies on more than the public interface.
DEPENDENCIES = [
    "aiohttp>=3.14",
    "anycrc>=2.1",
    "btclib-secp256k1>=0.8.0.13",
    "cachetools>=8.0.5",
    "cryptography>=42",
    "dateparser>=1.5.1",
    "dnspython>=2.6.1",
    "fsspec>=2024.12",
    "gmpy2>=2.2.2",
    "httptools>=0.7.1",
    "isal>=1.8",
    "libipld>=4.2",
    "mmh3>=5.2",
    "msgspec>=0.20",
    "nats-py>=2.15,<2.18",  # its private transport is closed
    "numpy>=2.3.2",
    "opendht>=4.4,<4.5; sys_platform == 'linux'",  # the layout of its C++ objects
    "prometheus-client>=0.27",
    "protobuf>=7.35.1",
    "psutil>=6",
    "pyeclib>=1.8; sys_platform == 'linux'",
    "PyNaCl>=1.5",
    "pyrage>=1.2.1",
    "rich>=13.8",
    "tomlkit>=0.13",
    "typer>=0.29",
    "tzdata>=2026.6",
    "uvloop>=0.22.1; sys_platform != 'win32'",
    "zeroconf>=0.148",
    "zstandard>=0.24",
    "fastcdc>=1.7,<1.8",  # its boundaries decide ContentIDs
]
# For machines behind routers, wherever iroh has wheels. The extra `nat` asks for it anywhere, and builds miniupnpc.
NAT_DEPENDENCIES = [
    "iroh>=1.2,<1.3; sys_platform == 'darwin' and platform_machine == 'arm64'",  # a private method is replaced
    "iroh>=1.2,<1.3; sys_platform == 'win32' and platform_machine == 'AMD64'",
    "iroh>=1.2,<1.3; sys_platform == 'linux' and (platform_machine == 'x86_64' or platform_machine == 'aarch64')",
]
# The glibc that their Linux wheels need. Elsewhere they are left out, and the commands that need one say how to build it.
GLIBC_MIN = {"opendht": (2, 34), "pyrage": (2, 17), "iroh": (2, 28)}


def dependencies(system: str, libc: str = "", version: str = "") -> list[str]:
    """What to install, given `sys.platform` and `platform.libc_ver()`."""
    glibc = tuple(map(int, re.findall(r"\d+", version))) if libc == "glibc" else ()
    wanted = DEPENDENCIES + NAT_DEPENDENCIES
    return [line for line in wanted if system != "linux" or glibc >= GLIBC_MIN.get(line.partition(">")[0], ())]


if __name__ == "__main__":
    from setuptools import setup

    if sysconfig.get_config_var("Py_GIL_DISABLED"):
        sys.exit(
            "DDS does not run on a free-threaded Python: OpenDHT, uvloop and other libraries have no wheels for it. "
            "Use the ordinary build; with conda, install python-gil."
        )
    setup(install_requires=dependencies(sys.platform, *platform.libc_ver()))
