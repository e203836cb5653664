"""A user of a gateway with uploads: signs Blossom's tokens and IPNS records."""

from __future__ import annotations

import base64
import json
import time
from hashlib import sha256
from typing import Any

from btclib_secp256k1 import ssa, xonly

from dds.primitives.ipns_names import ed25519_key, key_text
from dds.primitives.keys import SigningKey
from dds.wire.ipns import sign_record

YEAR_MS = 365 * 24 * 3_600_000


class Person:
    def __init__(self, seed: str) -> None:
        self.secret = sha256(seed.encode()).digest()
        self._signer = SigningKey(self.secret)
        self.key, self.name = xonly.from_prvkey(self.secret)[0].hex(), key_text(ed25519_key(self._signer.public))

    def event(self, verb: str, *blobs: str, more: tuple[list[str], ...] = (), **fields: Any) -> dict[str, Any]:
        now_s = int(time.time())
        tags = [["t", verb], ["expiration", str(now_s + 3600)], *(["x", each] for each in blobs), *more]
        event = {"pubkey": self.key, "created_at": now_s, "kind": 24242, "tags": tags, "content": "größer?>>~~"} | fields
        digest = sha256(json.dumps([0, *event.values()], separators=(",", ":"), ensure_ascii=False).encode()).digest()
        return event | {"id": digest.hex(), "sig": ssa.sign(digest, self.secret).hex()}

    def token(self, verb: str, *blobs: str, **fields: Any) -> dict[str, str]:
        return {"Authorization": header_of(self.event(verb, *blobs, **fields))}

    def name_tag(self, key: str = "") -> list[str]:
        """Lets a Nostr key, by default its own, act for its name."""
        return ["ipns", self.name, self._signer.sign(f"dds/uploads-for-name/v1:{key or self.key}".encode()).hex()]

    def record(self, content: str, sequence: int, lasts_ms: int = YEAR_MS, ttl_s: int = 1) -> bytes:
        return sign_record(self._signer, f"/ipfs/{content}", sequence, ends_ms=int(time.time() * 1000) + lasts_ms, ttl_s=ttl_s)


def header_of(event: dict[str, Any]) -> str:
    return "Nostr " + base64.urlsafe_b64encode(json.dumps(event).encode()).decode().rstrip("=")
