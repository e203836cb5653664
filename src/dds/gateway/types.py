"""A file's media type, by its name or else its first bytes, and the charset of text.

The system's type table is never read, so every machine responds alike. Source: the WHATWG MIME Sniffing and Encoding standards.
"""

from __future__ import annotations

import codecs
import mimetypes
import re
from typing import Final

import msgspec

SNIFFED_BYTES: Final = 1024  # as far as browsers look for a charset declaration
CHARSET_BYTES_MAX: Final = 128 * 1024  # checked for being valid UTF-8
UNKNOWN: Final = "application/octet-stream"
TEXT: Final = "text/plain"
_UTF8: Final = "; charset=utf-8"

_MORE: Final = {
    "": TEXT,
    ".7z": "application/x-7z-compressed",
    ".aac": "audio/aac",
    ".apk": "application/vnd.android.package-archive",
    ".apng": "image/apng",
    ".asc": TEXT,
    ".atom": "application/atom+xml",
    ".avif": "image/avif",
    ".bz2": "application/x-bzip2",
    ".car": "application/vnd.ipld.car",
    ".cjs": "text/javascript",
    ".docx": "application/vnd.openxmlformats-officedocument.wordprocessingml.document",
    ".eot": "application/vnd.ms-fontobject",
    ".epub": "application/epub+zip",
    ".flac": "audio/flac",
    ".geojson": "application/geo+json",
    ".glb": "model/gltf-binary",
    ".gltf": "model/gltf+json",
    ".gpx": "application/gpx+xml",
    ".gz": "application/gzip",
    ".heic": "image/heic",
    ".ics": "text/calendar",
    ".ipynb": "application/x-ipynb+json",
    ".jar": "application/java-archive",
    ".js": "text/javascript",
    ".jsonl": "application/x-ndjson",
    ".jsonld": "application/ld+json",
    ".jxl": "image/jxl",
    ".kml": "application/vnd.google-earth.kml+xml",
    ".log": TEXT,
    ".m3u": "audio/x-mpegurl",
    ".m3u8": "application/vnd.apple.mpegurl",
    ".m4a": "audio/mp4",
    ".m4b": "audio/mp4",
    ".m4s": "video/iso.segment",
    ".m4v": "video/mp4",
    ".map": "application/json",
    ".md": "text/markdown",
    ".mjs": "text/javascript",
    ".mkv": "video/x-matroska",
    ".mp4": "video/mp4",
    ".mpd": "application/dash+xml",
    ".ndjson": "application/x-ndjson",
    ".odp": "application/vnd.oasis.opendocument.presentation",
    ".ods": "application/vnd.oasis.opendocument.spreadsheet",
    ".odt": "application/vnd.oasis.opendocument.text",
    ".oga": "audio/ogg",
    ".ogg": "audio/ogg",
    ".ogv": "video/ogg",
    ".opml": "text/x-opml",
    ".opus": "audio/ogg",
    ".otf": "font/otf",
    ".parquet": "application/vnd.apache.parquet",
    ".pptx": "application/vnd.openxmlformats-officedocument.presentationml.presentation",
    ".rar": "application/vnd.rar",
    ".rss": "application/rss+xml",
    ".tgz": "application/gzip",
    ".toml": "application/toml",
    ".torrent": "application/x-bittorrent",
    ".ttc": "font/collection",
    ".ttf": "font/ttf",
    ".vtt": "text/vtt",
    ".wasm": "application/wasm",
    ".wav": "audio/wav",
    ".weba": "audio/webm",
    ".webm": "video/webm",
    ".webmanifest": "application/manifest+json",
    ".webp": "image/webp",
    ".woff": "font/woff",
    ".woff2": "font/woff2",
    ".xhtml": "application/xhtml+xml",
    ".xlsx": "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
    ".xml": "text/xml",
    ".xsl": "application/xml",
    ".xslt": "application/xml",
    ".xz": "application/x-xz",
    ".yaml": "application/yaml",
    ".yml": "application/yaml",
    ".zst": "application/zstd",
}
_BY_ENDING: Final = {**mimetypes.MimeTypes(()).types_map[1], **_MORE}
_USUAL_ENDINGS: Final = {UNKNOWN: ".bin", TEXT: ".txt", "text/html": ".html", "image/jpeg": ".jpg", "audio/mpeg": ".mp3"}
_BY_START: Final = (
    (b"%PDF-", "application/pdf"),
    (b"\x89PNG\r\n\x1a\n", "image/png"),
    (b"\xff\xd8\xff", "image/jpeg"),
    (b"\x00\x00\x01\x00", "image/vnd.microsoft.icon"),
    (b"II*\x00", "image/tiff"),
    (b"MM\x00*", "image/tiff"),
    (b"GIF87a", "image/gif"),
    (b"GIF89a", "image/gif"),
    (b"OggS\x00", "application/ogg"),
    *((b"ID3" + bytes([version]), "audio/mpeg") for version in (2, 3, 4)),
    (b"fLaC", "audio/flac"),
    (b"\x1aE\xdf\xa3", "video/webm"),
    (b"PK\x03\x04", "application/zip"),
    (b"\x1f\x8b\x08", "application/gzip"),
    (b"\x28\xb5\x2f\xfd", "application/zstd"),
    (b"\x00asm", "application/wasm"),
    (b"wOFF", "font/woff"),
    (b"wOF2", "font/woff2"),
    (b"SQLite format 3\x00", "application/vnd.sqlite3"),
)
_FORMS_OF_FTYP: Final = {b"avif": "image/avif", b"heic": "image/heic", b"M4A ": "audio/mp4", b"qt  ": "video/quicktime"}
_CONTROLS: Final = bytes(set(range(32)) - set(b"\t\n\r\f\x1b"))
ACTIVE: Final = ("text/html", "application/xhtml+xml", "image/svg+xml", "text/xml", "application/xml")

_UTF16_MARKS: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_PROLOG: Final = re.compile(rb"(?:\s|<\?.*?\?>|<!--.*?-->)*", re.DOTALL)
_ELEMENT: Final = re.compile(rb"<(?:!doctype\s+)?([a-z]+)[\s>/]")
_HTML_ELEMENTS: Final = (b"html", b"head", b"body", b"script", b"title", b"meta")
_DECLARED: Final = re.compile(
    rb"""(?:<meta\s[^>]*?charset\s*=|<\?xml\s[^>]*?encoding\s*=|\A@charset)\s*["']?\s*([\w-]+)""", re.IGNORECASE
)


def type_by_name(name: str) -> str | None:
    """None if the name has no known extension."""
    stem, dot, ending = name.rpartition(".")
    return _BY_ENDING.get(f".{ending.lower()}") if dot and stem else None


def ending_of(type_: str) -> str:
    """The usual extension of a media type, with its dot."""
    bare = type_.partition(";")[0]
    return _USUAL_ENDINGS.get(bare) or next((ending for ending, each in _BY_ENDING.items() if each == bare), ".bin")


def type_by_start(start: bytes) -> str:
    return _sniffed(start[:SNIFFED_BYTES])


def with_charset(type_: str, start: bytes) -> str:
    """Labels text as UTF-8 unless its start shows otherwise: the header would override the document's own declaration."""
    if not type_.startswith("text/"):
        return type_
    if start.startswith(_UTF16_MARKS):
        return f"{type_}; charset=utf-16"
    declared = _DECLARED.search(start[:SNIFFED_BYTES]) if type_ in ("text/html", "text/xml", "text/css") else None
    if declared is not None:
        return type_ + _UTF8 if declared[1].lower() in (b"utf-8", b"utf8") else type_
    try:
        codecs.getincrementaldecoder("utf-8")().decode(start)  # the last character may be cut
    except UnicodeDecodeError:
        return type_
    return type_ + _UTF8


def can_act(type_: str) -> bool:
    """Whether a browser runs scripts in it."""
    bare = type_.partition(";")[0]
    return bare in ACTIVE or bare.endswith("+xml")


def is_json(data: bytes) -> bool:
    """Whether all of it is one JSON value."""
    try:
        msgspec.json.decode(data)
    except (msgspec.MsgspecError, ValueError, RecursionError):
        return False
    return True


def _sniffed(start: bytes) -> str:
    for magic, type_ in _BY_START:
        if start.startswith(magic):
            return type_
    if start[4:8] == b"ftyp":
        return _FORMS_OF_FTYP.get(start[8:12], "video/mp4")
    if start[:4] == b"RIFF":
        return {b"WEBP": "image/webp", b"WAVE": "audio/wav", b"AVI ": "video/x-msvideo"}.get(start[8:12], UNKNOWN)
    if start.startswith(_UTF16_MARKS):
        start = start.decode("utf-16", "replace").encode()
    if start.translate(None, _CONTROLS) != start:
        return UNKNOWN
    text = start.removeprefix(codecs.BOM_UTF8).lstrip().lower()
    prolog = _PROLOG.match(text)
    first = _ELEMENT.match(text, 0 if prolog is None else prolog.end())
    element = b"" if first is None else first[1]
    if element == b"svg":
        return "image/svg+xml"
    if text.startswith(b"<?xml"):
        return "application/xhtml+xml" if element == b"html" else "text/xml"
    return "text/html" if element in _HTML_ELEMENTS else TEXT
