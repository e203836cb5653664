"""Labels: what a root derives a site's address from, and a working key its head. Source: docs/spec/keys.md, "Sites"."""

from __future__ import annotations

import os
import re
from base64 import b32decode, b32encode
from collections.abc import Callable, Sequence
from typing import Final

from dds.client.replicated.heads.keys import derive_key
from dds.client.replicated.heads.names import TTL_S
from dds.primitives.hashing import sha256, tagged_hash
from dds.primitives.keys import SEED_BYTES, SigningKey, shared_secret
from dds.storage.client_state.secret_records import SecretRecords
from dds.wire.catalog import SITE_LABEL
from dds.wire.codec import encode
from dds.wire.ipns import sign_record
from dds.wire.site_history import Delegation, History

SPARES: Final = 16  # addresses that earlier releases gave to each working key
FIRST_RECORD_ENDS_MS: Final = 7_258_118_400_000  # the year 2200
_AGREED: Final = re.compile(r"([0-9a-f]{8})\.([a-z2-7]{52})")  # an account's beginning, and a public key that was used once


def spare_labels(accounts: Sequence[bytes]) -> list[str]:
    return [f"{each.hex()[:32]}-{number}.spare" for each in dict.fromkeys(accounts) for number in range(SPARES)]


def is_agreed_by(label: str, accounts: Sequence[bytes]) -> bool:
    """Whether `new_address` may have made a label for one of these. No other label may be taken on a working key's word."""
    found = _AGREED.fullmatch(label)
    return found is not None and any(each.hex().startswith(found[1]) for each in accounts)


def noted_labels(secret: Callable[[bytes], bytes | None], name: str, accounts: Sequence[bytes]) -> list[str]:
    """The label that a catalog's secrets have for a site, if one of these accounts has made it."""
    label = (secret(SITE_LABEL + name.encode()) or b"").decode(errors="replace")
    return [label] if is_agreed_by(label, accounts) else []


def note_label(secrets: SecretRecords, name: str, label: str) -> None:
    """Nobody can derive a label from `new_address`, and a restored ledger forgets it. It blocks."""
    if _AGREED.fullmatch(label) and secrets.get(SITE_LABEL + name.encode()) != label.encode():
        secrets.put({SITE_LABEL + name.encode(): label.encode()})


def new_address(key: SigningKey, root: bytes, network: str) -> Delegation:
    """Make an address that leads to a head of `key`. Its signer is forgotten here, and only the root can derive it again."""
    once = SigningKey(os.urandom(SEED_BYTES))
    label = f"{key.public.hex()[:8]}.{b32encode(once.public).decode().rstrip('=').lower()}"
    signer = _agreed_signer(shared_secret(once, root), network, label)
    path = f"/ipns/{derive_key(key, network, label).name}"
    record = sign_record(signer, path, 1, ends_ms=FIRST_RECORD_ENDS_MS, ttl_s=TTL_S, note=encode(History()))
    return Delegation(label, signer.public, record)


def address_signer(root: SigningKey, network: str, label: str) -> SigningKey:
    if (found := _AGREED.fullmatch(label)) is None:
        return derive_key(root, network, label).signer
    return _agreed_signer(shared_secret(root, b32decode(found[2] + "====", casefold=True)) or root.seed, network, label)


def _agreed_signer(secret: bytes, network: str, label: str) -> SigningKey:
    return SigningKey(tagged_hash(b"dds/site-address/v1", secret, sha256(network.encode()), label.encode()))
