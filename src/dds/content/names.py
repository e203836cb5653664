"""Which names a directory entry may have.

A name is bytes. UnixFS calls it a string, but file systems and other writers store arbitrary bytes, and decoding and encoding a
name again could change a ContentID. It is displayed as UTF-8 with undecodable bytes escaped.
Source: UnixFS specification, "Restricted Names".
"""

from __future__ import annotations

import re
import unicodedata

from dds.content.dagpb import LINK_NAME_BYTES_MAX
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import FormatError, InputError

NAME_BYTES_MAX = LINK_NAME_BYTES_MAX - 4  # room for the bucket prefix of a sharded directory
_SLASH = ord("/")
_WINDOWS_RULES = (  # Microsoft, "Naming Files, Paths, and Namespaces"
    (r'[\\:<>"|?*\x00-\x1f]', 'it contains a control character or one of \\ : < > " | ? *'),  # also drives and streams
    (r"[. ]\Z", "it ends with a dot or a space"),
    (r"(?i)\A(con|prn|aux|nul|conin\$|conout\$|(com|lpt)[0-9¹²³]) *(\.|\Z)", "it is reserved for a device"),
    (r"[\udc80-\udcff]", "it is not UTF-8"),
)


def check_name(name: bytes) -> None:
    """Refuse a name that no file system could hold or that would lead out of its directory.

    Raises:
        FormatError: empty, `.`, `..`, too long, or with a slash or a NUL inside.
    """
    if name in (b"", b".", b".."):
        raise FormatError(f"invalid directory entry name: {name_text(name)!r}")
    if _SLASH in name or 0 in name:  # numbers are found much faster than bytes
        raise FormatError(f"the name {name_text(name)!r} of a directory entry has a slash or a NUL in it")
    if len(name) > NAME_BYTES_MAX:
        raise FormatError(f"the name of a directory entry has {len(name)} bytes; the limit is {NAME_BYTES_MAX}")


def check_windows_name(name: bytes) -> None:
    """Refuse a name that Windows would change, or read as a path, a drive, a stream or a device.

    Raises:
        InputError
    """
    text = name.decode("utf-8", "surrogateescape")
    for pattern, problem in _WINDOWS_RULES:
        if re.search(pattern, text):
            raise InputError(
                f"Windows cannot use the name {name_text(name)!r}: {problem}",
                hint="choose another name, as in: dds get CONTENTID --path NAME -o OTHER",
            )


def default_name(content: CID, path: str) -> str:
    """The default name for the entry at `path` in an object."""
    return path.rstrip("/").rpartition("/")[2] or cid_text(content)


def looks_like_file(name: bytes) -> bool:
    """A guess from an ending such as `.jpg`, for where it costs a download to know."""
    return re.search(rb".\.[A-Za-z][A-Za-z0-9]{1,3}\Z", name) is not None


def spellings(name: bytes) -> tuple[bytes, ...]:
    """The name and its NFC and NFD forms: macOS stores an umlaut as two characters, other systems as one.

    Used only to look up what a person typed; stored names never change.
    """
    try:
        text = name.decode()
    except UnicodeDecodeError:
        return (name,)
    return tuple(dict.fromkeys((name, *(unicodedata.normalize(form, text).encode() for form in ("NFC", "NFD")))))


def name_text(name: bytes) -> str:
    """For messages and listings: bytes that are not UTF-8 appear as `\\xNN`."""
    return name.decode("utf-8", "backslashreplace")
