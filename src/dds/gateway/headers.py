"""Response headers for caching, file names and cross-origin access, and the comparison of entity tags.

A ContentID's bytes never change, so browsers may keep them indefinitely; shared caches get a lease. On the path
gateway all content shares one origin, so pages run in a sandbox that keeps their scripts and storage apart.
Source: the IPFS specification of the path gateway; RFC 6266, RFC 8187, RFC 9110.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

from dds.protocol.shared_caches import lease_headers

IMMUTABLE: Final = "public, max-age=29030400, immutable"
UPLOAD_CACHED_S: Final = 3600  # nothing else recalls a deleted upload from a browser
OF_UPLOAD: Final = f"public, max-age={UPLOAD_CACHED_S}, immutable"
FOR_A_WEEK: Final = "public, max-age=604800, stale-while-revalidate=2678400"
REVALIDATE: Final = "public, max-age=0, must-revalidate"
SANDBOX: Final = (
    "sandbox allow-downloads allow-forms allow-modals allow-pointer-lock allow-popups allow-popups-to-escape-sandbox "
    "allow-scripts allow-top-navigation-by-user-activation"
)
OWN_PAGE: Final = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; form-action 'self'; base-uri 'none'"
FILENAME_CHARS_MAX: Final = 255

# Content is public and read-only, so pages of any origin may use it.
CORS: Final = {
    "Access-Control-Allow-Origin": "*",
    "Access-Control-Allow-Methods": "GET, HEAD, OPTIONS",
    "Access-Control-Allow-Headers": "Content-Type, If-Match, If-None-Match, If-Range, Range, User-Agent, X-Requested-With",
    "Access-Control-Expose-Headers": (
        "Accept-Ranges, Content-Length, Content-Range, ETag, Retry-After, X-Chunked-Output, X-Ipfs-Path, X-Ipfs-Roots, "
        "X-Reason, X-Stream-Output"
    ),
}
# Users' writes are signed and use no cookies, so pages of any origin may send those too.
WRITING_CORS: Final = CORS | {
    "Access-Control-Allow-Methods": "GET, HEAD, PUT, DELETE, OPTIONS",
    "Access-Control-Allow-Headers": "Authorization, *",
    "Access-Control-Max-Age": "86400",
}
BROWSERS_HEADER: Final = "Sec-Fetch-Mode"  # browsers send it wherever offline apps work, and no service worker sees it
# Every request header that selects a response. Host is listed because nginx's default cache key leaves it out.
VARY_BY_HOST: Final = "Host, Service-Worker, X-Forwarded-Host, X-Forwarded-Proto"
COMMON: Final = {**CORS, "Vary": f"Accept, {VARY_BY_HOST}"}
# Whatever a browser takes such a response for, it gets no access to the gateway's own page and token.
ON_SHARED_ORIGIN: Final = {"Content-Security-Policy": SANDBOX, "X-Content-Type-Options": "nosniff"}

_OF_PROXIES: Final = ("X-Forwarded-For", "Via", "Forwarded", "CDN-Loop")


def completed(asked: Mapping[str, str], made: Mapping[str, str]) -> dict[str, str]:
    """All headers of a response with content. `asked`: the request's. The IPFS specification fixes the Cache-Control of its
    routes, so there it changes only for a request that has passed a proxy.
    """
    may_rewrite = "X-Ipfs-Roots" not in made or any(map(asked.__contains__, _OF_PROXIES))
    vary = _vary_for(asked, made.get("Vary", COMMON["Vary"]))
    return {**COMMON, **made, "Vary": vary, **lease_headers(made.get("Cache-Control", ""), may_rewrite=may_rewrite)}


def audience(asked: Mapping[str, str]) -> str:
    """Who asks: "browser", "proxy" for another program behind one, or else empty."""
    if BROWSERS_HEADER in asked:
        return "browser"
    return "proxy" if any(map(asked.__contains__, _OF_PROXIES)) else ""


def vary_of_file(*, is_isolated: bool) -> str:
    """For a program that asks directly; `completed` adapts it to the others."""
    return f"{'' if is_isolated else 'Accept, '}{BROWSERS_HEADER}, {VARY_BY_HOST}"


def _vary_for(asked: Mapping[str, str], vary: str) -> str:
    """Accept can select a block or a CAR in place of a file. But an offline app saves its files with one Accept and opens them
    with another, so browsers must not be told. BROWSERS_HEADER keeps their copies apart in shared caches.
    """
    if BROWSERS_HEADER not in vary or not (who := audience(asked)):
        return vary
    return ("Accept, " if who == "proxy" else "") + vary.removeprefix("Accept, ")


def for_seconds(seconds: int) -> str:
    """Cache-Control of a mutable resource."""
    return f"public, max-age={seconds}"


def disposition(kind: str, name: str) -> str:
    """`kind`: "inline" or "attachment". A non-ASCII name gets an ASCII fallback for old clients."""
    name = "".join(char for char in name if char.isprintable() and char not in "/\\")[:FILENAME_CHARS_MAX]
    if not name:
        return kind
    plain = "".join(char if char.isascii() and char != '"' else "_" for char in name)
    if plain == name:
        return f'{kind}; filename="{name}"'
    return f"{kind}; filename=\"{plain}\"; filename*=UTF-8''{quote(name.encode('utf-8', 'replace'), safe='')}"
