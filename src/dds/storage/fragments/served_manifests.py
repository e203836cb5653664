"""Which of a store's manifests readers get: none that is withdrawn, and none that an heir has replaced.

Source: docs/spec/erasure.md, "Withdrawals"; docs/spec/keys.md, "Manifests".
"""

from __future__ import annotations

from dds.primitives.cid import CID
from dds.storage.fragments.heirs import heirs_of
from dds.storage.fragments.pack_members import all_manifests, members
from dds.storage.fragments.reader import FragmentReader
from dds.wire.api import MANIFESTS_PER_REPLY_MAX
from dds.wire.codec import decode
from dds.wire.manifest import SIGNED_MANIFEST_BYTES_MAX, Manifest, decode_manifest
from dds.wire.signed import Signed
from dds.wire.withdrawals import withdrawal_name


def served_manifests(store: FragmentReader, content: CID, seed: bytes) -> list[bytes]:
    """As `all_manifests`, for one reply."""
    return [raw for raw in all_manifests(store, content, MANIFESTS_PER_REPLY_MAX, seed) if _is_served(store, own_manifest(raw))]


def is_withdrawn(store: FragmentReader, manifest: Manifest) -> bool:
    name = withdrawal_name(manifest)
    signers = manifest.publisher, *heirs_of(store, manifest.publisher)
    return any(store.manifest_of(name, each) is not None for each in signers)


def _is_served(store: FragmentReader, manifest: Manifest) -> bool:
    """An heir's manifest hides those of its former keys, also once it is withdrawn itself."""
    return not is_withdrawn(store, manifest) and not any(
        store.manifest_of(manifest.content, heir) or members(store, manifest.content, 1, publisher=heir)
        for heir in heirs_of(store, manifest.publisher)
    )


def own_manifest(raw: bytes) -> Manifest:
    """Decode a stored manifest. Its signature was checked on arrival, and its checksum on read."""
    return decode_manifest(decode(raw, Signed, max_bytes=SIGNED_MANIFEST_BYTES_MAX).payload)
