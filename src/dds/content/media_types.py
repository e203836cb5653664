"""A file's media type, by its name or else its first bytes, and the charset of text.

The system's type table is never read, so every machine responds alike. Source: the WHATWG MIME Sniffing and Encoding standards.
"""

from __future__ import annotations

import codecs
import mimetypes
import re
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Final

import msgspec

SNIFFED_BYTES: Final = 1024  # as far as browsers look for a charset declaration
CHARSET_BYTES_MAX: Final = 128 * 1024  # checked for being valid UTF-8
UNKNOWN: Final = "application/octet-stream"
TEXT: Final = "text/plain"
SVG: Final = "image/svg+xml"
GZIP: Final = "application/gzip"
_UTF8: Final = "; charset=utf-8"

_MORE: Final = {
    "": TEXT,
    ".3g2": "video/3gpp2",
    ".3gp": "video/3gpp",
    ".7z": "application/x-7z-compressed",
    ".aac": "audio/aac",
    ".amr": "audio/amr",
    ".apk": "application/vnd.android.package-archive",
    ".apng": "image/apng",
    ".asc": TEXT,
    ".atom": "application/atom+xml",
    ".avif": "image/avif",
    ".awb": "audio/amr-wb",
    ".bmp": "image/bmp",
    ".bz2": "application/x-bzip2",
    ".caf": "audio/x-caf",
    ".car": "application/vnd.ipld.car",
    ".cjs": "text/javascript",
    ".cur": "image/vnd.microsoft.icon",
    ".dng": "image/x-adobe-dng",
    ".docx": "application/vnd.openxmlformats-officedocument.wordprocessingml.document",
    ".eot": "application/vnd.ms-fontobject",
    ".epub": "application/epub+zip",
    ".flac": "audio/flac",
    ".flv": "video/x-flv",
    ".geojson": "application/geo+json",
    ".glb": "model/gltf-binary",
    ".gltf": "model/gltf+json",
    ".gpx": "application/gpx+xml",
    ".gz": "application/gzip",
    ".heic": "image/heic",
    ".heif": "image/heif",
    ".ics": "text/calendar",
    ".ipynb": "application/x-ipynb+json",
    ".jar": "application/java-archive",
    ".jfif": "image/jpeg",
    ".jp2": "image/jp2",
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
    ".mid": "audio/midi",
    ".mjs": "text/javascript",
    ".mka": "audio/x-matroska",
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
    ".shtml": "text/html",
    ".svgz": SVG,
    ".tgz": "application/gzip",
    ".toml": "application/toml",
    ".torrent": "application/x-bittorrent",
    ".ttc": "font/collection",
    ".ttf": "font/ttf",
    ".usdz": "model/vnd.usdz+zip",
    ".vtt": "text/vtt",
    ".wasm": "application/wasm",
    ".wav": "audio/wav",
    ".weba": "audio/webm",
    ".webm": "video/webm",
    ".webmanifest": "application/manifest+json",
    ".webp": "image/webp",
    ".wma": "audio/x-ms-wma",
    ".wmv": "video/x-ms-wmv",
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
_USUAL_ENDINGS: Final = {UNKNOWN: ".bin", TEXT: ".txt", "text/html": ".html", "image/jpeg": ".jpg", "audio/mpeg": ".mp3"} | {
    "application/ogg": ".ogg", "audio/ogg": ".ogg", "audio/opus": ".opus", "audio/3gpp": ".3gp", "video/mp4": ".mp4",
    "video/mp2t": ".ts",  # by name, that may be TypeScript
}  # fmt: skip
_ALIASES: Final = {  # that apps send in place of the usual name
    "application/vnd.apple.mpegurl": ("application/x-mpegurl", "audio/mpegurl"),
    "audio/aac": ("audio/x-aac", "audio/aacp"),
    "audio/flac": ("audio/x-flac",),
    "audio/mp4": ("audio/m4a", "audio/x-m4a", "audio/x-m4b", "audio/mp4a-latm"),
    "audio/mpeg": ("audio/mp3", "audio/x-mp3", "audio/x-mpeg"),
    "audio/wav": ("audio/x-wav", "audio/wave", "audio/vnd.wave"),
    "image/bmp": ("image/x-bmp", "image/x-ms-bmp"),
    "image/heic": ("image/heic-sequence",),
    "image/heif": ("image/heif-sequence",),
    "image/jpeg": ("image/jpg", "image/pjpeg"),
    "image/vnd.microsoft.icon": ("image/x-icon",),
    "video/3gpp": ("video/3gp",),
    "video/mp4": ("video/x-m4v",),
    "video/x-matroska": ("video/matroska",),
    "video/x-msvideo": ("video/avi", "video/vnd.avi"),
}
_REGISTERED: Final = {alias: type_ for type_, aliases in _ALIASES.items() for alias in aliases}
_SOUND_OR_FILM: Final = ("audio/", "video/", "application/ogg", "application/vnd.apple.mpegurl")  # their containers overlap
_ALWAYS_MARKED: Final = ("image/png", "image/jpeg", "image/gif", "image/webp")  # by their first bytes
_PACKET_BYTES: Final = 188  # of an MPEG transport stream
_BY_START: Final = (
    (b"%PDF-", "application/pdf"),
    (b"\x89PNG\r\n\x1a\n", "image/png"),
    (b"\xff\xd8\xff", "image/jpeg"),
    (b"\x00\x00\x01\x00", "image/vnd.microsoft.icon"),
    (b"II*\x00", "image/tiff"),
    (b"MM\x00*", "image/tiff"),
    (b"GIF87a", "image/gif"),
    (b"GIF89a", "image/gif"),
    *((b"ID3" + bytes([version]), "audio/mpeg") for version in (2, 3, 4)),
    *((b"\xff" + bytes([second]), "audio/mpeg") for second in b"\xfb\xfa\xf3\xf2\xe3\xe2"),
    *((b"\xff" + bytes([second]), "audio/aac") for second in b"\xf0\xf1\xf8\xf9"),
    (b"#!AMR\n", "audio/amr"),
    (b"#!AMR-WB\n", "audio/amr-wb"),
    (b"caff\x00\x01", "audio/x-caf"),
    (b"MThd\0\0\0\x06", "audio/midi"),
    (b"\0\0\x01\xba", "video/mpeg"),
    (b"#EXTM3U", "application/vnd.apple.mpegurl"),
    (b"\xff\x0a", "image/jxl"),
    (b"\0\0\0\x0cJXL ", "image/jxl"),
    (b"FLV\x01", "video/x-flv"),
    (b"fLaC", "audio/flac"),
    (b"PK\x03\x04", "application/zip"),
    (b"\x1f\x8b\x08", "application/gzip"),
    (b"\x28\xb5\x2f\xfd", "application/zstd"),
    (b"\x00asm", "application/wasm"),
    (b"wOFF", "font/woff"),
    (b"wOF2", "font/woff2"),
    (b"SQLite format 3\x00", "application/vnd.sqlite3"),
)
_PICTURE_BRANDS: Final = {  # from the MP4 Registration Authority; the most specific first
    "image/avif": (b"avif", b"avis"),
    "image/heic": (b"heic", b"heix", b"heim", b"heis", b"hevx"),
    "image/heif": (b"mif1", b"mif2", b"msf1"),
}
_MAJOR_BRANDS: Final = {
    b"M4A": "audio/mp4",
    b"M4B": "audio/mp4",
    b"qt ": "video/quicktime",
    b"3gp": "video/3gpp",
    b"3g2": "video/3gpp2",
}
OGG: Final = "application/ogg"
_OGG_SOUND: Final = re.compile(rb"OpusHead|\x01vorbis|\x7fFLAC|Speex   ")
_MATROSKA_SOUND: Final = re.compile(rb"\x86[\x83-\x9f]A_[A-Z]")  # the element CodecID
_FILM: Final = re.compile(rb"\x80theora|OVP80|\x86[\x83-\x9f]V_[A-Z]|hdlr.{8}vide|avc1|hvc1|av01", re.DOTALL)
_BITMAP: Final = re.compile(rb"BM.{4}\0{4}.{4}[\x0c-\x7c]\0{3}", re.DOTALL)
_CONTAINERS: Final = (  # the types of one format, that of sound first; apps choose among them by the extension
    ("audio/ogg", "video/ogg", OGG),
    ("audio/webm", "video/webm"),
    ("audio/mp4", "video/mp4"),
    ("audio/3gpp", "video/3gpp"),
)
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
    bare = _bare(type_)
    return _USUAL_ENDINGS.get(bare) or next((ending for ending, each in _BY_ENDING.items() if each == bare), ".bin")


def _bare(type_: str) -> str:
    return _REGISTERED.get(bare := type_.partition(";")[0].lower(), bare)


def uploaded_type(declared: str, start: bytes) -> str:
    """The uploader's type, unless there is none and the first bytes show what it is."""
    found = type_by_start(start)
    return found if declared == UNKNOWN and not found.startswith("text/") and not can_act(found) else declared


def accepted_type(patterns: Sequence[str], declared: str, start: bytes | None = None) -> str | None:
    """The type to store an upload under, or None if the patterns refuse it. Without `start`, refuse only what is certain.

    A voice message often comes as video/webm or application/ogg, or as an MP4 that lists its tracks at its end. It counts as
    sound unless its first bytes show a film.
    """
    type_ = declared if start is None else uploaded_type(declared, start)
    if (start is None and type_ == UNKNOWN) or is_allowed(patterns, type_, start):
        return type_
    family = next((each for each in _CONTAINERS if _bare(type_) in each), ())
    others = []
    if start is None:
        others = [] if _bare(type_) == "video/mp4" else [*family]  # apps declare that only for films
    elif (found := type_by_start(start)) in family:
        others = [found]
        if declared == UNKNOWN:
            others += [each for each in family if each in (OGG, "video/webm")]  # these name the container too
            others += [] if _FILM.search(start) else family[:1]
    return next((each for each in others if is_allowed(patterns, each, start)), None)


def is_allowed(patterns: Sequence[str], type_: str, start: bytes | None = None) -> bool:
    """Whether the type matches a pattern such as image/*, and so does what the first bytes show, if anything."""
    bare, found = _bare(type_), UNKNOWN if start is None else type_by_start(start)
    is_vague = (found == UNKNOWN and (start is None or bare not in _ALWAYS_MARKED)) or (
        found in (TEXT, "text/xml", "application/zip") and bare.startswith(("text/", "application/"))
    )
    agrees = is_vague or (found.startswith(_SOUND_OR_FILM) and bare.startswith(_SOUND_OR_FILM))
    types = [bare] if agrees else [bare, found]
    return not patterns or all(any(fnmatchcase(each, _bare(pattern)) for pattern in patterns) for each in types)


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


def is_page(type_: str) -> bool:
    """Whether it needs its own origin. A picture works in a sandbox, even one with scripts."""
    return can_act(type_) and type_ != SVG


def is_json(data: bytes) -> bool:
    """Whether all of it is one JSON value."""
    try:
        msgspec.json.decode(data)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return False
    return True


def _sniffed(start: bytes) -> str:
    for magic, type_ in _BY_START:
        if start.startswith(magic):
            return type_
    if start.startswith(b"OggS\0"):
        return "video/ogg" if _FILM.search(start) else "audio/ogg" if _OGG_SOUND.search(start) else OGG
    if start.startswith(b"\x1aE\xdf\xa3"):
        kind = "audio" if _MATROSKA_SOUND.search(start) and not _FILM.search(start) else "video"
        return f"{kind}/webm"
    if _BITMAP.match(start):
        return "image/bmp"
    if start[:4] == b"FORM" and start[8:12] in (b"AIFF", b"AIFC"):
        return "audio/x-aiff"
    if start[:1] == b"\0" and start[4:8] in (b"moov", b"mdat", b"wide"):
        return "video/quicktime"
    if start[4:8] == b"ftyp":
        brands = [start[at : at + 4] for at in range(8, min(len(start), max(12, int.from_bytes(start[:4], "big"))), 4)]
        pictures = (type_ for type_, own in _PICTURE_BRANDS.items() if any(brand in own for brand in brands))
        return next(pictures, _MAJOR_BRANDS.get(start[8:11], "video/mp4"))
    if start[: 3 * _PACKET_BYTES : _PACKET_BYTES] == b"GGG" and b"\0" in start:
        return "video/mp2t"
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
