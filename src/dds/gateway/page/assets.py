"""Assembles the files of web/ on first use. Each page is a single file, which also works when saved to disk.

A page may run only its own script and style, identified by their hashes, and no other site may frame it.
"""

from __future__ import annotations

import base64
import hashlib
from functools import cache
from importlib.resources import files
from typing import Final

from aiohttp import web

from dds.gateway.style import STYLE

_SCRIPTS: Final = {
    "home": (
        "common",
        "storing",
        "changes",
        "shares",
        "histories",
        "sites",
        "removed",
        "moderation",
        "node",
        "space",
        "status",
        "home",
    ),
    "reader": ("common", "content", "reader"),
}
_ALLOWED: Final = {
    "home": "connect-src 'self'; img-src 'self' data:; media-src 'self'",
    "reader": "connect-src http: https:; img-src blob: data:; media-src 'self' blob:; worker-src 'self'; frame-src 'self'",
}
_HEADERS: Final = {
    "Cache-Control": "no-cache",
    "Content-Security-Policy": "frame-ancestors 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
PAGE_HEADERS: Final = {**_HEADERS, "Content-Type": "text/html; charset=utf-8"}


@cache
def _file(name: str) -> str:
    return (files("dds.gateway.page") / "web" / name).read_text("utf-8")


def _hash(text: str) -> str:
    return f"'sha256-{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}'"


@cache
def page_text(name: str) -> str:
    """`name`: "home" or "reader"."""
    style, script = STYLE + _file("page.css"), "\n".join(_file(f"{each}.js") for each in _SCRIPTS[name])
    policy = f"default-src 'none'; base-uri 'none'; form-action 'none'; style-src {_hash(style)}; script-src {_hash(script)}"
    return (
        '<!doctype html>\n<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width">\n'
        f'<meta http-equiv="Content-Security-Policy" content="{policy}; {_ALLOWED[name]}">\n'
        f'<title>DDS gateway</title><link rel="icon" href="data:,"><style>{style}</style></head>\n'
        f'<body>\n{_file(f"{name}.html")}<script type="module">{script}</script></body></html>\n'
    )


def reader() -> web.Response:
    return web.Response(text=page_text("reader"), headers=PAGE_HEADERS)


def worker() -> web.Response:
    return web.Response(text=_file("stream.js"), content_type="text/javascript", headers=_HEADERS)
