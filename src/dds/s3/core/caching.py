"""Headers that keep shared caches from giving one caller's response to another.

RFC 9111 lets a cache store a signed response that says `public`, and nginx ignores the Authorization header altogether. An
object's Cache-Control is also metadata that clients copy from HeadObject, so only downloads of private objects change it.
"""

from __future__ import annotations

from typing import Final

VARY: Final = "Authorization"
NOT_SHARED: Final = {
    "CDN-Cache-Control": "private, no-store",  # RFC 9213
    "Surrogate-Control": "no-store",  # Varnish, Fastly
    "X-Accel-Expires": "0",  # nginx
}
_SHARING: Final = ("public", "private", "s-maxage")


def private(cache_control: str = "") -> str:
    """The same directives for the caller's own cache only."""
    directives = (each.strip() for each in cache_control.split(","))
    return ", ".join(("private", *(each for each in directives if each and each.partition("=")[0].lower() not in _SHARING)))
