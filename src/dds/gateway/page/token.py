"""The token that lets the page and deployment tools act for a home. Without one the gateway only reads.

It comes in a header, never in a cookie: a browser adds nothing by itself to what another site's page sends here.
"""

from __future__ import annotations

import hmac
from typing import Final

from dds.gateway.refusal import Refusal
from dds.primitives.ids import id_text
from dds.storage.disk.fileops import disk_errors
from dds.storage.homes.home import Home
from dds.storage.homes.keyfile import load_key, load_or_create_key

FILE: Final = "gateway.key"


def make_token(home: Home) -> str:
    """The home's; made if there is none."""
    return id_text(load_or_create_key(home.root / FILE).seed)


def revoke_token(home: Home) -> None:
    """It opens nothing from the next request on."""
    with disk_errors(f"removing {home.root / FILE}"):
        (home.root / FILE).unlink(missing_ok=True)


def check_token(home: Home, authorization: str) -> None:
    """
    Raises:
        Refusal: the header has not this home's.
    """
    path, given = home.root / FILE, authorization.encode("utf-8", "replace")
    if not path.exists() or not hmac.compare_digest(given, f"Bearer {id_text(load_key(path).seed)}".encode()):
        raise Refusal(401, "invalid token", "run 'dds gateway token' on the gateway's machine to print it")
