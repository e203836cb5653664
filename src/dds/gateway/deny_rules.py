"""Parses and evaluates shared denylists. No I/O: subscriptions.py fetches them.

The last rule that matches decides, and one that begins with `!` or `+` allows. Hints and other header fields are ignored.
Source: the IPFS specification "Compact Denylist Format", version 1.
"""

from __future__ import annotations

import io
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

from libipld import decode_multibase, encode_multibase

from dds.primitives.encoding import decode_list
from dds.primitives.errors import FormatError
from dds.primitives.foreign_cid import CID_TEXT_CHARS_MAX, HASH_SHA2_256, split_cid
from dds.primitives.hashing import sha256
from dds.primitives.ipns_names import read_key, read_name
from dds.primitives.units import MIB
from dds.primitives.varint import encode_varint

HEADER_BYTES_MAX: Final = MIB
RULES_MAX: Final = 2_000_000  # about 130 bytes of memory each if hashed
PATH_RULES_MAX: Final = 1000  # for one CID or name, since a request tries each
_HEADER_END: Final = re.compile(rb"^---[ \t]*\r?$", re.MULTILINE)
_VERSION: Final = re.compile(rb"^version:[ \t]*['\"]?([^\s'\"#]*)", re.MULTILINE)
_LEGACY: Final = re.compile(rb"[0-9a-fA-F]{64}")
_SHA256: Final = bytes((HASH_SHA2_256, 32))
_EMPTY: Final = {  # the empty block, directory and maps, which much content shares, are never denied
    multihash
    for block in (b"", b"\x0a\x02\x08\x01", b"\x0a\x04\x08\x02\x18\x00", b"\xa0", b"{}")
    for multihash in (_SHA256 + sha256(block), bytes((0, len(block))) + block)
}
_KEY_CID: Final = b"\x01\x72"


class _PathRule(NamedTuple):
    verdict: int  # its position among all rules; negative if it allows
    path: bytes
    is_prefix: bool


@dataclass(slots=True)
class DenyRules:
    count: int = 0
    _hashed: dict[bytes, int] = field(default_factory=dict)  # verdicts by SHA-256
    _plain: dict[bytes, list[_PathRule]] = field(default_factory=dict)  # by namespace, and multihash or DNS name

    def add_list(self, text: bytes) -> list[int]:
        """Add a list's rules after the others, and return the numbers of the lines that are ignored.

        Raises:
            FormatError: it is of another version, or too long.
        """
        if b"\0" in text[:4]:  # UTF-16
            text = decode_list(text).encode(errors="replace")
        text, ignored = text.removeprefix(b"\xef\xbb\xbf").replace(b"\r\n", b"\n").replace(b"\r", b"\n"), []
        start = end.end() if (end := _HEADER_END.search(text, 0, HEADER_BYTES_MAX)) else 0
        if (version := _VERSION.search(text, 0, start)) and version[1] != b"1":
            raise FormatError(f"it has version {version[1][:20].decode(errors='replace')!r}, and only 1 is known")
        for number, line in enumerate(io.BytesIO(text[start:]), text.count(b"\n", 0, start) + 1):
            if (words := line.split(None, 1)) and not words[0].startswith(b"#"):
                if self.count == RULES_MAX:
                    raise FormatError(f"the denylists have more than {RULES_MAX:,} rules")
                try:
                    self._add(words[0].lstrip(b"!+"), (self.count + 1) * (-1 if words[0][:1] in b"!+" else 1))
                    self.count += 1
                except ValueError, FormatError:
                    ignored.append(number)
        return ignored

    def _add(self, rule: bytes, verdict: int) -> None:
        if rule.startswith(b"//"):
            self._hashed[bytes.fromhex(rule[2:].decode()) if _LEGACY.fullmatch(rule, 2) else _digest(rule[2:].decode())] = (
                verdict
            )
            return
        empty, kind, top, *below = rule.split(b"/", 3)
        if empty or kind not in (b"ipfs", b"ipns"):
            raise FormatError("not a rule")
        subject, path = _multihash(_cid(top.decode())) if kind == b"ipfs" else _name(top.decode()), b"".join(below)
        if len(rules := self._plain.setdefault(kind + subject, [])) == PATH_RULES_MAX:
            raise FormatError("too many rules")
        rules.append(_PathRule(verdict, unquote_to_bytes(path.removesuffix(b"*")).strip(b"/"), path.endswith(b"*")))

    def denies(self, cid: bytes, names: Sequence[bytes] = ()) -> bool:
        """Whether a CID of version 1, or this path below it, is denied."""
        return bool(self.count) and self._decide(b"ipfs", _multihash(cid), cid, b"/".join(names))

    def denies_name(self, name: str, names: Sequence[bytes] = ()) -> bool:
        """The same for a valid name under /ipns/."""
        key = read_key(name)
        return bool(self.count) and self._decide(b"ipns", _name(name), _KEY_CID + key if key else b"", b"/".join(names))

    def _decide(self, kind: bytes, subject: bytes, cid: bytes, path: bytes) -> bool:
        if subject in _EMPTY:
            return False
        rules = self._plain.get(kind + subject, ())
        verdicts = [each.verdict for each in rules if (path.startswith(each.path) if each.is_prefix else path == each.path)]
        if self._hashed:
            modern = encode_multibase("z", subject)[1:].encode() if cid else b"/ipns/" + subject
            legacy = encode_multibase("b", cid).encode() if cid else subject
            texts = modern + b"/" + path if path else modern, legacy + b"/" + path
            verdicts += [self._hashed.get(sha256(text), 0) for text in texts]
        return max(verdicts, key=abs, default=0) > 0


def _decoded(text: str) -> bytes:
    if len(text) > CID_TEXT_CHARS_MAX:
        raise FormatError("too long")
    return bytes(decode_multibase(text)[1])


def _digest(text: str) -> bytes:
    raw = _decoded("z" + text)
    if not raw.startswith(_SHA256) or len(raw) != len(_SHA256) + _SHA256[1]:
        raise FormatError("not a SHA-256")
    return raw[len(_SHA256) :]


def _cid(text: str) -> bytes:
    return b"\x01\x70" + _decoded("z" + text) if text.startswith("Qm") else _decoded(text)


def _multihash(cid: bytes) -> bytes:
    parts = split_cid(cid)
    return encode_varint(parts.hash_code) + encode_varint(len(parts.digest)) + parts.digest


def _name(text: str) -> bytes:
    if (name := read_name(text)) is None:
        raise FormatError("not a name")
    return read_key(name) or name.encode()
