"""Turns any text, such as a part of a bucket's key, into a name that stays in its directory. No I/O."""

from __future__ import annotations

import re
import unicodedata
from typing import Final

from dds.content.names import check_windows_name
from dds.primitives.errors import InputError

NAME_BYTES_MAX: Final = 255
ENDING_CHARS_MAX: Final = 16  # that a shortened or numbered name keeps
_NEVER: Final = re.compile(r"[/\x00-\x1f\x7f\ud800-\udfff]")
_NOT_ON_WINDOWS: Final = re.compile(r'[\\:<>"|?*]|[. ]\Z')


def safe_name(text: str, number: int = 1, *, for_windows: bool = False) -> str:
    """Percent-encode what a file's name cannot hold. Texts may share a name; `number` makes a second one, as in `a~2.txt`."""
    name = _NEVER.sub(_encoded, text)
    if name in ("", ".", ".."):
        name = name.replace(".", "%2E") or "%"
    if for_windows:
        name = _NOT_ON_WINDOWS.sub(_encoded, name)
        try:
            check_windows_name(name.encode())
        except InputError:  # a device's
            name = re.sub(r"\A.", _encoded, name)
    stem, ending = split_ending(name)
    tail = f"{'' if number == 1 else f'~{number}'}{ending}"
    return stem.encode()[: NAME_BYTES_MAX - len(tail.encode())].decode(errors="ignore") + tail


def split_ending(name: str) -> tuple[str, str]:
    """`a` and `.txt`. The ending may be empty."""
    stem, dot, ending = name.rpartition(".")
    return (stem, dot + ending) if stem and len(ending) <= ENDING_CHARS_MAX else (name, "")


def folded(name: str) -> str:
    """Equal for names that a file system without case may take for one."""
    if name.isascii():
        return name.lower()
    return unicodedata.normalize("NFD", unicodedata.normalize("NFD", name).upper().casefold())


def _encoded(found: re.Match[str]) -> str:
    return "".join(f"%{byte:02X}" for byte in found[0].encode(errors="surrogatepass"))
