"""`dds version`."""

from __future__ import annotations

import platform
import sys
from typing import Final

import typer

from dds import __version__
from dds.apps.cli.common.session import Session, command

LIBRARIES: Final = ("aiohttp", "httptools", "uvloop", "opendht", "pyeclib", "zstandard", "PyNaCl", "msgspec")
OMITTED_ON: Final = {"darwin": ("opendht", "pyeclib"), "linux": (), "win32": ("opendht", "pyeclib", "uvloop")}
OMITTED: Final = OMITTED_ON.get(sys.platform, OMITTED_ON["darwin"])  # by the markers in setup.py


def register(app: typer.Typer) -> None:
    command(app)(version)


def version(session: Session) -> None:
    """Print the version.

    With --verbose, also prints the versions of Python and the main libraries.
    """
    libraries = {name: _installed(name) for name in LIBRARIES} if session.json or session.verbose else {}
    data = {"dds": __version__, "python": platform.python_version(), "platform": platform.platform(), "libraries": libraries}
    lines = [f"dds {__version__}"]
    if session.verbose:
        lines += [f"python {data['python']} on {data['platform']}", *(f"{name} {text}" for name, text in libraries.items())]
    extra = {"hashing": "hashlib"}
    if session.json or session.verbose:
        import ssl

        from dds.content.chunking import is_fastcdc_compiled
        from dds.erasure.reed_solomon import library

        extra["fastcdc"] = "compiled" if is_fastcdc_compiled() else "pure Python"
        extra["erasure"] = library()
        extra["tls"] = ssl.OPENSSL_VERSION
    if session.verbose:
        lines += [f"erasure coding: {extra['erasure']}", f"fastcdc: {extra['fastcdc']}", f"TLS: {extra['tls']}"]
    session.result(data | extra, "\n".join(lines))


def is_required(library: str) -> bool:
    """Whether this installation should have it. setup.py leaves out some that have no wheel for the system."""
    from importlib import metadata

    from dds.transport.extras import DISTRIBUTION

    try:
        declared = metadata.requires(DISTRIBUTION) or []
    except metadata.PackageNotFoundError:
        declared = [library]
    return library not in OMITTED and any(line.lower().startswith(library.lower()) for line in declared)


def _installed(name: str) -> str:
    from importlib import metadata

    try:
        return metadata.version(name)
    except metadata.PackageNotFoundError:
        return "missing" if is_required(name) else "not used on this system"
