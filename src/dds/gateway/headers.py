"""The headers that say how long an answer holds, what it is called, and who may use it.

What a ContentID names never changes, so browsers and proxies may keep it for good. A listing is made by this program and may
look different tomorrow. On the path gateway all contents share one origin: a page there runs in a sandbox, so that its scripts
reach neither the pages of others nor what these have stored in the browser.
Source: the IPFS specification of the path gateway; RFC 6266, RFC 8187, RFC 9110.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import quote

FOR_GOOD: Final = "public, max-age=29030400, immutable"
FOR_A_WEEK: Final = "public, max-age=604800, stale-while-revalidate=2678400"
SANDBOX: Final = (
    "sandbox allow-downloads allow-forms allow-modals allow-pointer-lock allow-popups allow-popups-to-escape-sandbox "
    "allow-scripts allow-top-navigation-by-user-activation"
)
OWN_PAGE: Final = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; form-action 'self'; base-uri 'none'"
FILENAME_CHARS_MAX: Final = 255

# Contents are public, and read only: pages of all origins may use them.
CORS: Final = {
    "Access-Control-Allow-Origin": "*",
    "Access-Control-Allow-Methods": "GET, HEAD, OPTIONS",
    "Access-Control-Allow-Headers": "Content-Type, Range, User-Agent, X-Requested-With",
    "Access-Control-Expose-Headers": (
        "Content-Length, Content-Range, X-Chunked-Output, X-Ipfs-Path, X-Ipfs-Roots, X-Stream-Output"
    ),
}


def for_seconds(seconds: int) -> str:
    """Cache-Control of what may change."""
    return f"public, max-age={seconds}"


def matches_etag(if_none_match: str, etag: str) -> bool:
    """Whether the client has what `etag` names; weak ones are as good here."""
    bare = etag.removeprefix("W/")
    return any(each.strip().removeprefix("W/") in (bare, "*") for each in if_none_match.split(","))


def disposition(kind: str, name: str) -> str:
    """`kind`: "inline" or "attachment". A name that is not ASCII is told twice, for old programs and new ones."""
    name = "".join(char for char in name if char.isprintable() and char not in "/\\")[:FILENAME_CHARS_MAX]
    if not name:
        return kind
    plain = "".join(char if char.isascii() and char != '"' else "_" for char in name)
    if plain == name:
        return f'{kind}; filename="{name}"'
    return f"{kind}; filename=\"{plain}\"; filename*=UTF-8''{quote(name.encode('utf-8', 'replace'), safe='')}"
