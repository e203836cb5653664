"""The token that lets the page and deployment tools act for a home. Without one the gateway only reads.

It is sent in a header, never in a cookie, so a browser does not attach it to requests from other sites.
"""

from __future__ import annotations

import hmac
from typing import Final

from dds.gateway.errors import Refusal
from dds.primitives.ids import id_text
from dds.storage.disk.fileops import disk_errors
from dds.storage.homes.home import Home
from dds.storage.homes.keyfile import load_key, load_or_create_key
from dds.storage.homes.server_lock import PAGE_KEY_FILE

FILE: Final = PAGE_KEY_FILE


def make_token(home: Home) -> str:
    """Return the home's token, creating it if needed."""
    return id_text(load_or_create_key(home.root / FILE).seed)


def revoke_token(home: Home) -> None:
    """Invalidate the token, starting with the next request."""
    with disk_errors(f"removing {home.root / FILE}"):
        (home.root / FILE).unlink(missing_ok=True)


def check_token(home: Home, authorization: str) -> None:
    """Raise Refusal unless the header carries this home's token."""
    path, given = home.root / FILE, authorization.encode("utf-8", "replace")
    if not path.exists() or not hmac.compare_digest(given, f"Bearer {id_text(load_key(path).seed)}".encode()):
        raise Refusal(401, "invalid token", "run 'dds gateway token' on the gateway's machine to print it")
