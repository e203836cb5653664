"""The headers that keep a proxy or a CDN from serving a response for long after an erasure. Browsers ignore them.

Source: docs/spec/erasure.md, "Caches"; RFC 9111, 5.2.2; RFC 9213.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Final

SHARED_LEASE_S: Final = 3600  # it may begin as a gateway's lease ends
NGINX_LEASE_S: Final = 600  # its header overrides proxy_cache_valid, which the manual sets to this
VALUES_KEPT_MAX: Final = 256
_DIGITS_MAX: Final = 20


@lru_cache(VALUES_KEPT_MAX)
def lease_headers(cache_control: str, *, may_rewrite: bool) -> Mapping[str, str]:
    """What to add to a response with this Cache-Control; nothing if it expires in time. `may_rewrite`: also give that header
    `s-maxage`, for caches that know no other.
    """
    directives = {each.partition("=")[0].strip().lower(): each.strip() for each in cache_control.split(",")}
    number = (directives.get("s-maxage") or directives.get("max-age", "")).partition("=")[2].strip('" ')
    fresh_s = int(number[:_DIGITS_MAX]) if number.isdecimal() else 0
    may_be_stale = any(name.startswith("stale-") for name in directives)
    if directives.keys() & {"private", "no-store", "no-cache"} or (fresh_s < SHARED_LEASE_S and not may_be_stale):
        return {}
    lease_s = min(fresh_s, SHARED_LEASE_S)
    made = {
        "CDN-Cache-Control": f"max-age={lease_s}, must-revalidate",
        "Surrogate-Control": f"max-age={lease_s}",  # Fastly
        "X-Accel-Expires": str(min(lease_s, NGINX_LEASE_S)),
    }
    if may_rewrite:
        kept = [text for name, text in directives.items() if not name.startswith(("stale-", "s-maxage"))]
        made["Cache-Control"] = ", ".join([*kept, f"s-maxage={lease_s}"])
    return made
