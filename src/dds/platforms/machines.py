"""What tells this machine from others, and from a clone of its disk as far as a user may read that.

Taking one machine for two keeps more versions, and taking two for one loses some. So whatever usually stays the same counts.
Source: machine-id(5), sysfs-class-net, gethostuuid(2), docs/spec/histories.md, "Sources".
"""

from __future__ import annotations

import os
import re
import socket
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

CONTAINER_NAME: Final = "container"
_CONTAINER_MARKS: Final = ("/.dockerenv", "/run/.containerenv")
_CONTAINER_ID: Final = re.compile(r"[0-9a-f]{12}")  # the hostname that Docker and Podman make up
_PERMANENT_ADDRESS: Final = b"0"  # NET_ADDR_PERM
_LINUX_FACTS: Final = (
    "/etc/machine-id",
    "/sys/class/dmi/id/product_name",
    "/sys/class/dmi/id/product_uuid",  # only root may read it
    "/sys/firmware/devicetree/base/serial-number",
)
_WINDOWS_FACTS: Final = (
    (r"SOFTWARE\Microsoft\Cryptography", "MachineGuid"),
    (r"SYSTEM\HardwareConfig", "LastConfig"),  # the firmware's UUID at this start, which is not cloned with the disk
)


class Host(NamedTuple):
    name: str
    facts: tuple[bytes, ...]


@cache
def this_host() -> Host:
    name = socket.gethostname()
    if sys.platform == "darwin":  # its hostname follows the network that it is on
        return Host(name.partition(".")[0], (_hardware_uuid() or os.fsencode(name),))
    if sys.platform == "win32":
        return Host(name, (name.encode(), *(_registry_value(*each) for each in _WINDOWS_FACTS)))
    return linux_host(name, Path("/"))


def linux_host(name: str, root: Path) -> Host:
    """A container that gets a new hostname for every run has no facts, so only its home identifies it."""
    is_container = any((root / each[1:]).exists() for each in _CONTAINER_MARKS)
    if (is_container and _CONTAINER_ID.fullmatch(name)) or "KUBERNETES_SERVICE_HOST" in os.environ:
        return Host(CONTAINER_NAME, ())
    facts = [os.fsencode(name)]
    for each in _LINUX_FACTS:
        with suppress(OSError):
            facts.append((root / each[1:]).read_bytes())
    return Host(name, (*facts, *_first_network_card(root)))


def _first_network_card(root: Path) -> list[bytes]:
    """Its own address, which a clone cannot share on one network, and any user may read. Not that of an interface which
    comes and goes, or that has a random one.
    """
    cards = list[tuple[Path, bytes]]()
    for each in root.glob("sys/class/net/*/device"):
        with suppress(OSError):
            bus = each.resolve().relative_to(root.resolve())
            is_permanent = each.with_name("addr_assign_type").read_bytes().strip() == _PERMANENT_ADDRESS
            if is_permanent and not any(part.startswith("usb") for part in bus.parts):
                cards.append((bus, each.with_name("address").read_bytes()))
    return [min(cards)[1]] if cards else []


def _hardware_uuid() -> bytes:
    import ctypes

    uuid, forever = ctypes.create_string_buffer(16), (ctypes.c_long * 2)()
    with suppress(OSError, AttributeError):
        if ctypes.CDLL(None).gethostuuid(uuid, forever) == 0:
            return uuid.raw
    return b""


def _registry_value(path: str, name: str) -> bytes:
    if sys.platform == "win32":
        import winreg

        access = winreg.KEY_READ | winreg.KEY_WOW64_64KEY
        with suppress(OSError), winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, path, 0, access) as key:
            return str(winreg.QueryValueEx(key, name)[0]).encode()
    return b""
